package dbstats

import (
	"context"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/db/pglogin"
)

// database samples a PostgreSQL server with one query per second. It keeps its connection, so
// that it still works at max_connections. The role needs pg_monitor, not superuser. Statistics
// that the server does not provide are omitted.
type database struct {
	opener  pglogin.Opener
	login   pglogin.Login
	address string
	slow    time.Duration // caller_timeout; longer statements count as slow

	conn      *pgx.Conn
	retry     retry
	sequences sequences
	kept      keptSession
	outcomes  postgresOutcomes

	separateWAL bool // pg_wal has a file system of its own

	now        *state // result of the latest query; nil if it failed
	at         time.Time
	transact   floatCounter
	synced     floatCounter // seconds
	syncs      floatCounter
	archive    floatCounter
	writes     floatCounter
	commitLoad slowBaseline // write rate as a share of what the open sessions can commit
}

// slowBaseline is the mean of all values at first, then a moving average over about two hours.
// Growth within minutes hardly moves it.
type slowBaseline struct{ mean, n float64 }

// observe adds one second's value and returns the baseline.
func (u *slowBaseline) observe(v float64) float64 {
	u.n = min(u.n+1, 2*3600)
	u.mean += (v - u.mean) / u.n
	return u.mean
}

// state is the result of stateQuery. A pointer is nil if the value is undefined or not visible
// to the role.
type state struct {
	Standby, Sees          bool // Sees: the role may see the sessions of others
	Room                   float64
	Clients, Busy, Blocked float64  // sessions; Busy: active and not waiting for a lock
	BlockedFor, Oldest     float64  // seconds
	Slow, Awaiting         float64  // sessions: slow; waiting for a standby
	Flushing               float64  // 1 while a checkpoint waits for its files to be on disk
	Transactions, Writes   float64  // counters of finished transactions and of write transactions
	Age, Multis            *float64 // transactions since the oldest frozen one
	Held                   *float64 // bytes of WAL retained by replication slots
	Idle                   *float64 // number of inactive slots
	Keep                   *float64 // max_slot_wal_keep_size in bytes; -1 means unlimited
	SyncTime, Syncs        float64  // total seconds (with track_wal_io_timing) and number of WAL syncs
	Failed                 *float64 // failed attempts of the archiver
	Behind, BehindFor      *float64 // replay lag of a streaming standby, in bytes and seconds
}

// xidStopAge is the age at which PostgreSQL stops assigning transaction IDs: 3 million before
// the wraparound at 2^31 (access/transam/varsup.c).
const xidStopAge = 1<<31 - 1 - 3_000_000

// stateQuery reads only shared memory and one small catalog. Its columns are in the order of
// the fields of type state. blocked_for omits the waits that are long by design: that of a concurrent index
// build for older snapshots, and that for an advisory lock.
const stateQuery = `SELECT pg_is_in_recovery(), pg_has_role(current_user, 'pg_read_all_stats', 'USAGE'),
	(current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int - coalesce(current_setting('reserved_connections', true)::int, 0))::float8,
	a.clients::float8, a.busy::float8, a.blocked::float8, coalesce(a.blocked_for, 0)::float8, coalesce(a.oldest, 0)::float8, a.slow::float8, a.awaiting::float8,
	(SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'checkpointer' AND wait_event = 'DataFileSync')::float8,
	(SELECT sum(xact_commit + xact_rollback) FROM pg_stat_database)::float8, pg_snapshot_xmax(pg_current_snapshot())::text::float8,
	d.age::float8, d.multis::float8, s.held::float8, s.idle::float8, pg_size_bytes(current_setting('max_slot_wal_keep_size'))::float8,
	w.wal_sync_time::float8 / 1000, w.wal_sync::float8, f.failed_count::float8,
	CASE WHEN r.status IS NOT NULL THEN greatest(r.latest_end_lsn - pg_last_wal_replay_lsn(), 0) END::float8,
	CASE WHEN r.status IS NOT NULL THEN CASE WHEN r.latest_end_lsn > pg_last_wal_replay_lsn() THEN extract(epoch FROM clock_timestamp() - pg_last_xact_replay_timestamp()) ELSE 0 END END::float8
	FROM (SELECT count(*) FILTER (WHERE true) AS clients,
		count(*) FILTER (WHERE state = 'active' AND wait_event_type IS DISTINCT FROM 'Lock') AS busy,
		count(*) FILTER (WHERE wait_event_type = 'Lock') AS blocked,
		extract(epoch FROM max(clock_timestamp() - query_start)
			FILTER (WHERE wait_event_type = 'Lock' AND wait_event NOT IN ('virtualxid', 'advisory'))) AS blocked_for,
		extract(epoch FROM max(clock_timestamp() - xact_start)) AS oldest,
		count(*) FILTER (WHERE state = 'active' AND clock_timestamp() - query_start > $1 * interval '1 s') AS slow,
		count(*) FILTER (WHERE wait_event = 'SyncRep') AS awaiting
		FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()) a,
	(SELECT max(age(datfrozenxid)) AS age, max(mxid_age(datminmxid)) AS multis FROM pg_database) d,
	(SELECT max(CASE WHEN pg_is_in_recovery() THEN NULL ELSE pg_current_wal_lsn() END - restart_lsn) FILTER (WHERE restart_lsn IS NOT NULL) AS held,
		count(*) FILTER (WHERE NOT active) AS idle FROM pg_replication_slots) s,
	${wal} w, pg_stat_archiver f
	LEFT JOIN pg_stat_wal_receiver r ON true`

// stateQueryFor completes stateQuery for a server_version. PostgreSQL 18 moved the
// WAL sync statistics to pg_stat_io.
func stateQueryFor(version string) string {
	wal, major := "pg_stat_wal", 0
	if _, err := fmt.Sscanf(version, "%d", &major); err == nil && major >= 18 {
		wal = "(SELECT sum(fsync_time) AS wal_sync_time, sum(fsyncs) AS wal_sync FROM pg_stat_io WHERE object = 'wal' AND context = 'normal')"
	}
	return strings.Replace(stateQuery, "${wal}", wal, 1)
}

func newDatabase(spec forestall.GroupSpec, address string) *database {
	p := spec.Postgres
	return &database{
		address: address, slow: spec.CallerTimeout.D(), kept: make(keptSession),
		login: pglogin.Login{User: p.User, Database: "postgres", SSLMode: p.SSLMode, PasswordFile: p.PasswordFile, PasswordCommand: p.PasswordCommand},
	}
}

// Report implements Source.
func (d *database) Report(spec forestall.GroupSpec, dir string) Report {
	var s sink
	d.report(spec, dir, &s)
	reportWALDisk(dir, &s)
	d.separateWAL = s.has("disk.log_used")
	return Report{s.samples, s.watched}
}

// Matches implements Source.
func (d *database) Matches(spec forestall.GroupSpec, address string) bool {
	if spec.Postgres == nil {
		return false
	}
	n := newDatabase(spec, address)
	return d.address == n.address && d.slow == n.slow && d.login.User == n.login.User && d.login.SSLMode == n.login.SSLMode &&
		d.login.PasswordFile == n.login.PasswordFile && fmt.Sprint(d.login.PasswordCommand) == fmt.Sprint(n.login.PasswordCommand)
}

// Close implements Source.
func (d *database) Close() {
	d.disconnect()
	d.sequences.reset()
}

func (d *database) disconnect() {
	if d.conn != nil {
		pglogin.Close(d.conn)
		d.conn = nil
	}
}

// Query implements Source.
func (d *database) Query(ctx context.Context, now time.Time) error {
	d.now = nil
	return d.retry.attempt(ctx, now, d.address, func(ctx context.Context) error {
		s, err := d.queryState(ctx)
		if err != nil {
			d.disconnect()
			return err
		}
		d.now, d.at = s, now
		d.outcomes.advance(ctx, d.conn, s, now)
		d.kept.serve(ctx)
		if d.conn.IsClosed() || d.advanceSequences(ctx, now, s) != nil || d.conn.IsClosed() { // the statistics are still valid
			d.disconnect()
		}
		return nil
	})
}

func (d *database) queryState(ctx context.Context) (*state, error) {
	if d.conn == nil {
		c, err := d.opener.Open(ctx, d.login, d.address, "forestall-telemetry", map[string]string{
			"statement_timeout": strconv.FormatInt(queryTimeout.Milliseconds(), 10), "default_transaction_read_only": "on",
		})
		if err != nil {
			return nil, err
		}
		d.conn = c
	}
	var s state
	query := stateQueryFor(d.conn.PgConn().ParameterStatus("server_version"))
	err := d.conn.QueryRow(ctx, query, pglogin.Repeated, d.slow.Seconds()).Scan(&s.Standby, &s.Sees, &s.Room,
		&s.Clients, &s.Busy, &s.Blocked, &s.BlockedFor, &s.Oldest, &s.Slow, &s.Awaiting, &s.Flushing,
		&s.Transactions, &s.Writes, &s.Age, &s.Multis, &s.Held, &s.Idle, &s.Keep, &s.SyncTime, &s.Syncs, &s.Failed, &s.Behind, &s.BehindFor)
	return &s, err
}

// report adds the series of the latest query. data is the data directory, or empty if it is
// unknown.
func (d *database) report(spec forestall.GroupSpec, data string, s *sink) {
	n := d.now
	if n == nil {
		return
	}
	if rate, ok := d.transact.rate(n.Transactions, d.at); ok {
		s.add("transactions.rate", rate, 0, "per_second", roleRequests)
	}
	if n.Sees { // otherwise the state of other sessions is hidden
		d.sessions(n, s)
	} else {
		s.note(seriesClients, forestall.NotWatched, "other sessions are not visible; run GRANT pg_monitor TO "+d.login.User)
	}
	if n.Standby {
		if spec.Delayed() { // its lag is intended
			return
		}
		if n.Behind != nil {
			s.add("lag.bytes", *n.Behind, float64(spec.Postgres.MaxLag), "bytes", roleUsage)
		}
		if n.BehindFor != nil { // it has replayed a transaction since it started
			s.add("lag.time", *n.BehindFor, 0, "seconds", "")
		}
		return
	}
	// Every standby has the same transaction ID age, so a move would not help.
	if n.Age != nil && n.Multis != nil {
		s.withCause(forestall.CauseWorkload).add("xid.age", *n.Age, xidStopAge, "count", roleUsage)
		s.withCause(forestall.CauseWorkload).add("xid.multis", *n.Multis, xidStopAge, "count", roleUsage)
	}
	if !spec.Capabilities().Frozen {
		d.outcomes.report(s)
	}
	d.reportWAL(n, data, s)
	d.sequences.report(d.login.User, s)
}

// sessions adds the session counts and waits. If most sessions are idle or wait for locks, the
// cause is the workload, because they would do the same on another host.
func (d *database) sessions(n *state, s *sink) {
	cause := forestall.CauseClass("")
	if n.Busy < n.Clients/2 {
		cause = forestall.CauseWorkload
	}
	// Add the telemetry connection, which the query excludes.
	s.withCause(cause).add(seriesClients, n.Clients+1, n.Room, "count", roleUsage)
	s.withCause(forestall.CauseWorkload).add("connections.blocked", n.Blocked, n.Room, "count", roleUsage)
	s.withCause(forestall.CauseWorkload).add("connections.blocked_for", n.BlockedFor, 0, "seconds", "")
	s.withCause(forestall.CauseWorkload).add("transactions.oldest", n.Oldest, 0, "seconds", "")
	s.add("transactions.slow", n.Slow, 0, "count", "")
	s.add("transactions.await_standby", n.Awaiting, 0, "count", "")
	s.add("stall.checkpoint", min(n.Flushing, 1), 0, "ratio", roleStall)
}

// reportWAL adds the series for WAL syncs, archiving and replication slots.
func (d *database) reportWAL(n *state, data string, s *sink) {
	took, known := d.synced.rate(n.SyncTime, d.at)
	writes, _ := d.writes.rate(n.Writes, d.at)
	if syncs, ok := d.syncs.rate(n.Syncs, d.at); ok && known && took > 0 && syncs > 0 {
		// Every commit waits for a sync.
		s.add("commit.sync", took/syncs, d.syncLatencyLimit(n, writes, took/syncs), "seconds", roleLatency)
	}
	if n.Failed != nil {
		before := d.archive.last
		if _, ok := d.archive.rate(*n.Failed, d.at); ok {
			s.add("archive.failures", *n.Failed-before, 0, "count", roleEvent)
		}
	}
	if n.Held == nil || n.Keep == nil {
		return
	}
	// If max_slot_wal_keep_size fits on the disk, the server invalidates a slot at that size and
	// keeps running. Otherwise the free disk space is the limit.
	limit := 0.0
	if _, free, err := space(filepath.Join(data, "pg_wal")); data != "" && err == nil && (*n.Keep < 0 || *n.Keep > *n.Held+free) {
		limit = *n.Held + free
	}
	s.add("disk.held_by_slots", *n.Held, limit, "bytes", roleUsage)
	if n.Idle != nil {
		s.add("slots.idle", *n.Idle, 0, "count", "")
	}
}

// syncLatencyLimit returns the longest sustainable WAL sync, in seconds. A commit waits for up
// to two syncs: the one in progress and its own. Above the limit, the open sessions cannot
// sustain the write rate (Little 1961), and clients queue until they time out. Closed-loop
// clients always saturate their sessions, even on the fastest disk, so only caller_timeout
// applies to them.
func (d *database) syncLatencyLimit(n *state, writes, sync float64) float64 {
	limit := d.slow.Seconds()
	if !n.Sees || n.Clients == 0 || writes == 0 {
		return limit
	}
	carried := n.Clients / (2 * writes)
	if d.commitLoad.observe(sync/carried) > atCapacity {
		return limit
	}
	return min(limit, max(carried, minSyncLimit.Seconds()))
}

const (
	atCapacity   = 0.5
	minSyncLimit = 20 * time.Millisecond // a sync latency that is always acceptable
)

// reportWALDisk adds the usage of pg_wal's file system, if it differs from that of the data.
func reportWALDisk(data string, s *sink) {
	wal := filepath.Join(data, "pg_wal")
	if seen := (fileSystems{}); !seen.add(data) || !seen.add(wal) {
		return
	}
	if used, free, err := space(wal); err == nil {
		s.add("disk.log_used", used, used+free, "bytes", roleUsage)
	}
}
