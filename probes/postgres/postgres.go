// Package postgres probes a PostgreSQL server. A primary must commit a write to the table
// forestall.probe. A standby must be replaying the WAL that it has received.
//
// The probe tests only the server itself. Its commit does not wait for synchronous
// standbys, and a standby that receives no WAL is inconclusive, because the primary
// may be the cause. So is a standby whose replay waits for a query.
package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/db/pgerror"
	"github.com/forestall/forestall/internal/db/pglogin"
	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/probes"
	"github.com/forestall/forestall/probes/internal/session"
)

// name is the application name of the probe's sessions.
const name = "forestall-probe"

// maxStuckProbes limits how many earlier probes may still be blocked on the server. At this
// limit, a new probe fails without writing, so that probes cannot use up the server's
// connections.
const maxStuckProbes = 4

// New returns the probe of type postgres. It takes the role and password from the
// group's postgres section.
func New() probes.Probe {
	return (&prober{host: hostname(), sessions: session.Watch{Hello: sslRequest, Refusal: "E"}}).probe
}

// sslRequest is the first message of a client that asks for TLS. The server responds with one byte, or with
// an error if it cannot fork.
var sslRequest = []byte{0, 0, 0, 8, 4, 210, 22, 47}

type prober struct {
	sessions session.Watch
	opener   pglogin.Opener
	kept     keptSessions
	host     string // key of the probe's row, so that each probing node writes its own
}

func hostname() string {
	host, err := os.Hostname()
	if err != nil {
		return "unknown"
	}
	return host
}

func (p *prober) probe(ctx context.Context, t probes.Target) probes.Result {
	if t.Group.Postgres == nil {
		return probes.Result{Verdict: probes.Inconclusive, Reason: "the group has no postgres section"}
	}
	var cause error
	r := probes.Run(ctx, t, func(ctx context.Context, t probes.Target) (a probes.Answer, err error) {
		if err := netallow.Check(ctx, t.Address); err != nil {
			return a, probes.Unclear(err)
		}
		if a.Reason, cause = p.session(ctx, t); cause != nil {
			return a, probes.Failed(failureOf(cause), cause)
		}
		return a, nil
	})
	switch {
	case r.Verdict == probes.Pass:
		r.Reason += fmt.Sprintf(" in %v", r.Took.Round(100*time.Microsecond))
	case cause != nil && r.Reason != cause.Error(): // a timeout
		r.Reason += ": " + cause.Error()
	}
	return p.sessions.Refine(ctx, t.Address, r)
}

// session checks the server, in a new session unless one has been kept.
func (p *prober) session(ctx context.Context, t probes.Target) (string, error) {
	if c := p.kept.take(t.Address); c != nil {
		// A first query fails in a session that the server has ended, although a new one may work.
		if summary, err := p.work(ctx, t, c); !errors.Is(err, errFirstQuery) || ctx.Err() != nil {
			return summary, err
		}
	}
	g, timeout := t.Group.Postgres, cmp.Or(max(t.Spec.Timeout.D(), 0), time.Second)
	login := pglogin.Login{User: g.User, Database: "postgres", SSLMode: g.SSLMode, PasswordFile: g.PasswordFile, PasswordCommand: g.PasswordCommand}
	if g.TLS == forestall.TLSIssued {
		login.SSLMode, login.CAFile = "verify-full", t.CAFile
	}
	c, err := p.opener.Open(ctx, login, t.Address, name, map[string]string{
		// The server cancels the statement itself if the probe's cancel request is lost.
		"statement_timeout": strconv.FormatInt(timeout.Milliseconds(), 10),
		// Leave time for a commit without the probe's table.
		"lock_timeout": strconv.FormatInt(timeout.Milliseconds()/4, 10),
		// If the large packet is lost, the server does not receive the end of the connection either.
		"idle_session_timeout": strconv.FormatInt(5*timeout.Milliseconds(), 10),
		// Do not wait for synchronous standbys.
		"synchronous_commit": "local",
	})
	if err != nil {
		return "", err
	}
	return p.work(ctx, t, &keptSession{c, time.Now().Add(min(keptFor, 5*timeout))})
}

var errFirstQuery = errors.New("first query")

// errUnclear marks an error that makes the probe inconclusive.
var errUnclear = errors.New("the server's health cannot be determined")

// SQLSTATE codes.
const (
	readOnly         = "25006"
	diskFull         = "53100"
	lockNotAvailable = "55P03"
	queryCanceled    = "57014"
)

// failureOf classifies an error by its SQLSTATE. Only errors that clients would get too are proof
// of a failure.
func failureOf(err error) forestall.ProbeFailure {
	_, misconfigured := errors.AsType[*pgconn.ParseConfigError](err)
	code := pglogin.Code(err)
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && pgerror.ConcernsFiles(code, e.File, e.Detail) {
		return forestall.ProbeWrongResponse
	}
	switch class := code[:min(len(code), 2)]; {
	case errors.Is(err, errUnclear), errors.Is(err, pglogin.ErrSecret), errors.Is(err, pglogin.ErrUnverified), misconfigured:
		return forestall.ProbeInconclusive
	case code == "", code == queryCanceled, class == "08":
		return forestall.ProbeNoResponse
	case code == diskFull, code == readOnly, class == "54", class == "58", class == "XX": // also wraparound, I/O errors and corruption
		return forestall.ProbeWrongResponse
	case code == lockNotAvailable, class == "40", class == "53", class == "57": // conflicts, exhausted connections and recovery
		return forestall.ProbeBusy
	}
	return forestall.ProbeInconclusive // the probe's login, privileges, database or table have changed
}

// work checks replay on a standby or commits a write on a primary, and describes the result. It closes or keeps s.
//
// The queries call the functions behind pg_stat_activity and pg_stat_wal_receiver. A new backend
// needs as much CPU time to expand those views as it does to start.
func (p *prober) work(ctx context.Context, t probes.Target, s *keptSession) (string, error) {
	var standby bool
	c := s.Conn
	defer func() {
		if standby && !t.Own && !c.IsClosed() && time.Until(s.until) > t.Spec.Interval.D() {
			p.kept.put(t.Address, s)
		} else {
			pglogin.Close(c)
		}
	}()
	var stuck int
	var on string
	err := c.QueryRow(ctx, `SELECT pg_is_in_recovery(), count(pid), coalesce(max(wait_event_type || ' ' || wait_event), 'an unknown event'), $2::text
		FROM pg_stat_get_activity(NULL) WHERE application_name = $1 AND pg_get_userbyid(usesysid) = current_user AND pid <> pg_backend_pid()
		AND state = 'active' AND query_start < clock_timestamp() - interval '5 s'`, name, session.Padding).Scan(&standby, &stuck, &on, nil)
	if err != nil {
		return "", fmt.Errorf("%w: %w", errFirstQuery, err)
	}
	switch {
	case standby:
		return checkReplay(ctx, c)
	case stuck >= maxStuckProbes:
		return "", fmt.Errorf("%d earlier probes have been blocked for over 5s, waiting for %s", stuck, on)
	}
	summary, err := p.write(ctx, c)
	if pglogin.Code(err) != lockNotAvailable || stuck > 0 { // a probe that is stuck on the disk holds a lock too
		return summary, err
	}
	if err := pglogin.CommitNothing(ctx, c, false); err != nil {
		return "", fmt.Errorf("write: %w", err)
	}
	return "warning: table forestall.probe is locked; committed a WAL record instead", nil
}

// makeTable creates the probe's table. The fillfactor is low because its few rows are updated
// every second.
const makeTable = `CREATE TABLE IF NOT EXISTS forestall.probe (vantage text PRIMARY KEY, n bigint NOT NULL, at timestamptz NOT NULL) WITH (fillfactor = 25)`

// write commits a write, which the primary flushes to disk.
func (p *prober) write(ctx context.Context, c *pgx.Conn) (string, error) {
	const (
		undefinedTable = "42P01"
		uniqueness     = "23505" // another probe created the table concurrently
	)
	for try := 0; ; try++ {
		var n int64
		err := c.QueryRow(ctx, `INSERT INTO forestall.probe AS p (vantage, n, at) VALUES ($1, 1, now())
			ON CONFLICT (vantage) DO UPDATE SET n = p.n + 1, at = excluded.at RETURNING n`, p.host).Scan(&n)
		if err == nil {
			return fmt.Sprintf("committed write %d", n), nil
		}
		if pglogin.Code(err) != undefinedTable || try > 0 {
			return "", fmt.Errorf("write: %w", err)
		}
		if _, err := c.Exec(ctx, makeTable); err != nil && pglogin.Code(err) != uniqueness {
			return "", fmt.Errorf("create table forestall.probe: %w", err)
		}
	}
}

const replayQuery = `SELECT r.pid IS NOT NULL, coalesce(r.status, ''), coalesce(pg_last_wal_replay_lsn() - '0/0', 0)::bigint,
	coalesce(greatest(r.latest_end_lsn, pg_last_wal_receive_lsn()) - '0/0', 0)::bigint, pg_get_wal_replay_pause_state(), current_setting('recovery_min_apply_delay'),
	(s.wait_event = 'RecoveryApplyDelay') IS TRUE,
	(s.wait_event LIKE 'RecoveryConflict%' OR s.wait_event_type IN ('Lock', 'BufferPin')) IS TRUE,
	(s.wait_event = 'RecoveryWalStream' AND r.last_msg_receipt_time < clock_timestamp() - interval '2 s') IS TRUE
	FROM pg_stat_get_wal_receiver() r LEFT JOIN pg_stat_get_activity(NULL) s ON s.backend_type = 'startup'`

// checkReplay checks that a standby has replayed all received WAL, or makes progress during
// the probe.
func checkReplay(ctx context.Context, c *pgx.Conn) (string, error) {
	from, first := int64(0), true
	for {
		var receives, awaitsDelay, conflict, starved bool
		var status, paused, delay string
		var at, end int64
		err := c.QueryRow(ctx, replayQuery).Scan(&receives, &status, &at, &end, &paused, &delay, &awaitsDelay, &conflict, &starved)
		switch {
		case err != nil && !first:
			return "", fmt.Errorf("WAL replay has stalled at %s: %w", lsn(from), err)
		case err != nil:
			return "", fmt.Errorf("query the replication position: %w", err)
		case awaitsDelay: // after a restart or a change of primary, it does not connect until then
			return "replay waits for its delay of " + delay + " (recovery_min_apply_delay), at " + lsn(at), nil
		case !receives, starved && at < end: // a primary can be lost in the middle of a record
			return "", fmt.Errorf("standby is not receiving WAL; check the primary and the network: %w", errUnclear)
		case status == "":
			return "", fmt.Errorf("the role cannot read pg_stat_wal_receiver; grant pg_monitor to it: %w", errUnclear)
		case at >= end:
			return "replayed all received WAL, up to " + lsn(at), nil
		case !first && at > from:
			return fmt.Sprintf("replayed %d bytes during the probe, lag %d bytes", at-from, end-at), nil
		case paused != "not paused":
			return "", fmt.Errorf("replay is %s at %s, %d bytes behind", paused, lsn(at), end-at)
		case conflict:
			return "", fmt.Errorf("replay is waiting for a query on the standby (max_standby_streaming_delay), %d bytes behind: %w", end-at, errUnclear)
		case first:
			from, first = at, false
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return "", fmt.Errorf("WAL replay has stalled at %s, %d bytes behind", lsn(at), end-at)
		}
	}
}

// lsn formats a position as PostgreSQL does.
func lsn(at int64) string { return fmt.Sprintf("%X/%X", uint64(at)>>32, uint32(at)) }
