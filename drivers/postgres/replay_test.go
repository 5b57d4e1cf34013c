package postgres

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/testkit/conformance"
)

func TestPromotionUnblocksReplay(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	b.Spec.Postgres.Settings["max_standby_streaming_delay"] = "-1"
	primary, standby := b.pair(t)
	must(t, primary, "CREATE TABLE report AS SELECT generate_series(1, 1000) n; CREATE TABLE marks (n int)")
	marks := 0
	mark := func() forestall.Position {
		t.Helper()
		marks++
		must(t, primary, "INSERT INTO marks VALUES (1)")
		at := b.Observe(t, primary).Data.Replayed
		conformance.Until(t, "the standby has received the mark", func() bool { return !b.Observe(t, standby).Data.Received.Less(at) })
		return at
	}
	wantMarks := func() {
		t.Helper()
		if got := must(t, standby, "SELECT count(*) FROM marks"); got != itoa(marks) {
			t.Fatalf("the standby has %s of %d rows", got, marks)
		}
	}
	prepare := func() {
		t.Helper()
		ref := standby
		ref.Role = forestall.RoleStandby
		b.Do(t, (*Driver).Prepare, ref)
		wantMarks()
	}
	// block starts a superuser's query on the standby, and then makes replay wait for it.
	block := func(statements ...string) <-chan error {
		t.Helper()
		at := mark()
		conformance.Until(t, "the standby has caught up", func() bool { return !b.Observe(t, standby).Data.Replayed.Less(at) })
		ended := make(chan error, 1)
		go func(ref drivers.Ref) {
			_, err := sql(t, ref, "SELECT count(*), pg_sleep(200) FROM report")
			ended <- err
		}(standby)
		conformance.Until(t, "the query runs", func() bool {
			return must(t, standby, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "1"
		})
		for _, s := range statements {
			must(t, primary, s)
		}
		if at := mark(); !b.Observe(t, standby).Data.Replayed.Less(at) {
			t.Fatal("the query does not block replay")
		}
		return ended
	}
	pause := func() {
		t.Helper()
		must(t, standby, "SELECT pg_wal_replay_pause()")
		conformance.Until(t, "replay is paused", func() bool { return must(t, standby, "SELECT pg_get_wal_replay_pause_state()") == "paused" })
		mark()
	}

	ended := block("BEGIN; LOCK report; COMMIT")
	if prepare(); <-ended == nil {
		t.Error("the query that held a lock was not terminated")
	}

	before, _ := dirOf(standby).postmaster()
	pause()
	prepare()
	if now, _ := dirOf(standby).postmaster(); now.PID != before.PID {
		t.Error("the standby was restarted to resume replay")
	}

	// Prepare must also work with a role from an earlier release, which lacks the privilege to
	// resume replay.
	must(t, primary, "REVOKE EXECUTE ON FUNCTION pg_wal_replay_resume() FROM forestall")
	mark()
	prepare()
	pause()
	prepare()

	// In a failover there is no final position to wait for, so the promotion itself must resolve
	// the recovery conflict.
	ended = block("DELETE FROM report", "VACUUM report")
	crash(t, primary)
	standby.Epoch, standby.Source = 2, ""
	b.Do(t, (*Driver).Activate, standby)
	if wantMarks(); <-ended == nil {
		t.Error("the query with an old snapshot was not terminated")
	}
}

func TestStandbyWithBlockedReplayRejoinsTheNewPrimary(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	b.Spec.Postgres.Settings["max_standby_streaming_delay"] = "-1"
	primary, successor, at := b.Pair(t, "pg-1", "pg-2")
	must(t, primary, "CREATE TABLE report AS SELECT 1 n")
	paused, _ := b.Server(t, "pg-3", at.Address, 1)
	queried, _ := b.Server(t, "pg-4", at.Address, 1)
	must(t, paused, "SELECT pg_wal_replay_pause()")
	awaitSQL(t, paused, "SELECT pg_get_wal_replay_pause_state()", "paused")
	ended := make(chan error, 1)
	go func() {
		_, err := sql(t, queried, "SELECT pg_sleep(200) FROM report")
		ended <- err
	}()
	awaitSQL(t, queried, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "1")
	must(t, primary, "BEGIN; LOCK report; INSERT INTO report VALUES (2); COMMIT")
	awaitSQL(t, successor, "SELECT count(*) FROM report", "2")
	awaitSQL(t, queried, "SELECT wait_event_type FROM pg_stat_activity WHERE backend_type = 'startup'", "Lock")

	crash(t, primary)
	successor.Epoch, successor.Source = 2, ""
	at = b.Do(t, (*Driver).Activate, successor)
	must(t, successor, "INSERT INTO report VALUES (3)")
	synchronous := *b.Spec.Postgres
	synchronous.Sync = new(1)
	for _, standby := range []drivers.Ref{paused, queried} {
		standby.Epoch, standby.Source, standby.Spec.Postgres = 2, at.Address, &synchronous
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		_, err := b.Driver.Provision(ctx, standby)
		if cancel(); err != nil {
			t.Error(err)
			continue
		}
		awaitSQL(t, standby, "SELECT count(*) FROM report", "3")
	}
	if !t.Failed() && <-ended == nil {
		t.Error("the query was not terminated")
	}
}

func TestPlannedStopIsRefusedIfServerCouldNotStart(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	primary, standby := b.pair(t)
	standby.Role = forestall.RoleStandby
	b.exchange(t, primary, standby)
	for _, c := range []struct {
		ref              drivers.Ref
		file, line, want string
	}{
		{primary, "data/postgresql.auto.conf", "listen_addresses = '*'", "listen_addresses"},
		{primary, "data/postgresql.auto.conf", "shared_preload_libraries = 'absent'", "absent"},
		{primary, "data/postgresql.auto.conf", "max_connections = 2", "max_connections"},
		{primary, "data/postgresql.conf", "no_such_setting = 1", "no_such_setting"},
		{primary, "conf/pg_hba.conf", "host all all all nonsense", "pg_hba.conf"},
		{standby, "data/postgresql.conf", "work_mem 1 2", "syntax error"},
	} {
		path := filepath.Join(c.ref.Dir, c.file)
		valid, err := os.ReadFile(path)
		noError(t, err)
		noError(t, os.WriteFile(path, []byte(string(valid)+c.line+"\n"), 0o600))
		_, err = b.Try(t, (*Driver).Prepare, c.ref)
		wantRefusal(t, err, c.want)
		if c.ref.Restarting = true; c.ref.Role != forestall.RoleStandby {
			_, err = b.Driver.Reload(t.Context(), c.ref)
			wantRefusal(t, err, c.want)
		}
		noError(t, os.WriteFile(path, valid, 0o600))
	}
	b.Do(t, (*Driver).Prepare, primary)
	b.Do(t, (*Driver).Prepare, standby)

	// PostgreSQL accepts each of these values, and then cannot start with it.
	for _, c := range [][2]string{{"wal_level", "minimal"}, {"superuser_reserved_connections", "500"}} {
		must(t, primary, "ALTER SYSTEM SET "+c[0]+" = "+c[1])
	}
	if _, err := b.tryReload(t, primary); !errors.Is(err, errInvalidConfig) {
		t.Errorf("got %v, want a report while the server still runs", err)
	}
	b.mustReload(t, standby)
	for _, ref := range []drivers.Ref{primary, standby} {
		crash(t, ref)
		b.Do(t, (*Driver).Restart, ref)
		wantSQL(t, ref, "SHOW wal_level", "replica")
		if pending, err := b.tryReload(t, ref); len(pending) != 2 || !errors.Is(err, errInvalidConfig) {
			t.Errorf("%s: got %+v and %v, want both settings pending and an error", ref.Resource, pending, err)
		}
	}
	crash(t, standby)
	must(t, primary, "ALTER SYSTEM RESET ALL")
	b.mustReload(t, primary)
	b.rejoinWithoutCopy(t, standby, primary)
	if pending := b.mustReload(t, standby); len(pending) > 0 {
		t.Errorf("pending after the values were withdrawn: %+v", pending)
	}

	must(t, standby, "ALTER SYSTEM SET recovery_min_apply_delay = '1h'")
	must(t, standby, "SELECT pg_reload_conf()")
	conformance.Until(t, "the delay is in effect", func() bool { return must(t, standby, "SHOW recovery_min_apply_delay") == "1h" })
	_, err := b.Try(t, (*Driver).Prepare, standby)
	wantRefusal(t, err, "recovery_min_apply_delay is 1h")
}

func TestStandbyWhoseReplayLagsNeedsNoRejoin(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	b.Spec.Postgres.Settings["max_standby_streaming_delay"] = "-1"
	primary, standby := b.pair(t)
	must(t, primary, "CREATE TABLE report AS SELECT 'x' AS line")
	conformance.Until(t, "the standby has the table", func() bool { _, err := sql(t, standby, "TABLE report"); return err == nil })
	go func() { _, _ = sql(t, standby, "SELECT pg_sleep(200) FROM report") }() // it ends with the test
	conformance.Until(t, "the query runs", func() bool {
		return must(t, standby, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "1"
	})
	must(t, primary, "TRUNCATE report")
	must(t, primary, "INSERT INTO report SELECT repeat('x', 1000) FROM generate_series(1, 30000)")
	conformance.Until(t, "the standby is unready only because of its replay", func() bool {
		o := b.Observe(t, standby)
		return o.Data.Replaying && !o.Ready
	})
}
