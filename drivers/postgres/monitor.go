package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/dbserver"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/pglogin"
)

// hexPosition parses a position from an LSN and a hexadecimal timeline, as in a WAL file name.
func hexPosition(timeline, lsn string) (forestall.Position, error) {
	n, err := strconv.ParseUint(timeline, 16, 32)
	if err != nil {
		return forestall.Position{}, fmt.Errorf("invalid timeline %q", timeline)
	}
	at, err := parseLSN(lsn)
	return forestall.Position{Timeline: uint32(n), Offset: at}, err
}

// serverStatus is the result of one status query on a running server.
type serverStatus struct {
	version        string
	status         string // of the WAL receiver, such as streaming; empty if there is none
	idle           bool   // recovery is waiting for more WAL
	refetching     bool   // the standby is receiving a replayed segment again, on a new timeline
	partialSegment string // a WAL file that still lacks the last replayed record, or ""
	paused         bool   // replay is paused
	unreplayed     bool   // the standby has not yet replayed all the WAL that it had at startup
	archives       bool   // archive_mode is always
	segmentSize    uint64
	data           forestall.DataState
}

// connected reports whether the WAL receiver has logged in to its source, which may still reject its request.
func (s serverStatus) connected() bool { return s.status == "streaming" }

// acceptedExpr is true if the source has accepted the request of the WAL receiver r. Its status does not show
// that, and its positions may be those of an earlier receiver. The two message times are equal until the first
// message, which must show that the source has all replayed WAL. An idle source may have nothing to send;
// it has accepted a receiver that is a second old and no longer waits for a response.
const acceptedExpr = `CASE WHEN r.last_msg_send_time <> r.last_msg_receipt_time THEN r.latest_end_lsn >= before.replayed
	ELSE EXISTS (SELECT FROM pg_stat_get_activity(r.pid) a WHERE a.pid = r.pid AND backend_start < now() - interval '1s'
		AND coalesce(wait_event, '') NOT ILIKE 'libpq%') END`

const statusQuery = `SELECT pg_is_in_recovery(), current_setting('server_version'), pg_size_bytes(current_setting('wal_segment_size')),
	CASE WHEN pg_is_in_recovery() THEN '' ELSE substr(pg_walfile_name(pg_current_wal_flush_lsn()), 1, 8) END,
	CASE WHEN pg_is_in_recovery() THEN coalesce(pg_last_wal_replay_lsn(), '0/0') ELSE pg_current_wal_flush_lsn() END::text,
	coalesce(pg_last_wal_receive_lsn(), '0/0')::text,
	coalesce(r.status, ''), coalesce(r.sender_host, ''), coalesce(r.sender_port, 0), coalesce(r.latest_end_lsn, '0/0')::text,
	coalesce(extract(epoch FROM now() - pg_last_xact_replay_timestamp()), 0)::float8,
	coalesce((SELECT bool_or(wait_event IN ('RecoveryRetrieveRetryInterval', 'RecoveryWalStream')) FROM pg_stat_activity WHERE backend_type = 'startup'), false),
	CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() ELSE false END, current_setting('archive_mode') = 'always',
	coalesce(` + acceptedExpr + `, false)
	FROM (SELECT pg_last_wal_replay_lsn() OFFSET 0) before (replayed) LEFT JOIN pg_stat_wal_receiver r ON true`

// syncStatusQuery reads the state of synchronous replication. It runs only on a primary,
// because each new session must plan these views again, which would delay a standby's
// promotion.
const syncStatusQuery = `SELECT coalesce(array_agg(application_name ORDER BY application_name, pid), '{}'),
	coalesce(array_agg(coalesce(flush_lsn - '0/0', 0)::bigint ORDER BY application_name, pid), '{}'),
	current_setting('synchronous_standby_names'), current_setting('synchronous_commit'), ARRAY(` + weakCommitQuery + `)
	FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum')`

// queryStatus returns the role and replication position of the server, using a new
// connection.
func (s *server) queryStatus(ctx context.Context) (serverStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	c, err := s.connectLocal(ctx)
	if err != nil {
		return serverStatus{}, err
	}
	defer pglogin.Close(c)
	return queryStatusOn(ctx, c, s.dir)
}

// pollStatus is like queryStatus, but reuses a connection.
func (s *server) pollStatus(ctx context.Context) (st serverStatus, err error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	err = s.withSession(ctx, func(c *pgx.Conn) (err error) {
		st, err = queryStatusOn(ctx, c, s.dir)
		return err
	})
	if pglogin.Code(err) == adminShutdown { // the connection may be from before a restart
		return s.queryStatus(ctx)
	}
	return st, err
}

func queryStatusOn(ctx context.Context, c *pgx.Conn, p resourceDir) (serverStatus, error) {
	var (
		s                              serverStatus
		recovering, accepted           bool
		size                           uint64
		timeline, at, got, end, sender string
		senderPort                     int
		behind                         float64
	)
	err := c.QueryRow(ctx, statusQuery).Scan(&recovering, &s.version, &size, &timeline, &at, &got, &s.status, &sender, &senderPort, &end, &behind, &s.idle, &s.paused, &s.archives, &accepted)
	if err != nil {
		return s, err
	}
	s.segmentSize = size
	if !recovering {
		s.data.Role = forestall.RoleWriter
		if s.data.Replayed, err = hexPosition(timeline, at); err != nil {
			return s, err
		}
		s.data.Received = s.data.Replayed
		var names, commit string
		var weaker []string
		var flushed []uint64
		if err := c.QueryRow(ctx, syncStatusQuery).Scan(&s.data.Synchronous, &flushed, &names, &commit, &weaker); err != nil {
			return s, err
		}
		s.data.Flushed = make(map[forestall.ResourceID]forestall.Position, len(flushed))
		for i, id := range s.data.Synchronous { // the sender of a standby that has reconnected may linger
			s.data.Flushed[id] = forestall.Position{Timeline: s.data.Received.Timeline, Offset: max(flushed[i], s.data.Flushed[id].Offset)}
		}
		s.data.Waits, s.data.Unsynchronous = parseSyncSettings(names, commit, weaker)
		return s, nil
	}
	s.data.Role = forestall.RoleStandby
	var lsn [3]uint64
	for i, text := range []string{at, got, end} {
		if lsn[i], err = parseLSN(text); err != nil {
			return s, err
		}
	}
	received := max(lsn[0], lsn[1])
	s.unreplayed = lsn[1] == 0 && !s.idle // a standby starts streaming only at the end of its local WAL
	wal, err := os.Open(filepath.Join(p.Data(), "pg_wal"))
	if err != nil {
		return s, err
	}
	files, err := wal.Readdirnames(-1)
	if err = errors.Join(err, wal.Close()); err != nil {
		return s, err
	}
	s.refetching = s.status != "" && lsn[1] < lsn[0] && len(filesOf(files, lsn[0], size)) > 1
	s.partialSegment = partialSegment(wal.Name(), files, lsn[0], size)
	s.data.Replayed = forestall.Position{Timeline: timelineAt(files, lsn[0], size), Offset: lsn[0]}
	s.data.Received = forestall.Position{Timeline: timelineAt(files, received, size), Offset: received}
	if s.connected() && accepted {
		s.data.Source = owned.Address(sender, senderPort)
	}
	if known := max(received, lsn[2]); known > lsn[0] {
		s.data.LagBytes = forestall.Bytes(known - lsn[0])
		s.data.Lag = forestall.Duration(max(behind, 0) * float64(time.Second))
	}
	return s, nil
}

// partialSegment returns the name of a partially received WAL file that would make a promotion
// fail, or "". Such a file lacks the page of the last replayed record, although an older
// timeline's file has that page.
//
// When a standby changes timeline, it receives the segment that contains the switch again from
// its start, into a file of the new timeline. PostgreSQL 15 prefers that file, so a promotion
// panics ("invalid magic number 0000") until the file is filled up to the switch. A position
// at a segment boundary is not checked, because a WAL switch leaves the rest of the segment
// empty.
func partialSegment(wal string, files []string, at, size uint64) string {
	if at == 0 || at%size == 0 {
		return ""
	}
	page := int64((at - 1) % size / pageSize * pageSize)
	newest := ""
	for i, name := range filesOf(files, at, size) {
		written, known := pageWritten(filepath.Join(wal, name), page)
		switch {
		case i == 0 && (!known || written):
			return ""
		case i == 0:
			newest = name
		case known && written:
			return newest
		}
	}
	return ""
}

// pageWritten reports whether the WAL page at offset has a header. known is false if the file
// cannot be read.
func pageWritten(path string, offset int64) (written, known bool) {
	f, err := os.Open(path)
	if err != nil {
		return false, false // the server reports a missing file itself
	}
	defer f.Close()
	var magic [2]byte
	_, err = f.ReadAt(magic[:], offset)
	return magic != [2]byte{}, err == nil
}

// Monitor implements drivers.Driver. An unresponsive server is reported as not ready,
// without a role or position. Whether it is running is determined from its processes.
func (d *Driver) Monitor(ctx context.Context, ref drivers.Ref) (forestall.Observed, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	s, o, err := d.observe(ref)
	if err != nil {
		return o, ref.Wrap("monitor", err)
	}
	pids, hasPostmaster, err := s.pids()
	if err != nil {
		return o, ref.Wrap("monitor", err)
	}
	o.PIDs, o.Running, o.Unreplayed = len(pids), "yes", !s.r.Writer && s.r.Source != "" && s.r.RestedAt.IsZero()
	switch restarting, _ := s.memory().restarting.get(); {
	case restarting:
		o.Running, o.ReadyWhy = "unknown", "restarting to load the primary's logical slots"
	case len(pids) == 0 && !s.r.RestedAt.IsZero():
		o.Running, o.Ready = "no", true
		o.ReadyWhy = fmt.Sprintf("warm standby, stopped at %s after catching up to %s", s.r.RestedAt.Format(time.RFC3339), s.r.RestsAt)
		o.Data = &forestall.DataState{Role: forestall.RoleStandby, Received: s.r.RestsAt, Replayed: s.r.RestsAt}
		o.Data.Mismatch, o.Data.OtherCollation = s.r.OtherCollation, s.r.OtherCollation != ""
	case len(pids) == 0:
		o.Running, o.ReadyWhy = "no", "not running; server log: "+s.dir.logSummary()
	case !hasPostmaster:
		o.ReadyWhy = fmt.Sprintf("the postmaster has exited; %d processes remain", len(pids))
	default:
		postmaster, ok := s.dir.postmaster()
		if ok && postmaster.Stopped() {
			o.Running, o.ReadyWhy = "unknown", "the postmaster is suspended and accepts no new connections"
			break
		}
		// If a restart of the server has closed the pooled connection, the pool opens a new one.
		err := s.withSession(ctx, func(c *pgx.Conn) error { return s.checkReadiness(ctx, c, &o) })
		accepting := !starting(err) && pglogin.Code(err) != adminShutdown
		if err != nil {
			if !accepting {
				err = errNotAccepting
			}
			o.Data, o.Ready, o.ReadyWhy = nil, false, "the server does not respond: "+err.Error()
		} else if last, _ := s.memory().comparison.get(); !s.r.Writer {
			copies, _ := s.memory().slotCopies.get()
			o.Data.Mismatch = dbserver.JoinWarnings(cmp.Or(s.r.OtherCollation, last.mismatch), copies.problem)
			o.Data.OtherCollation = s.r.OtherCollation != ""
		}
		if ok {
			o.Backup = s.backupState(postmaster)
			s.observeVitals(ctx, s.vitalsOf(postmaster), accepting, &o)
		}
	}
	return o, nil
}

// checkReadiness queries the running server on c, and sets o.Ready and o.ReadyWhy. An error
// means that the server did not respond.
func (s *server) checkReadiness(ctx context.Context, c *pgx.Conn, o *forestall.Observed) error {
	st, err := queryStatusOn(ctx, c, s.dir)
	if err != nil {
		return err
	}
	defer func() { o.Checksums = queryChecksums(ctx, c) }() // last, because a timeout closes the connection
	if st.data.Role == forestall.RoleStandby && !s.r.Writer && !s.r.Fenced && st.data.Source == "" {
		st.data.Received = s.endOfData(st)
		st.data.Replayed = st.data.Replayed.Min(st.data.Received)
	}
	o.Version, o.Data, o.Unreplayed = st.version, &st.data, st.unreplayed
	var why string
	switch spec := s.ref.Spec.Postgres; {
	case st.data.Role == forestall.RoleWriter:
		_, err := os.Lstat(filepath.Join(s.dir.Data(), standbySignal))
		if errors.Is(err, fs.ErrNotExist) {
			st.data.Unfenceable = standbySignal + " is missing from the data directory, so a start outside Forestall could create a second primary"
		}
		if frozen, _ := s.memory().frozen.get(); frozen {
			st.data.FrozenBy = freezeSetting
		}
		if !s.r.Writer && !s.r.adoptionPending() {
			why = "the server is a primary, but Forestall did not promote it"
		}
	case s.r.Writer:
		why = "the server should be the primary, but is still in recovery"
	case s.r.Source == "" && s.r.Fenced:
		why = "fenced former primary that has not rejoined as a standby"
	case st.paused:
		why = "WAL replay is paused, by pg_wal_replay_pause() or because the primary has a higher max_connections or similar limit; resume the replay or restart the standby"
	case s.r.Source == "":
	case awaitsDelay(s.ref, st):
		st.data.Source = s.r.Source // lets the leader notice a change of primary
	case st.data.Source == "":
		why = fmt.Sprintf("not receiving WAL from %s (%s); server log: %s", s.r.Source, orNone(st.status), s.dir.logSummary())
	case (st.refetching || st.partialSegment != "") && !s.ref.Spec.Delayed():
		why = fmt.Sprintf("cannot be promoted until it has received the WAL segment of %s on the new timeline", st.data.Replayed)
	case st.data.Source != s.r.Source:
		why = fmt.Sprintf("replicating from %s instead of %s", st.data.Source, s.r.Source)
	case exceedsMaxLag(s.ref, st):
		unreplayed := forestall.Bytes(st.data.Received.Offset - st.data.Replayed.Offset)
		st.data.Replaying = st.data.LagBytes-unreplayed <= spec.MaxLag // it has the WAL, so a rejoin would not help
		why = fmt.Sprintf("replication lag of %s (%v) exceeds postgres.max_lag (%s)", st.data.LagBytes, st.data.Lag.D().Round(time.Millisecond), spec.MaxLag)
	}
	if why == "" {
		// Run the operator's postgres.ready_query. The session is read-only.
		if _, err := c.Exec(ctx, s.ref.Spec.Postgres.ReadyQuery); err != nil {
			if c.IsClosed() {
				return err
			}
			why = fmt.Sprintf("postgres.ready_query %q failed: %v", s.ref.Spec.Postgres.ReadyQuery, err)
		}
	}
	if o.Ready, o.ReadyWhy = why == "", why; o.Ready {
		o.ReadyWhy = fmt.Sprintf("%s at %s", st.data.Role, st.data.Replayed)
		if st.data.Source != "" {
			o.ReadyWhy += fmt.Sprintf(", %s behind %s", st.data.LagBytes, st.data.Source)
		}
	}
	return nil
}

func orNone(status string) string {
	if status == "" {
		return "no WAL receiver"
	}
	return status
}
