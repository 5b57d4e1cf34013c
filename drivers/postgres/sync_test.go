package postgres

import (
	"context"
	"errors"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/conformance"
	"github.com/forestall/forestall/internal/testkit/bitrot"
)

func TestWhatAWriterWaitsForIsReadAsItWasWritten(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		members := rapid.SliceOfNDistinct(rapid.StringMatching(`[a-z][a-z0-9.-]{0,8}`), 0, 5, func(s string) string { return s }).Draw(t, "members")
		want := forestall.SyncSet{K: min(len(members), rapid.IntRange(0, 5).Draw(t, "k"))}
		if want.K > 0 {
			for _, m := range members {
				want.Members = append(want.Members, forestall.ResourceID(m))
			}
		}
		if got, ok := parseAnyOf(anyOf(want)); !ok || !cmp.Equal(got, want) {
			t.Fatalf("%+v became %+v, %t", want, got, ok)
		}
		if _, ok := parseAnyOf(firstOf(want)); ok {
			t.Fatal("a list on the way is taken for the one that was asked for")
		}
	})
	for _, names := range []string{"*", "a, b", `FIRST 1 ("a")`, `ANY 0 ("a")`, `ANY 1 ()`, `ANY 1 ("a`, `ANY 1 (a)`, `ANY x ("a")`, `ANY 01 ("a")`} {
		if got, ok := parseAnyOf(names); ok {
			t.Errorf("%s is read as %+v", names, got)
		}
		if s, said := waiting(names, "on", nil); s != nil || len(said) != 1 || !strings.Contains(said[0], names) {
			t.Errorf("%s: %v %q", names, s, said)
		}
	}
	if s, said := waiting(`ANY 1 ("a")`, "local", []string{"x"}); s == nil || len(said) != 2 || !strings.Contains(said[0], "local") {
		t.Errorf("%v %q", s, said)
	}
	for _, bad := range []forestall.SyncSet{
		{K: 2, Members: []forestall.ResourceID{"a"}},
		{K: -1},
		{K: 0, Members: []forestall.ResourceID{"a"}},
		{K: 1, Members: []forestall.ResourceID{"me", "a"}},
		{K: 1, Members: []forestall.ResourceID{`a"`}},
		{K: 2, Members: []forestall.ResourceID{"a", "a"}},
	} {
		if got, err := synchrony(drivers.Ref{Resource: "me"}, bad); !errors.Is(err, forestall.ErrInvalid) {
			t.Errorf("%+v is taken as %+v (%v)", bad, got, err)
		}
	}
}

func FuzzSynchronousNames(f *testing.F) {
	f.Add(`ANY 2 ("a", "b")`)
	f.Add(`ANY 1 ("", "b")`)
	f.Fuzz(func(t *testing.T, names string) {
		if s, ok := parseAnyOf(names); ok && anyOf(s) != names {
			t.Errorf("%q became %+v", names, s)
		}
	})
}

// notes keeps what a verb says on its way.
type notes struct {
	sync.Mutex
	last string
}

func (n *notes) on(ref *drivers.Ref) {
	ref.Progress = func(_ int, message string) {
		n.Lock()
		defer n.Unlock()
		n.last = message
	}
}

func (n *notes) said(part string) bool {
	n.Lock()
	defer n.Unlock()
	return strings.Contains(n.last, part)
}

func TestAWriterWaitsForItsStandbysOnceItIsSaidTo(t *testing.T) {
	b := newBench(t)
	one, two := b.pair(t)
	three, _ := b.Server(t, "pg-3", b.Observe(t, one).Address, 1)
	must(t, one, "CREATE TABLE t (n int)")
	anyone := func(k int, refs ...drivers.Ref) (s forestall.SyncSet) {
		s.K = k
		for _, r := range refs {
			s.Members = append(s.Members, r.Resource)
		}
		return s
	}
	begin := func(ref drivers.Ref, want forestall.SyncSet) chan error {
		done := make(chan error, 1)
		go func() {
			_, err := b.Driver.Synchronize(t.Context(), ref, want)
			done <- err
		}()
		return done
	}
	set := func(want forestall.SyncSet) {
		t.Helper()
		if err := <-begin(one, want); err != nil {
			t.Fatal(err)
		}
		d := b.Observe(t, one).Data
		if diff := cmp.Diff(&want, d.Waits); diff != "" {
			t.Error(diff)
		}
		if !slices.Equal(d.Synchronous, want.Members) {
			t.Errorf("%q count, of %q", d.Synchronous, want.Members)
		}
	}
	signal := func(pid string, sig unix.Signal) {
		t.Helper()
		n, err := strconv.Atoi(pid)
		if err == nil {
			err = unix.Kill(n, sig)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	// insert begins a commit, and tells its end; waits: it is seen to wait for a standby.
	inserted := 0
	insert := func() chan error {
		inserted++
		done := make(chan error, 1)
		go func(n int) {
			_, err := sql(t, one, "INSERT INTO t VALUES ("+itoa(n)+")")
			done <- err
		}(inserted)
		return done
	}
	waits := func() bool {
		return must(t, one, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'") == "1"
	}

	set(anyone(1, two))
	set(anyone(1, two)) // again is no other
	set(anyone(1, two, three))
	// For as long as a sender may still let commits go by an older list, it is not done.
	sender := must(t, one, "SELECT pid FROM pg_stat_replication WHERE application_name = 'pg-3'")
	signal(sender, unix.SIGSTOP)
	var said notes
	slow := one
	said.on(&slow)
	done := begin(slow, anyone(2, two, three))
	conformance.Until(t, "it waits for the sender of pg-3", func() bool { return said.said(`pending WAL sender: "pg-3"`) })
	select {
	case err := <-done:
		t.Fatalf("said to wait for both while a sender cannot know: %v", err)
	default:
	}
	signal(sender, unix.SIGCONT)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	set(anyone(2, two, three))
	// Two of two: one that is away stops all commits, until fewer are waited for.
	crash(t, three)
	first := insert()
	conformance.Until(t, "the commit waits", waits)
	if _, err := b.Driver.Synchronize(t.Context(), one, anyone(1, two)); err != nil {
		t.Fatal(err)
	}
	if err := <-first; err != nil {
		t.Error(err)
	}
	// Nobody: with its last standby away it goes on.
	crash(t, two)
	second := insert()
	conformance.Until(t, "the commit waits", waits)
	set(forestall.SyncSet{})
	if err := <-second; err != nil {
		t.Error(err)
	}
	// Before the checkpointer has read it, no commit waits, whatever the setting
	// says; so it is not done before.
	checkpointer := must(t, one, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
	signal(checkpointer, unix.SIGSTOP)
	done = begin(one, anyone(1, two))
	conformance.Until(t, "it asks for a checkpoint", func() bool {
		return must(t, one, "SELECT count(*) FROM pg_stat_activity WHERE query = 'CHECKPOINT' AND state = 'active'") == "1"
	})
	if err := <-insert(); err != nil {
		t.Error(err)
	}
	select {
	case err := <-done:
		t.Fatalf("said to wait while commits do not: %v", err)
	default:
	}
	signal(checkpointer, unix.SIGCONT)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	third := insert()
	conformance.Until(t, "the commit waits", waits)
	b.Do(t, (*Driver).Restart, two) // which lets it go
	if err := <-third; err != nil {
		t.Error(err)
	}
	// What commits without waiting is named, and an older epoch changes nothing.
	must(t, one, "CREATE ROLE app; ALTER ROLE app SET synchronous_commit = local; ALTER DATABASE postgres SET synchronous_commit = on")
	conformance.Until(t, "pg-2 counts", func() bool { return len(b.Observe(t, one).Data.Synchronous) == 1 })
	if got := b.Observe(t, one).Data.Unsynchronous; len(got) != 1 || !strings.Contains(got[0], "role app") {
		t.Errorf("%q", got)
	}
	newer := one
	newer.Epoch = 2
	if err := <-begin(newer, anyone(1, two)); err != nil {
		t.Fatal(err)
	}
	if err := <-begin(one, forestall.SyncSet{}); !errors.Is(err, forestall.ErrStaleEpoch) {
		t.Errorf("got %v", err)
	}
	if d := b.Observe(t, one).Data; d.Waits == nil || d.Waits.K != 1 {
		t.Errorf("%+v", d.Waits)
	}
	// A standby keeps it for the time when it writes.
	two.Epoch = 2
	if err := <-begin(two, anyone(1, one)); err != nil {
		t.Fatal(err)
	}
	one.Epoch = 2
	final := b.Do(t, (*Driver).Fence, one)
	two.MinPosition = final.Position
	at := b.Do(t, (*Driver).Activate, two)
	if d := b.Observe(t, two).Data; d.Waits == nil || d.Waits.String() != "any 1 of pg-1" || len(d.Synchronous) != 0 {
		t.Errorf("%+v", d)
	}
	one.Source = at.Address
	b.Do(t, (*Driver).Provision, one)
	conformance.Until(t, "pg-1 counts", func() bool { return len(b.Observe(t, two).Data.Synchronous) == 1 })
	if n := must(t, two, "SELECT count(*) FROM t"); n != itoa(inserted) {
		t.Errorf("%s rows of %d", n, inserted)
	}
}

func TestAFlippedBitInTheConfigurationIsMendedBeforeAServerStarts(t *testing.T) {
	b := newBench(t)
	ref := b.Ref("pg-1", 1)
	ref.Source = "10.0.0.1:5432"
	p := placeOf(ref)
	write := func() error {
		a, err := b.Driver.layOut(t.Context(), ref, p)
		if err != nil {
			return err
		}
		return b.Driver.configure(ref, p, record{Source: ref.Source}, a, mode{})
	}
	if err := errors.Join(os.Mkdir(ref.Dir, 0o711), write()); err != nil {
		t.Fatal(err)
	}
	bitrot.Mend(t, ref.Dir, write)
}

// After a switchover, a third copy can reconnect to the former primary while that rejoins.
func TestSynchronizeOnStandbyIgnoresCascadingSenders(t *testing.T) {
	b := newBench(t)
	one, two := b.pair(t)
	three, _ := b.Server(t, "pg-3", b.Observe(t, two).Address, 1)
	conformance.Until(t, "pg-3 replicates from pg-2", func() bool {
		return must(t, two, "SELECT count(flush_lsn) FROM pg_stat_replication") == "1"
	})
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
	defer cancel()
	want := forestall.SyncSet{K: 2, Members: []forestall.ResourceID{one.Resource, three.Resource}}
	if _, err := b.Driver.Synchronize(ctx, two, want); err != nil {
		t.Fatal(err)
	}

	// The set applies to the same sender after a promotion.
	two.MinPosition, two.Epoch = b.Do(t, (*Driver).Fence, one).Position, 2
	b.Do(t, (*Driver).Activate, two)
	conformance.Until(t, "pg-3 is a synchronous standby", func() bool {
		return slices.Contains(b.Observe(t, two).Data.Synchronous, three.Resource)
	})
	if got := b.Observe(t, two).Data.Waits; got == nil || !got.Equal(want) {
		t.Errorf("commits wait for %v, want %v", got, want)
	}
}
