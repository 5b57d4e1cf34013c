package dbstats

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/db/pglogin"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/testkit/need"
	"github.com/forestall/forestall/internal/testkit/pgtest"
)

func databaseOf(s *pgtest.Server) *database {
	spec := forestall.GroupSpec{Postgres: &forestall.PostgresSpec{PasswordFile: s.PasswordFile}}.WithDefaults()
	return newDatabase(spec, s.Address)
}

// querySeries runs one query and returns the series.
func querySeries(t *testing.T, d *database, data string, now time.Time) map[string]float64 {
	t.Helper()
	if err := d.Query(t.Context(), now); err != nil {
		t.Fatal(err)
	}
	var s sink
	d.report(forestall.GroupSpec{Postgres: &forestall.PostgresSpec{MaxLag: 1 << 20}}, data, &s)
	return values(s.samples)
}

func TestPostgresReportsOnlySeriesVisibleToRole(t *testing.T) {
	s := pgtest.New(t, 0, "track_wal_io_timing = on", "fsync = on")
	d := databaseOf(s)
	defer d.Close()
	querySeries(t, d, s.Dir, noon)
	s.SQL(t, "CREATE TABLE t AS SELECT 1")
	var got map[string]float64
	for at := noon; got["commit.sync"] == 0; { // the server updates its statistics only periodically
		at = at.Add(time.Second)
		got = querySeries(t, d, s.Dir, at)
	}
	for _, series := range []string{
		"transactions.rate", "transactions.oldest", "transactions.slow", "transactions.await_standby", "connections.used", "connections.blocked",
		"connections.blocked_for", "xid.age", "xid.multis", "stall.checkpoint", "commit.sync", "archive.failures",
	} {
		if _, ok := got[series]; !ok {
			t.Errorf("no %s in %v", series, got)
		}
	}
	for _, series := range []string{"lag.bytes", "lag.time", "disk.held_by_slots"} {
		if v, ok := got[series]; ok {
			t.Errorf("%s is %g on a writer without slots", series, v)
		}
	}
	if got["commit.sync"] > 10 || got["connections.used"] < 1 {
		t.Errorf("%v", got)
	}

	s.SQL(t, "REVOKE pg_monitor FROM forestall")
	d.Close() // an open session keeps its privileges
	less := querySeries(t, d, s.Dir, noon.Add(2*time.Second))
	if _, ok := less["connections.used"]; ok || less["xid.age"] <= 0 {
		t.Errorf("without pg_monitor: %v", less)
	}
	s.SQL(t, "GRANT pg_monitor TO forestall")
	d.Close()

	s.SQL(t, "SELECT pg_create_physical_replication_slot('bounded', true)")
	s.SQL(t, "ALTER SYSTEM SET max_slot_wal_keep_size = '64MB'")
	s.SQL(t, "SELECT pg_reload_conf()")
	for s.SQL(t, "SHOW max_slot_wal_keep_size") != "64MB" {
	}
	if err := d.Query(t.Context(), noon.Add(3*time.Second)); err != nil {
		t.Fatal(err)
	}
	var bounded sink
	d.report(forestall.GroupSpec{Postgres: &forestall.PostgresSpec{}}, s.Dir, &bounded)
	if held := find(t, bounded.samples, "disk.held_by_slots"); held.Limit != 0 {
		t.Errorf("got a limit although max_slot_wal_keep_size fits on the disk: %+v", held)
	}
}

func TestOnlyAWaitThatCanBlockOthersIsTimed(t *testing.T) {
	s := pgtest.New(t, 0)
	d := databaseOf(s)
	defer d.Close()
	s.SQL(t, "CREATE TABLE t AS SELECT 1 AS n")
	querySeries(t, d, s.Dir, noon)
	session := func() *pgx.Conn {
		c, err := pgx.Connect(t.Context(), "postgres://postgres@"+s.Address+"/postgres")
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	holder := session()
	if _, err := holder.Exec(t.Context(), "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_advisory_lock(1) FROM t"); err != nil {
		t.Fatal(err)
	}
	var waiting sync.WaitGroup
	for i, statement := range []string{"CREATE INDEX CONCURRENTLY ON t (n)", "SELECT pg_advisory_lock(1)", "TRUNCATE t"} {
		c := session()
		waiting.Go(func() { _, _ = c.Exec(t.Context(), statement); _ = c.Close(t.Context()) })
		var got map[string]float64
		if err := local.Until(t.Context(), time.Minute, "a wait of "+statement, func(context.Context) (bool, error) {
			got = querySeries(t, d, s.Dir, noon)
			return got["connections.blocked"] > float64(i), nil
		}); err != nil {
			t.Fatal(err)
		}
		if timed := got["connections.blocked_for"] > 0; timed != (statement == "TRUNCATE t") {
			t.Errorf("%s: timed is %t", statement, timed)
		}
	}
	_ = holder.Close(t.Context())
	waiting.Wait()
}

func TestSyncLatencyLimitDependsOnSessionsAndWriteRate(t *testing.T) {
	const minute = 60
	for _, c := range []struct {
		name            string
		clients, writes float64
		usually, now    float64 // seconds that a sync takes
		blind           bool
		want            float64
	}{
		{"20 sessions sustain 200 writes a second up to 50 ms", 20, 200, 0.001, 0.03, false, 0.05},
		{"closed-loop clients", 20, 10_000, 0.001, 0.01, false, 5},
		{"the same on a slow disk", 20, 400, 0.025, 0.05, false, 5},
		{"few writes", 20, 1, 0.001, 0.03, false, 5},
		{"the limit is at least 20 ms", 2, 100, 0.001, 0.015, false, 0.02},
		{"a role that sees no sessions", 20, 200, 0.001, 0.03, true, 5},
		{"no writes", 20, 0, 0.001, 0.03, false, 5},
		{"no sessions", 0, 3, 0.001, 0.03, false, 5},
	} {
		d := &database{slow: 5 * time.Second}
		for range minute {
			d.syncLatencyLimit(&state{Clients: c.clients, Sees: true}, c.writes, c.usually)
		}
		if got := d.syncLatencyLimit(&state{Clients: c.clients, Sees: !c.blind}, c.writes, c.now); math.Abs(got-c.want) > 1e-9 {
			t.Errorf("%s: %g s, want %g", c.name, got, c.want)
		}
	}
}

func TestQueriesBackOffWhileServerHangs(t *testing.T) {
	s := pgtest.New(t, 0)
	d := databaseOf(s)
	defer d.Close()
	querySeries(t, d, s.Dir, noon)
	if err := s.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	querySeries(t, d, s.Dir, noon) // the existing backend still responds
	pglogin.Close(d.conn)          // force a reconnection
	asked := 0
	for second := range 100 {
		err := d.Query(t.Context(), noon.Add(time.Duration(second)*time.Second))
		if err == nil || d.now != nil {
			t.Fatal("a query succeeded while the postmaster was stopped")
		}
		if !errors.Is(err, errLater) {
			asked++
		}
	}
	if asked != 8 { // at 0, 1, 3, 7, 15, 31, 61, 91
		t.Errorf("queried %d times in 100 s", asked)
	}
	var silent sink
	d.report(forestall.GroupSpec{Postgres: &forestall.PostgresSpec{}}, s.Dir, &silent)
	if len(silent.samples) != 0 {
		t.Errorf("got samples without a response: %v", silent.samples)
	}
	if err := s.Signal(syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	if got := querySeries(t, d, s.Dir, noon.Add(time.Hour)); got["xid.age"] <= 0 {
		t.Errorf("%v", got)
	}
}

func TestSeparateWALDiskGetsOwnSeries(t *testing.T) {
	data := t.TempDir()
	wal := filepath.Join(data, "pg_wal")
	if err := os.Mkdir(wal, 0o700); err != nil {
		t.Fatal(err)
	}
	var same sink
	if reportWALDisk(data, &same); len(same.samples) != 0 {
		t.Errorf("one disk for both: %v", same.samples)
	}
	if err := syscall.Mount("forestall", wal, "tmpfs", 0, "size=8m"); err != nil {
		need.Missing(t, "needs a small disk of its own, which only root may mount: %v", err)
	}
	defer func() {
		if err := syscall.Unmount(wal, syscall.MNT_DETACH); err != nil {
			t.Error(err)
		}
	}()
	if err := os.WriteFile(filepath.Join(wal, "000000010000000000000001"), []byte(strings.Repeat("x", 2<<20)), 0o600); err != nil {
		t.Fatal(err)
	}
	var own sink
	reportWALDisk(data, &own)
	if got := find(t, own.samples, "disk.log_used"); got.Value != 2<<20 || got.Limit != 8<<20 || got.Role != roleUsage {
		t.Errorf("%+v", got)
	}
}

// BenchmarkDatabase measures one query against a server with 100 sessions. It reports the CPU
// time of the client and of the backend.
func BenchmarkDatabase(b *testing.B) {
	s := pgtest.New(b, 0, "max_connections = 120")
	for range 100 {
		c, err := (&pglogin.Opener{}).Open(context.Background(), pglogin.Login{User: "app", Database: "postgres", SSLMode: "disable", PasswordFile: s.PasswordFile}, s.Address, "app", nil)
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { pglogin.Close(c) })
	}
	d := databaseOf(s)
	defer d.Close()
	look := func() {
		if err := d.Query(b.Context(), noon); err != nil {
			b.Fatal(err)
		}
		var out sink
		d.report(forestall.GroupSpec{Postgres: &forestall.PostgresSpec{MaxLag: 1 << 20}}, s.Dir, &out)
	}
	look()
	backend := fmt.Sprintf("/proc/%d/schedstat", d.conn.PgConn().PID())
	ours, theirs := cpu(b), ran(b, backend)
	for b.Loop() {
		look()
	}
	b.ReportMetric((cpu(b)-ours)/float64(b.N), "ours-us/op")
	b.ReportMetric((ran(b, backend)-theirs)/float64(b.N), "server-us/op")
}

// cpu returns the CPU time of this process in microseconds.
func cpu(b *testing.B) float64 {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return float64(u.Utime.Nano()+u.Stime.Nano()) / 1000
}

// ran returns the run time in a schedstat file, in microseconds.
func ran(b *testing.B, file string) float64 {
	text, err := os.ReadFile(file)
	if err != nil {
		b.Fatal(err)
	}
	var ns float64
	if _, err := fmt.Sscan(strings.Fields(string(text))[0], &ns); err != nil {
		b.Fatal(err)
	}
	return ns / 1000
}

var noon = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

func values(samples []Sample) map[string]float64 {
	out := map[string]float64{}
	for _, s := range samples {
		out[s.Series] = s.Value
	}
	return out
}

func find(t *testing.T, samples []Sample, series string) Sample {
	t.Helper()
	for _, s := range samples {
		if s.Series == series {
			return s
		}
	}
	t.Fatalf("no series %s in %v", series, samples)
	return Sample{}
}
