package postgres

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/conformance"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/pglogin"
	"github.com/forestall/forestall/internal/host/procset"
)

// refusesWrites fails the test when anybody can write, the superuser too.
func refusesWrites(t *testing.T, ref drivers.Ref) {
	t.Helper()
	if out, err := sql(t, ref, "CREATE TABLE second_writer ()"); err == nil {
		t.Fatalf("%s accepts a write: %s", ref.Resource, out)
	}
}

func TestAFencedWriterStartedByStockMeansNeverWritesAgain(t *testing.T) {
	b := newBench(t)
	one, two := b.pair(t)
	must(t, one, "CREATE TABLE t (n int); INSERT INTO t SELECT generate_series(1, 1000); CREATE ROLE app LOGIN PASSWORD 'app'")
	one.Epoch, two.Epoch = 2, 2

	final := b.Do(t, (*Driver).Fence, one)
	if !final.Empty || !final.Position.Known() {
		t.Fatalf("fenced: %+v", final)
	}
	two.MinPosition = final.Position
	b.Do(t, (*Driver).Activate, two)
	if n := must(t, two, "SELECT count(*) FROM t"); n != "1000" {
		t.Fatalf("%s of 1000 acknowledged rows", n)
	}
	must(t, two, "INSERT INTO t VALUES (1001)")

	said, err := stock(t, one)
	if err != nil {
		t.Fatalf("%v: %s", err, said)
	}
	refusesWrites(t, one)
	// A superuser promotes it by hand: without our permit the server ends
	// before it accepts a write, and is a standby again when started.
	sql(t, one, "SELECT pg_promote(true, 20)") //nolint:errcheck // the connection is lost with the server
	conformance.Until(t, "the unlawful writer ends", func() bool { return instances(t, one) == 0 })
	if _, err := os.Stat(filepath.Join(one.Dir, "data", standbySignal)); err != nil {
		t.Error(err)
	}
	if said, err := stock(t, one); err != nil {
		t.Fatalf("%v: %s", err, said)
	}
	refusesWrites(t, one)

	// Seen by its agent, it runs and is no standby; given a source, it becomes one.
	if o := b.Observe(t, one); o.Ready || !strings.Contains(o.ReadyWhy, "fenced") {
		t.Errorf("%+v", o)
	}
	one.Source = b.Observe(t, two).Address
	res := b.Do(t, (*Driver).Provision, one)
	if o := b.Observe(t, one); !o.Ready || o.Data.Role != forestall.RoleStandby || o.Data.Source != one.Source || o.Data.Replayed.Less(final.Position) {
		t.Errorf("%s: %+v %+v", res.Message, o, o.Data)
	}
	if n := must(t, one, "SELECT count(*) FROM t"); n != "1001" {
		t.Errorf("%s rows", n)
	}

	// An order for less than what must have been replayed is not enough.
	ahead := one
	ahead.Epoch, ahead.MinPosition = 3, forestall.Position{Timeline: 99}
	if _, err := b.Try(t, (*Driver).Activate, ahead); !errors.Is(err, forestall.ErrRefused) || !errors.Is(err, errTooFew) {
		t.Errorf("activated without the final position: %v", err)
	}
	refusesWrites(t, one)
	// The data knows its epoch, even where the record is lost.
	if err := os.Remove(placeOf(two).At(string(book))); err != nil {
		t.Fatal(err)
	}
	r, err := book.Read(placeOf(one).Place)
	if err != nil {
		t.Fatal(err)
	}
	r.Epoch = 0
	if err := r.change(placeOf(one), func(r *record) { r.Task = "planted" }); err != nil {
		t.Fatal(err)
	}
	old := one
	old.Epoch, old.MinPosition = 1, forestall.Position{}
	if _, err := b.Try(t, (*Driver).Activate, old); !errors.Is(err, forestall.ErrStaleEpoch) {
		t.Errorf("activated by an epoch below that in the data: %v", err)
	}
	refusesWrites(t, one)
	if _, err := b.Try(t, (*Driver).Provision, two); err == nil { // so that it is ours to remove again
		t.Error("took over data without a record of it")
	}
	mine := record{Entry: owned.Entry{Resource: two.Resource, Group: two.Group, OwnData: true, Port: r.Port + 1}}
	if err := mine.change(placeOf(two), func(r *record) { r.Epoch = two.Epoch }); err != nil {
		t.Fatal(err)
	}
}

func TestAnOrderRepeatedWhileTheOneBeforeEndsTheServerSucceeds(t *testing.T) {
	b := newBench(t)
	ref, _ := b.Server(t, "pg-1", "", 1)
	slow := b.gated("sleep 1; exit 200") // it looked for the permit just before there was one again
	slow.Do(t, (*Driver).Fence, ref)
	ref.Epoch = 2
	slow.Do(t, (*Driver).Restart, ref) // as a standby, with the slow gate
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() {
		_, err := slow.Driver.Activate(ctx, ref)
		done <- err
	}()
	conformance.Until(t, "the promotion removes standby.signal", func() bool {
		_, err := os.Stat(filepath.Join(ref.Dir, "data", standbySignal))
		return errors.Is(err, os.ErrNotExist)
	})
	// A child that does not end holds the server up for 5 s.
	checkpointer, err := strconv.Atoi(must(t, ref, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'"))
	if err == nil {
		err = syscall.Kill(checkpointer, syscall.SIGSTOP)
	}
	if err != nil {
		t.Fatal(err)
	}
	cancel() // takes the permit back
	if err := <-done; err == nil {
		t.Fatal("it was not cut short")
	}
	b.Do(t, (*Driver).Activate, ref)
	must(t, ref, "CREATE TABLE lawful ()")
}

func TestAHostThatDiesInsideAPromotionComesBackAsNoWriter(t *testing.T) {
	b := newBench(t)
	ref, _ := b.Server(t, "pg-1", "", 1)
	b.Do(t, (*Driver).Activate, ref)
	b.Do(t, (*Driver).Fence, ref)
	ref.Epoch = 2

	// The gate hangs, so that everything can be killed just where standby.signal
	// is gone and nobody could write yet.
	slow := b.gated("sleep 600")
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() {
		_, err := slow.Driver.Activate(ctx, ref)
		done <- err
	}()
	missing := func() bool {
		_, err := os.Stat(filepath.Join(ref.Dir, "data", standbySignal))
		return errors.Is(err, os.ErrNotExist)
	}
	conformance.Until(t, "the promotion removes standby.signal", func() bool { return instances(t, ref) == 1 && missing() })
	crash(t, ref)
	cancel()
	if err := <-done; err == nil {
		t.Fatal("the promotion is said to have succeeded")
	}
	if !missing() {
		t.Fatal("standby.signal is there: nothing was tested")
	}
	if said, err := stock(t, ref); err == nil || !strings.Contains(said, "only-the-agent-may-start-this") {
		t.Fatalf("it starts: %v %s", err, said)
	}
	a, err := accountOf(ref.Spec.Postgres)
	if err != nil {
		t.Fatal(err)
	}
	single := b.Driver.command(t.Context(), ref, placeOf(ref), a, "postgres", "--single", "-D", placeOf(ref).Data(), "postgres")
	single.Stdin = strings.NewReader("CREATE TABLE second_writer ()\n")
	if out, err := single.CombinedOutput(); err == nil || !strings.Contains(string(out), "only-the-agent-may-start-this") {
		t.Errorf("single user mode: %v %s", err, out)
	}
	// Its agent repeats the order.
	b.Do(t, (*Driver).Activate, ref)
	if out, err := sql(t, ref, "CREATE TABLE lawful ()"); err != nil {
		t.Errorf("%v %s", err, out)
	}
	if o := b.Observe(t, ref); !o.Ready || o.Data.Role != forestall.RoleWriter || o.Data.Unfenceable != "" {
		t.Errorf("%+v %+v", o, o.Data)
	}

	// Now a gate that cannot put the file back: the server ends, unread and unwritten.
	b.Do(t, (*Driver).Fence, ref)
	slow.Driver.gate = strings.Replace(gate, "sync", "no-such-program", 1)
	if _, err := slow.Try(t, (*Driver).Activate, ref); err == nil {
		t.Error("the gate failed and the promotion did not")
	}
	conformance.Until(t, "the server ends", func() bool { return instances(t, ref) == 0 })
	b.Do(t, (*Driver).Activate, ref)

	// A writer without the file is named, and the next order mends nothing silently.
	if err := os.Remove(filepath.Join(ref.Dir, "data", standbySignal)); err != nil {
		t.Fatal(err)
	}
	if o := b.Observe(t, ref); o.Data.Unfenceable == "" {
		t.Errorf("%+v %+v", o, o.Data)
	}
	if _, err := b.Try(t, (*Driver).Activate, ref); err == nil || !strings.Contains(err.Error(), "unfenceable") {
		t.Errorf("got %v", err)
	}
	// Somebody overrules the gate by ALTER SYSTEM: the running server has it on
	// its command line, and the next start is refused by name.
	must(t, ref, "ALTER SYSTEM SET recovery_end_command = ''")
	must(t, ref, "SELECT pg_reload_conf()")
	if is := must(t, ref, "SHOW recovery_end_command"); is != gate {
		t.Errorf("the gate became %q", is)
	}
	crash(t, ref)
	if _, err := b.Try(t, (*Driver).Restart, ref); !errors.Is(err, forestall.ErrRefused) || !strings.Contains(err.Error(), "recovery_end_command") {
		t.Errorf("got %v", err)
	}
}

func TestAWriterThatWasKilledComesBackByRewindingWhatNobodyElseHas(t *testing.T) {
	b := newBench(t)
	one, two := b.pair(t)
	must(t, one, "CREATE TABLE t (n int); INSERT INTO t VALUES (1)")
	conformance.Until(t, "the standby has it", func() bool { out, err := sql(t, two, "SELECT count(*) FROM t"); return err == nil && out == "1" })

	// Write what the standby will never have.
	crash(t, two)
	must(t, one, "INSERT INTO t VALUES (2); INSERT INTO t SELECT generate_series(3, 5000)")
	one.Epoch, two.Epoch, one.How = 2, 2, forestall.FenceImmediate
	two.Source = "" // as if the primary's host were lost: no WAL handoff
	if res := b.Do(t, (*Driver).Fence, one); !res.Empty || res.Position.Known() {
		t.Errorf("a kill knows the final position: %+v", res)
	}
	at := b.Do(t, (*Driver).Activate, two)
	must(t, two, "INSERT INTO t VALUES (-1)")

	one.Source = at.Address
	var said []string
	one.Progress = func(_ int, message string) { said = append(said, message) }
	b.Do(t, (*Driver).Provision, one)
	if !strings.Contains(strings.Join(said, "\n"), "rewind: ") {
		t.Errorf("not by rewinding: %q", said)
	}
	conformance.Until(t, "it has what the writer has, and no more", func() bool { return must(t, one, "SELECT string_agg(n::text, ',') FROM t") == "1,-1" })
	if o := b.Observe(t, one); !o.Ready || o.Data.Replayed.Timeline != at.Position.Timeline {
		t.Errorf("%+v %+v", o, o.Data)
	}
	// The slot that it held for the other when it was the writer is gone.
	if n := must(t, one, "SELECT count(*) FROM pg_replication_slots"); n != "0" {
		t.Errorf("%s slots", n)
	}

	// A rewind that is cut short leaves data that is never started, and a copy.
	if err := updated(t, one, func(r *record) { r.Rewinding = true }); err != nil {
		t.Fatal(err)
	}
	b.Do(t, (*Driver).Fence, one)
	if _, err := b.Try(t, (*Driver).Restart, one); !errors.Is(err, forestall.ErrRefused) {
		t.Errorf("started: %v", err)
	}
	b.Do(t, (*Driver).Provision, one)
	if o := b.Observe(t, one); !o.Ready {
		t.Errorf("%+v", o)
	}
}

// TestAWriterIsCopiedAnewWhereItsPastIsGone: a rewound server reads the log from before
// the two parted, and waits for it without end where its source has it no longer.
func TestAWriterIsCopiedAnewWhereItsPastIsGone(t *testing.T) {
	b := newBench(t)
	one, two := b.pair(t)
	crash(t, two)
	must(t, one, "CREATE TABLE t (n int); INSERT INTO t SELECT generate_series(1, 5000)")
	one.Epoch, two.Epoch, one.How = 2, 2, forestall.FenceImmediate
	two.Source = "" // as if the primary's host were lost: no WAL handoff
	b.Do(t, (*Driver).Fence, one)
	at := b.Do(t, (*Driver).Activate, two)
	first := must(t, two, "SELECT min(substr(name, 9)) FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$'")
	conformance.Until(t, "its log begins later", func() bool {
		must(t, two, "CREATE TABLE IF NOT EXISTS u (n int); INSERT INTO u VALUES (1)")
		must(t, two, "SELECT pg_switch_wal()")
		must(t, two, "CHECKPOINT")
		return must(t, two, "SELECT min(substr(name, 9)) FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$'") > first
	})
	one.Source = at.Address
	b.Do(t, (*Driver).Provision, one)
	if o := b.Observe(t, one); !o.Ready {
		t.Errorf("%+v", o)
	}
}

func updated(t *testing.T, ref drivers.Ref, edit func(*record)) error {
	t.Helper()
	r, err := book.Read(placeOf(ref).Place)
	if err != nil {
		return err
	}
	return r.change(placeOf(ref), edit)
}

func TestAServerThatWasKilledBeforeItNamedItselfIsInNobodysWay(t *testing.T) {
	b := newBench(t)
	ref, _ := b.Server(t, "pg-1", "", 1)
	was, ok := placeOf(ref).server()
	if !ok {
		t.Fatal("no server")
	}
	if err := os.Remove(filepath.Join(placeOf(ref).Data(), "postmaster.pid")); err != nil {
		t.Fatal(err)
	}
	b.Do(t, (*Driver).Restart, ref)
	if now, ok := placeOf(ref).server(); !ok || now.PID == was.PID {
		t.Errorf("%+v after %+v", now, was)
	}
	if _, there := procset.Look(was.PID); there { // else its lock file names a process that is there
		t.Error("the kernel still keeps an entry of the one that was killed")
	}
}

func TestAFenceKillsWhatIsStoppedWithinASecond(t *testing.T) {
	b := newBench(t)
	ref, _ := b.Server(t, "pg-1", "", 1)
	b.Do(t, (*Driver).Activate, ref)
	for _, only := range []bool{true, false} { // the postmaster alone, then all of them
		var set []procset.Proc
		conformance.Until(t, "its children run", func() (enough bool) {
			var err error
			set, err = placeOf(ref).members()
			return err == nil && len(set) >= 4
		})
		server, _ := placeOf(ref).server()
		for _, q := range set {
			if !only || q.PID == server.PID {
				if err := q.Signal(syscall.SIGSTOP); err != nil {
					t.Fatal(err)
				}
			}
		}
		conformance.Until(t, "its postmaster is stopped", func() bool {
			q, ok := procset.Look(server.PID)
			return ok && q.Stopped()
		})
		// It is not failed: it is not known, within the time of a look.
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		o, err := b.Driver.Monitor(ctx, ref)
		cancel()
		if err != nil || o.Running != "unknown" || o.Ready || o.Data != nil {
			t.Errorf("%+v %v", o, err)
		}
		ref.How = forestall.FenceImmediate
		began := time.Now()
		res := b.Do(t, (*Driver).Fence, ref)
		t.Logf("stopped postmaster only: %t: set seen empty after %v", only, time.Since(began))
		if !res.Empty || len(b.Driver.Processes(ref)) != 0 {
			t.Errorf("%+v", res)
		}
		for _, q := range set {
			if q.Alive() {
				t.Errorf("%d lives", q.PID)
			}
		}
		b.Do(t, (*Driver).Activate, ref)
	}
	// Orphans of a postmaster that is gone are found by where they work.
	set, err := placeOf(ref).members()
	if err != nil {
		t.Fatal(err)
	}
	server, _ := placeOf(ref).server()
	for _, q := range set {
		if q.PID != server.PID {
			if err := q.Signal(syscall.SIGSTOP); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := server.Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	if err := server.Ended(t.Context()); err != nil {
		t.Fatal(err)
	}
	if o := b.Observe(t, ref); o.Running != "yes" || o.Ready || !strings.Contains(o.ReadyWhy, "postmaster has exited") {
		t.Errorf("%+v", o)
	}
	if err := Stop(t.Context(), ref.Dir); err != nil {
		t.Error(err)
	}
	if o := b.Observe(t, ref); o.Running != "no" {
		t.Errorf("%+v", o)
	}
}

func TestASourceThatFailsOrIsLeftKeepsNoSlotOfOurs(t *testing.T) {
	b := newBench(t)
	one, two := b.pair(t)
	slots := func(ref drivers.Ref) string {
		return must(t, ref, "SELECT coalesce(string_agg(slot_name, ',' ORDER BY slot_name), '') FROM pg_replication_slots")
	}
	if got := slots(one); got != "forestall_pg__2" {
		t.Errorf("slots %q", got)
	}
	source := b.Observe(t, one).Address

	// A base backup that breaks after 4 MiB.
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	relay := &cut{Listener: l, to: source, left: 4 << 20}
	go relay.serve()
	three := b.Ref("pg-3", 1)
	three.Source = l.Addr().String()
	if _, err := b.Try(t, (*Driver).Provision, three); err == nil || !strings.Contains(err.Error(), "pg_basebackup") {
		t.Fatalf("got %v", err)
	}
	if placeOf(three).exists() {
		t.Error("half a copy counts as data")
	}
	if got := slots(one); got != "forestall_pg__2" {
		t.Errorf("slots %q", got)
	}
	// Begun again from a standby, it goes on; and is re-pointed without a restart.
	spec := *three.Spec.Postgres
	spec.CopyRate = 16 << 20
	three.Spec.Postgres = &spec
	three.Source = b.Observe(t, two).Address
	var told []string
	three.Progress = func(percent int, message string) { told = append(told, message) }
	b.Do(t, (*Driver).Provision, three)
	t.Cleanup(func() { b.Do(t, (*Driver).Deprovision, three) })
	if !strings.Contains(strings.Join(told, "\n"), "kB (") {
		t.Errorf("no progress: %q", told)
	}
	server, _ := placeOf(three).server()
	if got := slots(two); got != "forestall_pg__3" {
		t.Errorf("slots %q", got)
	}
	three.Source = source
	b.Do(t, (*Driver).Provision, three)
	if now, ok := placeOf(three).server(); !ok || now != server && now.PID != server.PID {
		t.Errorf("restarted: %v, was %v", now, server)
	}
	if a, z := slots(one), slots(two); a != "forestall_pg__2,forestall_pg__3" || z != "" {
		t.Errorf("slots %q and %q", a, z)
	}

	// Warm: stopped in sync, and a writer when it is asked to be.
	three.Tier = forestall.Warm
	b.Do(t, (*Driver).Provision, three)
	if o := b.Observe(t, three); o.Running != "no" || !o.Ready || !o.Data.Replayed.Known() {
		t.Errorf("%+v %+v", o, o.Data)
	}
	// Gone, it leaves nothing behind.
	b.Do(t, (*Driver).Deprovision, three)
	if got := slots(one); got != "forestall_pg__2" {
		t.Errorf("slots %q", got)
	}
	// A writer is not made a standby by mistake.
	wrong := one
	wrong.Source = b.Observe(t, two).Address
	if _, err := b.Try(t, (*Driver).Provision, wrong); !errors.Is(err, forestall.ErrRefused) {
		t.Errorf("got %v", err)
	}

	// The secret is where it belongs only: no command line, log or setting has it.
	set, err := placeOf(two).members()
	if err != nil {
		t.Fatal(err)
	}
	for _, q := range set {
		for _, file := range []string{"cmdline", "environ"} {
			if text, _ := os.ReadFile("/proc/" + itoa(q.PID) + "/" + file); strings.Contains(string(text), "au lait") {
				t.Errorf("the password is in the %s of %d", file, q.PID)
			}
		}
	}
	for _, ref := range []drivers.Ref{one, two} {
		for _, name := range []string{"log/stderr", "conf/forestall.conf", "conf/pg_hba.conf", "postgres.json", "data/postgresql.conf", "data/postgresql.auto.conf"} {
			if text, err := os.ReadFile(filepath.Join(ref.Dir, name)); err != nil || strings.Contains(string(text), "au lait") {
				t.Errorf("%s: %v, or the password is in it", name, err)
			}
		}
	}
}

func TestADrainNamesWhatIsInTheWay(t *testing.T) {
	b := newBench(t)
	ref, _ := b.Server(t, "pg-1", "", 1)
	b.Do(t, (*Driver).Activate, ref)
	must(t, ref, "CREATE ROLE app LOGIN PASSWORD 'app'; CREATE TABLE t (n int); GRANT ALL ON t TO app")
	policy := func(what string, bound time.Duration) drivers.Ref {
		spec := *ref.Spec.Postgres
		spec.LongTransactions, spec.DrainFor = what, forestall.Duration(bound)
		out := ref
		out.Spec.Postgres = &spec
		return out
	}
	refused := func(ref drivers.Ref, word string) {
		t.Helper()
		if _, err := b.Try(t, (*Driver).Drain, ref); !errors.Is(err, forestall.ErrRefused) || !strings.Contains(err.Error(), word) {
			t.Errorf("got %v, want a refusal that names %q", err, word)
		}
	}
	must(t, ref, "BEGIN; INSERT INTO t VALUES (1); PREPARE TRANSACTION 'half'")
	refused(ref, "prepared transaction 'half'")
	must(t, ref, "ROLLBACK PREPARED 'half'")

	c := client(t, ref)
	open := func() {
		t.Helper()
		if _, err := c.Exec(t.Context(), "BEGIN; INSERT INTO t VALUES (2)"); err != nil {
			t.Fatal(err)
		}
	}
	open()
	refused(policy(forestall.PostponeTheMove, time.Minute), "of app, idle in transaction")
	refused(policy(forestall.WaitForTransactions, 20*time.Millisecond), "of app, idle in transaction")
	ended := make(chan error, 1)
	waits := policy(forestall.WaitForTransactions, limit)
	waits.Progress = func(int, string) {
		select {
		case ended <- func() error { _, err := c.Exec(context.Background(), "COMMIT"); return err }():
		default:
		}
	}
	b.Do(t, (*Driver).Drain, waits)
	if err := <-ended; err != nil {
		t.Error(err)
	}
	open()
	if res := b.Do(t, (*Driver).Drain, policy(forestall.TerminateTransactions, 20*time.Millisecond)); !strings.Contains(res.Message, "terminated 1") {
		t.Errorf("%s", res.Message)
	}
	if _, err := c.Exec(t.Context(), "COMMIT"); err == nil {
		t.Error("it was not terminated")
	}
	if n := must(t, ref, "SELECT count(*) FROM t"); n != "1" {
		t.Errorf("%s rows", n)
	}
}

func TestWhatIsInMemoryIsOnDiskBeforeAWriterIsStopped(t *testing.T) {
	b := newBench(t)
	ref, _ := b.Server(t, "pg-1", "", 1)
	b.Do(t, (*Driver).Activate, ref)
	must(t, ref, "CREATE TABLE t AS SELECT generate_series(1, 10000) n")
	before := must(t, ref, "SELECT checkpoint_lsn FROM pg_control_checkpoint()")
	if res := b.Do(t, (*Driver).Prepare, ref); !strings.Contains(res.Message, "checkpoint") {
		t.Errorf("%s", res.Message)
	}
	if after := must(t, ref, "SELECT checkpoint_lsn FROM pg_control_checkpoint()"); after == before {
		t.Errorf("no checkpoint since %s", before)
	}
	ref.Epoch = 0
	if _, err := b.Try(t, (*Driver).Prepare, ref); !errors.Is(err, forestall.ErrStaleEpoch) {
		t.Errorf("got %v", err)
	}
}

func TestEachVetoHasItsOwnWordsAndNoneIsNone(t *testing.T) {
	b := newBench(t)
	ref, _ := b.Server(t, "pg-1", "", 1)
	b.Do(t, (*Driver).Activate, ref)
	must(t, ref, "CREATE ROLE app LOGIN PASSWORD 'app' SUPERUSER; CREATE TABLE t (n int)")
	vetoes := func(ref drivers.Ref) string {
		t.Helper()
		_, err := b.Try(t, (*Driver).Prepare, ref)
		if err == nil {
			return ""
		}
		said, ours := strings.CutPrefix(err.Error(), "prepare pg-1: blocked by: ")
		if !ours || !errors.Is(err, forestall.ErrRefused) {
			t.Fatal(err)
		}
		return strings.TrimSuffix(said, ": "+forestall.ErrRefused.Error())
	}
	if got := vetoes(ref); got != "" {
		t.Errorf("vetoed by %q", got)
	}
	c := client(t, ref)
	if _, err := c.Exec(t.Context(), "SELECT pg_backup_start('by hand', true)"); err != nil {
		t.Fatal(err)
	}
	if got := vetoes(ref); !strings.Contains(got, "pg_backup_start") {
		t.Errorf("got %q", got)
	}
	if _, err := b.Try(t, (*Driver).Drain, ref); !errors.Is(err, forestall.ErrRefused) {
		t.Errorf("got %v", err)
	}
	if _, err := c.Exec(t.Context(), "SELECT FROM pg_backup_stop(false)"); err != nil {
		t.Fatal(err)
	}
	// DDL that runs: here it waits for a lock, which is as long as one likes.
	if _, err := c.Exec(t.Context(), "BEGIN; LOCK TABLE t"); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() {
		_, err := sql(t, ref, "ALTER TABLE t   ADD m int")
		done <- err
	}()
	r, err := book.Read(placeOf(ref).Place)
	if err != nil {
		t.Fatal(err)
	}
	us, err := here(t.Context(), ref, placeOf(ref), r.Port)
	if err != nil {
		t.Fatal(err)
	}
	defer pglogin.Close(us)
	conformance.Until(t, "it runs long", func() bool {
		said, err := texts(t.Context(), us, vetoQuery, "0s")
		return err == nil && len(said) == 1 && strings.Contains(said[0], "long DDL of process") && strings.HasSuffix(said[0], ": ALTER TABLE t ADD m int")
	})
	if got := vetoes(ref); strings.Contains(got, "long DDL") && !strings.Contains(got, "00:0") {
		t.Errorf("a moment is long: %q", got)
	}
	if _, err := c.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil {
		t.Error(err)
	}
	// The user's own check.
	check := filepath.Join(b.Dir, "may-move")
	if err := os.WriteFile(check, []byte("#!/bin/sh\n[ \"$1\" = orders ] || exit 0\necho hello; echo \"month end of $2\" >&2; exit 3\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	with := func(words ...string) drivers.Ref {
		spec := *ref.Spec.Postgres
		spec.Veto = words
		out := ref
		out.Spec.Postgres = &spec
		return out
	}
	if got := vetoes(with(check, "${group}", "${resource}")); !strings.Contains(got, "exit status 3") || !strings.HasSuffix(got, "month end of pg-1") {
		t.Errorf("got %q", got)
	}
	if got := vetoes(with(check, "another")); got != "" {
		t.Errorf("got %q", got)
	}
	if got := vetoes(with(filepath.Join(b.Dir, "missing"))); !strings.Contains(got, "missing") {
		t.Errorf("got %q", got)
	}
	if err := b.Driver.Check(with(check, "${data}").Spec); err == nil || !strings.Contains(err.Error(), "postgres.veto[1]") {
		t.Errorf("got %v", err)
	}
	// One that lets nobody new in can be asked still; one that does not answer cannot
	// say that nothing is in the way.
	q, ok := placeOf(ref).server()
	all, err := placeOf(ref).members()
	if !ok || err != nil {
		t.Fatal("no server", err)
	}
	signal := func(sig syscall.Signal, set ...procset.Proc) {
		for _, p := range set {
			if err := p.Signal(sig); err != nil {
				t.Fatal(err)
			}
		}
	}
	signal(syscall.SIGSTOP, q)
	if got := vetoes(ref); got != "" {
		t.Errorf("got %q", got)
	}
	signal(syscall.SIGSTOP, all...)
	if got := vetoes(ref); !strings.Contains(got, "cannot query the server") {
		t.Errorf("got %q", got)
	}
	signal(syscall.SIGCONT, all...)
	ref.Epoch = 0
	if _, err := b.Try(t, (*Driver).Prepare, ref); !errors.Is(err, forestall.ErrStaleEpoch) {
		t.Errorf("got %v", err)
	}
}

func TestABackupHookStandsInForTheCopy(t *testing.T) {
	b := newBench(t)
	one, _ := b.Server(t, "pg-1", "", 1)
	at := b.Do(t, (*Driver).Activate, one)
	hook := filepath.Join(b.Dir, "hook.sh")
	script := "#!/bin/sh\nexec " + binDir + "/pg_basebackup -D \"$1\" -d \"host=${2%:*} port=${2##*:} user=forestall\" -X none --no-password\n"
	if err := os.WriteFile(hook, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	spec := *b.Spec.Postgres
	spec.BackupHook = []string{hook, "${data}", "${source}"}
	b.Spec.Postgres = &spec
	two, _ := b.Server(t, "pg-2", at.Address, 1)
	if o := b.Observe(t, two); !o.Ready || o.Data.Source != at.Address {
		t.Errorf("%+v %+v", o, o.Data)
	}
	// The group is another's: its data is not touched.
	other := b.Ref("pg-9", 1)
	b.Do(t, (*Driver).Provision, other)
	t.Cleanup(func() { b.Do(t, (*Driver).Deprovision, other) })
	other.Source = at.Address
	if _, err := b.Try(t, (*Driver).Provision, other); !errors.Is(err, forestall.ErrRefused) || !strings.Contains(err.Error(), "system") {
		t.Errorf("got %v", err)
	}
}

func TestACopyIsTakenFromAStandbyWhereThatWorks(t *testing.T) {
	b := newBench(t)
	one, two := b.pair(t)
	writer, standby := b.Observe(t, one).Address, b.Observe(t, two).Address
	for name, c := range map[string]struct{ from, copied string }{
		"pg-3": {standby, standby},
		"pg-4": {"127.0.0.1:1", writer},
	} {
		ref, said := b.Ref(name, 1), ""
		ref.Source, ref.From, ref.Progress = writer, c.from, func(_ int, s string) { said += s + "\n" }
		t.Cleanup(func() { b.Do(t, (*Driver).Deprovision, ref) })
		b.Do(t, (*Driver).Provision, ref)
		if o := b.Observe(t, ref); !o.Ready || o.Data.Source != writer || !strings.Contains(said, "base backup of "+c.copied) {
			t.Errorf("from %s: %+v %+v; it said %q", c.from, o, o.Data, said)
		}
	}
}
