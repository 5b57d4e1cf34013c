package evidence_test

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/collect"
	"github.com/forestall/forestall/agent/evidence"
	"github.com/forestall/forestall/internal/db/pglogin"
	"github.com/forestall/forestall/internal/testkit/pgtest"
	"github.com/forestall/forestall/scoring/consolidate"
)

// watch is a real server and a clock of our own: between two seconds of it the
// story does to the server what a second would have brought.
type watch struct {
	server  *pgtest.Server
	collect *collect.Collector
	detect  *evidence.Pipeline
	target  collect.Target
	at      time.Time
	top     float64 // highest score so far
	batch   collect.Batch
	said    []forestall.Evidence
}

func watching(t *testing.T, s *pgtest.Server) *watch {
	t.Helper()
	spec := forestall.GroupSpec{ID: "orders", Kind: forestall.Database, Driver: "postgres", Postgres: &forestall.PostgresSpec{PasswordFile: s.PasswordFile}}.WithDefaults()
	w := &watch{
		server: s, collect: collect.New(collect.Config{}), detect: evidence.New(evidence.Config{Node: "east-1"}),
		at: time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC),
		// A process that is not there: what our own machine does besides is not in the story.
		target: collect.Target{Resource: "db-1", Spec: spec, PIDs: []int{1 << 30}, Dir: s.Dir, Address: s.Address},
	}
	t.Cleanup(w.collect.Close)
	return w
}

// second samples, and gives the score of the moment.
func (w *watch) second(t *testing.T) forestall.FailureScore {
	t.Helper()
	w.at = w.at.Add(time.Second)
	w.batch = w.collect.Sample(t.Context(), w.at, []collect.Target{w.target})[1]
	w.said = w.detect.Observe(w.batch, w.target.Spec)
	score := consolidate.Score(consolidate.Input{
		Resource: "db-1", Kind: w.target.Spec.Kind, Workload: w.target.Spec.Workload, Horizon: w.target.Spec.Policy.Horizon.D(), Evidence: w.said, Now: w.at,
	})
	w.top = max(w.top, score.Percent)
	return score
}

func (w *watch) sample(series string) collect.Sample {
	for _, s := range w.batch.Samples {
		if s.Series == series {
			return s
		}
	}
	return collect.Sample{}
}

// until lives seconds, each with what it brings, until the score passes activate;
// before that series reaches its limit.
func (w *watch) until(t *testing.T, series string, cause forestall.CauseClass, brings func(i int)) {
	t.Helper()
	for range 15 {
		w.second(t)
	}
	if w.top >= 20 {
		t.Errorf("a score of %g before anything happened: %+v", w.top, w.said)
	}
	for i := 0; ; i++ {
		brings(i)
		score := w.second(t)
		s := w.sample(series)
		if s.Limit == 0 {
			t.Fatalf("second %d: %s has no limit: %+v", i, series, w.batch.Samples)
		}
		if s.Value >= s.Limit {
			t.Fatalf("second %d: %s is at its limit, and the score was at most %g: %+v", i, series, w.top, score)
		}
		if score.Percent < float64(w.target.Spec.Policy.Activate) {
			continue
		}
		t.Logf("second %d: score %g, %s; %s at %.0f %% of its limit", i, score.Percent, score.Cause, series, 100*s.Value/s.Limit)
		for _, why := range score.Why {
			t.Logf("  %5.1f %s %s: %s", why.Percent, why.Cause, why.Signal, why.Reason)
		}
		if score.Cause != cause {
			t.Errorf("it blames %s, want %s", score.Cause, cause)
		}
		return
	}
}

func application(t *testing.T, s *pgtest.Server) *pgx.Conn {
	t.Helper()
	var o pglogin.Opener
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c, err := o.Open(ctx, pglogin.Login{User: "app", Database: "postgres", SSLMode: "disable", PasswordFile: s.PasswordFile}, s.Address, "app", nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { pglogin.Close(c) })
	return c
}

func exec(t *testing.T, c *pgx.Conn, sql string) {
	t.Helper()
	if _, err := c.Exec(context.Background(), sql); err != nil {
		t.Fatal(err)
	}
}

// fill writes about kib of data, and as much log.
func fill(kib int) string {
	return fmt.Sprintf("INSERT INTO app.fill SELECT repeat(md5(i::text), 30) FROM generate_series(1, %d) i", kib)
}

func TestTheScoreOfADatabaseRisesBeforeItsLimit(t *testing.T) {
	t.Run("a disk that fills", func(t *testing.T) {
		s := pgtest.New(t, 256<<20, "min_wal_size = 32MB", "max_wal_size = 64MB")
		w, c := watching(t, s), application(t, s)
		exec(t, c, "CREATE TABLE app.fill (t text); ALTER TABLE app.fill ALTER t SET STORAGE PLAIN")
		w.until(t, "disk.used", forestall.CauseHost, func(int) { exec(t, c, fill(3000)) })
	})
	t.Run("connections that nobody closes", func(t *testing.T) {
		s := pgtest.New(t, 0, "max_connections = 60")
		w := watching(t, s)
		w.until(t, "connections.used", forestall.CauseWorkload, func(int) { application(t, s) })
	})
	t.Run("sessions that wait for a lock", func(t *testing.T) {
		s := pgtest.New(t, 0, "max_connections = 60")
		w, holder := watching(t, s), application(t, s)
		exec(t, holder, "CREATE TABLE app.t (n int)")
		ctx, cancel := context.WithCancel(context.Background())
		var waiting sync.WaitGroup
		defer func() { cancel(); waiting.Wait() }()
		w.until(t, "connections.blocked", forestall.CauseWorkload, func(i int) {
			if i == 0 {
				exec(t, holder, "BEGIN; LOCK app.t IN ACCESS EXCLUSIVE MODE")
			}
			c := application(t, s)
			waiting.Go(func() { c.Exec(ctx, "SELECT * FROM app.t") }) //nolint:errcheck // it waits until the test ends
			for s.SQL(t, "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'") != fmt.Sprint(i+1) {
			}
		})
	})
	t.Run("log that a dead slot holds", func(t *testing.T) {
		s := pgtest.New(t, 320<<20, "min_wal_size = 32MB", "max_wal_size = 64MB")
		w := watching(t, s)
		s.SQL(t, "SELECT pg_create_physical_replication_slot('gone', true)")
		w.until(t, "disk.held_by_slots", forestall.CauseHost, func(int) {
			s.SQL(t, "SELECT pg_logical_emit_message(false, 'x', repeat('x', 4 << 20))")
		})
	})
	t.Run("a standby that falls behind", func(t *testing.T) {
		s := pgtest.New(t, 0)
		standby := s.Standby(t, "")
		w := watching(t, standby)
		w.until(t, "lag.bytes", forestall.CauseHost, func(i int) {
			if i == 0 {
				standby.SQL(t, "SELECT pg_wal_replay_pause()")
				for standby.SQL(t, "SELECT pg_get_wal_replay_pause_state()") != "paused" {
				}
			}
			before := w.sample("lag.bytes").Value
			s.SQL(t, "SELECT pg_logical_emit_message(true, 'x', repeat('x', 500000))")
			for standby.SQL(t, fmt.Sprintf("SELECT latest_end_lsn - pg_last_wal_replay_lsn() > %.0f FROM pg_stat_wal_receiver", before)) != "t" {
			}
		})
	})
}

func TestWhatADatabaseDoesAnywayMovesNothing(t *testing.T) {
	s := pgtest.New(t, 640<<20, "min_wal_size = 32MB", "max_wal_size = 96MB")
	w, c := watching(t, s), application(t, s)
	exec(t, c, "CREATE TABLE app.fill (t text); ALTER TABLE app.fill ALTER t SET STORAGE PLAIN")
	exec(t, c, fill(20_000))
	quiet := func(seconds int) {
		for range seconds {
			exec(t, c, fill(1))
			w.second(t)
		}
	}
	told := func(what string) {
		t.Helper()
		t.Logf("%s: the score was at most %g", what, w.top)
		if w.top >= float64(w.target.Spec.Policy.Activate) {
			t.Errorf("%s would have moved it: %g", what, w.top)
		}
		w.top = 0
	}
	quiet(60)
	told("nothing")

	// A batch: 25 s of one COPY, a tenth of the disk.
	in, feed := io.Pipe()
	done := make(chan error, 1)
	batch := application(t, s)
	go func() {
		_, err := batch.PgConn().CopyFrom(context.Background(), in, "COPY app.fill FROM STDIN")
		done <- err
	}()
	row := strings.Repeat("0123456789", 100) + "\n"
	for range 25 {
		if _, err := io.WriteString(feed, strings.Repeat(row, 2500)); err != nil {
			t.Fatal(err)
		}
		quiet(1)
	}
	feed.Close()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	quiet(60)
	told("a COPY")

	exec(t, c, "DELETE FROM app.fill WHERE ctid IN (SELECT ctid FROM app.fill LIMIT 30000)")
	cleaner := s.Program(t.Context(), "psql", "-X", "-q", "-c", "SET vacuum_cost_delay = 1", "-c", "VACUUM ANALYZE app.fill")
	if err := cleaner.Start(); err != nil {
		t.Fatal(err)
	}
	quiet(20)
	if err := cleaner.Wait(); err != nil {
		t.Fatal(err)
	}
	quiet(40)
	told("a vacuum")

	backup := s.Program(t.Context(), "pg_basebackup", "-D", "-", "-Ft", "-X", "fetch", "-c", "fast", "-r", "64M")
	backup.Stdout = io.Discard
	if err := backup.Start(); err != nil {
		t.Fatal(err)
	}
	quiet(40)
	if err := backup.Wait(); err != nil {
		t.Fatal(err)
	}
	quiet(40)
	told("a base backup")
}
