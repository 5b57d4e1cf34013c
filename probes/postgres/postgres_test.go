package postgres

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/db/pglogin"
	"github.com/forestall/forestall/internal/testkit/pgtest"
	"github.com/forestall/forestall/probes"
)

func target(s *pgtest.Server) probes.Target {
	spec := forestall.GroupSpec{Postgres: &forestall.PostgresSpec{PasswordFile: s.PasswordFile}}.WithDefaults()
	return probes.Target{
		Resource: "db-1", Address: s.Address, Group: spec,
		Spec: forestall.ProbeSpec{Name: "write", Type: "postgres", Timeout: forestall.Duration(20 * time.Second)},
	}
}

// expect runs the probe once and checks its verdict and reason.
func expect(t *testing.T, target probes.Target, verdict probes.Verdict, words string) probes.Result {
	t.Helper()
	r := New()(t.Context(), target)
	if r.Verdict != verdict || !strings.Contains(r.Reason, words) {
		t.Errorf("%+v, want %s with %q", r, verdict, words)
	}
	if strings.Contains(r.Reason, pgtest.Password) {
		t.Errorf("the reason contains the password: %s", r.Reason)
	}
	return r
}

func expectFailure(t *testing.T, target probes.Target, kind forestall.ProbeFailure, words string) {
	t.Helper()
	if r := expect(t, target, probes.Fail, words); r.Failure != kind {
		t.Errorf("%+v, want %s", r, kind)
	}
}

// withShortTimeout returns t with a timeout that is short enough for a test to wait for.
func withShortTimeout(t probes.Target) probes.Target {
	t.Spec.Timeout = forestall.Duration(400 * time.Millisecond)
	return t
}

// client opens a session as the role app.
func client(t *testing.T, s *pgtest.Server) *pgx.Conn {
	t.Helper()
	var o pglogin.Opener
	c, err := o.Open(context.Background(), pglogin.Login{User: "app", Database: "postgres", SSLMode: "disable", PasswordFile: s.PasswordFile}, s.Address, "app", nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { pglogin.Close(c) })
	return c
}

func TestPrimaryMustCommitWrite(t *testing.T) {
	s := pgtest.New(t, 0, "max_connections = 12", "superuser_reserved_connections = 3", "max_wal_senders = 2")
	w := target(s)
	expect(t, w, probes.Pass, "committed write 1")
	expect(t, w, probes.Pass, "committed write 2")
	if n := s.SQL(t, "SELECT sum(n) FROM forestall.probe"); n != "2" {
		t.Errorf("%s writes are in the data", n)
	}

	t.Run("a missing synchronous standby does not fail the primary", func(t *testing.T) {
		s.SQL(t, "ALTER SYSTEM SET synchronous_standby_names = 'nobody'")
		s.SQL(t, "SELECT pg_reload_conf()")
		expect(t, w, probes.Pass, "committed write")
		s.SQL(t, "ALTER SYSTEM RESET synchronous_standby_names")
		s.SQL(t, "SELECT pg_reload_conf()")
	})
	t.Run("a write freeze passes", func(t *testing.T) {
		s.SQL(t, "ALTER SYSTEM SET default_transaction_read_only = on")
		s.SQL(t, "SELECT pg_reload_conf()")
		for s.SQL(t, "SHOW default_transaction_read_only") != "on" {
		}
		expect(t, w, probes.Pass, "committed write")
		s.SQL(t, "ALTER SYSTEM RESET default_transaction_read_only")
		s.SQL(t, "SELECT pg_reload_conf()")
		for s.SQL(t, "SHOW default_transaction_read_only") != "off" {
		}
	})
	t.Run("an altered table is inconclusive", func(t *testing.T) {
		s.SQL(t, "ALTER TABLE forestall.probe RENAME n TO m")
		expect(t, w, probes.Inconclusive, "42703")
		s.SQL(t, "ALTER TABLE forestall.probe RENAME m TO n")
	})
	t.Run("full connections fail", func(t *testing.T) {
		for range 9 {
			client(t, s)
		}
		expectFailure(t, w, forestall.ProbeBusy, "53300")
	})
	t.Run("a locked table passes and leaves no session waiting", func(t *testing.T) {
		hold, err := pgx.Connect(t.Context(), "host=127.0.0.1 user=postgres dbname=postgres port="+s.Address[strings.LastIndex(s.Address, ":")+1:])
		if err != nil {
			t.Fatal(err)
		}
		defer pglogin.Close(hold)
		if _, err := hold.Exec(t.Context(), "BEGIN; LOCK forestall.probe IN ACCESS EXCLUSIVE MODE"); err != nil {
			t.Fatal(err)
		}
		locked := w
		locked.Spec.Timeout = forestall.Duration(4 * time.Second)
		expect(t, locked, probes.Pass, "forestall.probe is locked")
		for s.SQL(t, "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'forestall-probe'") != "0" {
		}
	})
	t.Run("logins that wait for a lock do not use up the connections", func(t *testing.T) {
		s.SQL(t, "ALTER ROLE app SUPERUSER")
		hold := client(t, s)
		if _, err := hold.Exec(t.Context(), "SELECT count(*) FROM pg_locks; BEGIN; LOCK pg_authid"); err != nil {
			t.Fatal(err)
		}
		hasty, waiting := w, 0
		hasty.Spec.Timeout = forestall.Duration(100 * time.Millisecond)
		for range 8 {
			expectFailure(t, hasty, forestall.ProbeNoResponse, "no result")
		}
		if err := hold.QueryRow(t.Context(), "SELECT count(*) FROM pg_locks WHERE NOT granted").Scan(&waiting); err != nil || waiting > 5 {
			t.Errorf("%d sessions wait: %v", waiting, err)
		}
		pglogin.Close(hold)
		expect(t, w, probes.Pass, "committed")
	})
	t.Run("too many blocked probes fail without another write", func(t *testing.T) {
		var sleeping sync.WaitGroup
		defer sleeping.Wait()
		for i := range maxStuckProbes {
			c, err := (&pglogin.Opener{}).Open(context.Background(), pglogin.Login{User: "forestall", Database: "postgres", SSLMode: "disable", PasswordFile: s.PasswordFile}, s.Address, name, nil)
			if err != nil {
				t.Fatal(i, err)
			}
			t.Cleanup(func() { pglogin.Close(c) })
			sleeping.Go(func() { c.Exec(context.Background(), "SELECT pg_sleep(600)") })
		}
		defer s.SQL(t, "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE query LIKE '%pg_sleep%' AND pid <> pg_backend_pid()")
		for s.SQL(t, "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'forestall-probe' AND query_start < clock_timestamp() - interval '5 s'") != fmt.Sprint(maxStuckProbes) {
		}
		expect(t, w, probes.Fail, fmt.Sprintf("%d earlier probes have been blocked for over 5s, waiting for Timeout PgSleep", maxStuckProbes))
	})
	t.Run("a postmaster that is stopped by a signal fails", func(t *testing.T) {
		if err := s.Signal(syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		defer s.Signal(syscall.SIGCONT)
		expectFailure(t, withShortTimeout(w), forestall.ProbeNoResponse, "no result within 400ms")
	})
	t.Run("a stopped server fails", func(t *testing.T) {
		s.Stop(t)
		expectFailure(t, w, forestall.ProbeRefused, "connection refused")
	})
}

func TestProbeConfigurationErrorsAreInconclusive(t *testing.T) {
	s := pgtest.New(t, 0)
	w := target(s)
	none := w
	none.Group.Postgres = nil
	expect(t, none, probes.Inconclusive, "no postgres section")

	login := func(change func(*forestall.PostgresSpec)) probes.Target {
		p := *w.Group.Postgres
		change(&p)
		out := w
		out.Group.Postgres = &p
		return out
	}
	wrong := filepath.Join(t.TempDir(), "wrong")
	if err := os.WriteFile(wrong, []byte("wrong\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	expect(t, login(func(p *forestall.PostgresSpec) { p.PasswordFile = wrong }), probes.Inconclusive, "28P01")
	expect(t, login(func(p *forestall.PostgresSpec) { p.PasswordFile = "/no/such/file" }), probes.Inconclusive, "the password is unavailable")
	expect(t, login(func(p *forestall.PostgresSpec) { p.PasswordFile, p.PasswordCommand = "", []string{"/bin/false"} }), probes.Inconclusive, "password_command")
	expect(t, login(func(p *forestall.PostgresSpec) { p.User = "app" }), probes.Inconclusive, "42501")
	expect(t, login(func(p *forestall.PostgresSpec) {
		p.PasswordFile, p.PasswordCommand = "", []string{"/bin/cat", s.PasswordFile}
	}), probes.Pass, "committed write")
}

func TestDelayedStandbyPassesWhileItAwaitsItsDelay(t *testing.T) {
	s := pgtest.New(t, 0)
	standby := s.Standby(t, "", "recovery_min_apply_delay = '1h'")
	s.SQL(t, "CREATE TABLE t AS SELECT 1")
	until(t, target(standby), probes.Pass, "waits for its delay of 1h")
	s.Stop(t)
	until(t, target(standby), probes.Pass, "waits for its delay of 1h")
}

func TestStandbyMustReplayReceivedWAL(t *testing.T) {
	s := pgtest.New(t, 0)
	standby := s.Standby(t, "")
	w := target(standby)
	s.SQL(t, "CREATE TABLE t AS SELECT generate_series(1, 1000)")
	until(t, w, probes.Pass, "replayed all received WAL")

	standby.SQL(t, "SELECT pg_wal_replay_pause()")
	for standby.SQL(t, "SELECT pg_get_wal_replay_pause_state()") != "paused" {
	}
	s.SQL(t, "INSERT INTO t SELECT generate_series(1, 1000)")
	until(t, w, probes.Fail, "replay is paused at")
	standby.SQL(t, "SELECT pg_wal_replay_resume()")
	until(t, w, probes.Pass, "replayed all received WAL")

	t.Run("replay that waits for a query is inconclusive", func(t *testing.T) {
		// A reader's open transaction blocks the replay of DROP TABLE for 30 s.
		s.SQL(t, "CREATE TABLE hold AS SELECT generate_series(1, 1000) AS n")
		c := client(t, standby)
		standby.SQL(t, "SELECT 1")
		s.SQL(t, "GRANT SELECT ON hold TO app")
		until(t, w, probes.Pass, "replayed all received WAL")
		if _, err := c.Exec(t.Context(), "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM hold"); err != nil {
			t.Fatal(err)
		}
		s.SQL(t, "DROP TABLE hold")
		until(t, withShortTimeout(w), probes.Inconclusive, "waiting for a query")
		pglogin.Close(c)
		until(t, w, probes.Pass, "replayed all received WAL")
	})
	t.Run("replay of a vacuum that waits for a snapshot is inconclusive", func(t *testing.T) {
		s.SQL(t, "CREATE TABLE report AS SELECT generate_series(1, 1000) AS n; GRANT SELECT ON report TO app")
		for standby.SQL(t, "SELECT to_regclass('report') IS NOT NULL") != "t" {
		}
		c := client(t, standby)
		if _, err := c.Exec(t.Context(), "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM report"); err != nil {
			t.Fatal(err)
		}
		s.SQL(t, "DELETE FROM report")
		s.SQL(t, "VACUUM report")
		until(t, withShortTimeout(w), probes.Inconclusive, "waiting for a query")
		pglogin.Close(c)
		until(t, w, probes.Pass, "replayed all received WAL")
	})
	t.Run("replay that waits for the rest of a record from a silent primary is inconclusive", func(t *testing.T) {
		sender, err := strconv.Atoi(s.SQL(t, "SELECT pid FROM pg_stat_replication"))
		if err != nil {
			t.Fatal(err)
		}
		c := client(t, s)
		defer pglogin.Close(c)
		for try, partial := 0, "f"; partial != "t"; try++ { // without a commit, only the record's complete pages are sent
			if _, err := c.Exec(t.Context(), "BEGIN; SELECT pg_logical_emit_message(true, 'test', repeat('x', 50000))"); err != nil || try == 40 {
				t.Fatalf("the standby has no incomplete record after %d attempts (%v)", try, err)
			}
			partial = standby.SQL(t, "SELECT pg_last_wal_receive_lsn() > pg_last_wal_replay_lsn() FROM pg_sleep(0.5)")
		}
		if err := syscall.Kill(sender, syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		defer syscall.Kill(sender, syscall.SIGCONT)
		time.Sleep(3 * time.Second)
		expect(t, withShortTimeout(w), probes.Inconclusive, "not receiving WAL")
	})
	t.Run("replay that hangs fails", func(t *testing.T) {
		pid, err := strconv.Atoi(standby.SQL(t, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'"))
		if err != nil {
			t.Fatal(err)
		}
		if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		defer syscall.Kill(pid, syscall.SIGCONT)
		s.SQL(t, "INSERT INTO t VALUES (1)")
		until(t, withShortTimeout(w), probes.Fail, "replay has stalled at")
	})
	t.Run("a standby without a primary is inconclusive", func(t *testing.T) {
		s.Stop(t)
		until(t, w, probes.Inconclusive, "not receiving WAL")
	})
}

// until repeats the probe until it has the given verdict and reason.
func until(t *testing.T, w probes.Target, verdict probes.Verdict, words string) {
	t.Helper()
	p := New()
	began := time.Now()
	for {
		r := p(t.Context(), w)
		if r.Verdict == verdict && strings.Contains(r.Reason, words) {
			return
		}
		if time.Since(began) > time.Minute {
			t.Fatalf("still %+v, want %s with %q", r, verdict, words)
		}
	}
}

func TestOnlyOtherNodesKeepTheirSessionOnAStandby(t *testing.T) {
	s := pgtest.New(t, 0)
	standby := s.Standby(t, "")
	sessions := func(s *pgtest.Server, own bool) string {
		w, p := target(s), New()
		w.Own, w.Spec.Interval = own, forestall.Duration(time.Second)
		began := s.SQL(t, "SELECT now()")
		for range 3 {
			if r := p(t.Context(), w); r.Verdict != probes.Pass {
				t.Fatalf("%+v", r)
			}
		}
		time.Sleep(300 * time.Millisecond) // for closed sessions to end
		return s.SQL(t, "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'forestall-probe' AND backend_start > '"+began+"'")
	}
	own := target(standby)
	own.Own = true
	until(t, own, probes.Pass, "replayed all received WAL")
	if got := [...]string{sessions(s, false), sessions(standby, true), sessions(standby, false)}; got != [...]string{"0", "0", "1"} {
		t.Errorf("sessions left by another node on the primary, and by the own and another node on the standby: %v", got)
	}
	for began := time.Now(); standby.SQL(t, "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'forestall-probe'") != "0"; {
		if time.Since(began) > time.Minute {
			t.Fatal("the session is still open")
		}
		time.Sleep(200 * time.Millisecond)
	}

	w, p := target(standby), New()
	p(t.Context(), w)
	standby.SQL(t, "SELECT count(pg_terminate_backend(pid, 5000)) FROM pg_stat_activity WHERE application_name = 'forestall-probe'")
	if r := p(t.Context(), w); r.Verdict != probes.Pass {
		t.Errorf("after its session has ended: %+v", r)
	}
	standby.Stop(t)
	if r := p(t.Context(), w); r.Failure != forestall.ProbeRefused {
		t.Errorf("after a stop: %+v", r)
	}
}
