package guardian

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall"
)

// after is the clock d later on a host that was never paused.
func after(d time.Duration) Clock {
	return Clock{Mono: time.Hour + d, Boot: time.Hour + d, Wall: 2*time.Hour + d}
}

// promised is a node whose word a writer of epoch 7 has for a lease of ttl.
func promised(t *testing.T) Group {
	t.Helper()
	g, err := Group{}.Init(1).Advance(after(0)).GrantToPeer(7, ttl, 99)
	if err != nil {
		t.Fatal(err)
	}
	return g
}

func TestAPromiseBindsForALeaseAndTheDriftWhateverHappensToItsNode(t *testing.T) {
	const binds = ttl + ttl/20
	for name, c := range map[string]struct {
		then func(g Group) Group
		over time.Duration // when it binds no more
	}{
		"nothing":              {func(g Group) Group { return g }, binds},
		"no more are given":    {func(g Group) Group { g, _ = g.StopPeerGrants(7); return g }, binds},
		"a later epoch":        {func(g Group) Group { g, _ = g.Admit(8, ""); return g }, binds},
		"another's given back": {func(g Group) Group { return g.ReleasePeerGrant(98) }, binds},
		"it is given back":     {func(g Group) Group { return g.ReleasePeerGrant(99) }, 0},
		"the guardian restarts after a second": {func(g Group) Group {
			return Group{Epoch: g.Epoch, Promised: g.Promised, Withheld: g.Withheld}.Init(2).Advance(after(time.Second))
		}, time.Second + binds},
		"the guard file is lost after a second": {func(Group) Group {
			g, err := Group{Blind: true}.Init(2).Advance(after(time.Second)).Floor(7).Admit(8, "")
			if err != nil {
				t.Fatal(err)
			}
			return g
		}, time.Second + binds},
		"the wall clock is set an hour forward": {func(g Group) Group {
			g = g.Advance(Clock{Mono: time.Hour, Boot: time.Hour, Wall: 3 * time.Hour})
			g.last.Wall -= time.Hour // so that the rest of this test can use one clock
			return g
		}, binds},
	} {
		t.Run(name, func(t *testing.T) {
			g := c.then(promised(t))
			for at, want := range map[time.Duration]bool{c.over - time.Millisecond: false, c.over: true} {
				now := g.Advance(after(at))
				if _, err := now.Grant(now.Ticket(), "db-2", 8, ttl); (err == nil) != want && at >= 0 {
					t.Errorf("%s after the promise another is granted the lease: %t (%v)", at, err == nil, err)
				}
			}
		})
	}
}

func TestNobodyIsPromisedAnythingThatCouldMakeASecondWriter(t *testing.T) {
	for name, g := range map[string]Group{
		"a server was told that there are no more": {Withheld: 7},
		"a later epoch was seen":                   {Epoch: 8},
		"the writer of a later epoch was promised": {Promised: PeerGrant{Epoch: 8, For: ttl, Round: 1}},
		"the writer is here":                       {Epoch: 7, Holder: "db-2"},
		"it is being stopped here":                 {Epoch: 6, Stopping: "db-2"},
		"what was withheld may be forgotten":       {Blind: true},
	} {
		if _, err := g.GrantToPeer(7, ttl, 1); !errors.Is(err, forestall.ErrRefused) && !errors.Is(err, forestall.ErrStaleEpoch) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := (Group{Blind: true}).StopPeerGrants(7); !errors.Is(err, forestall.ErrRefused) {
		t.Errorf("what was promised may be forgotten, and no more is: %v", err)
	}
}

func TestAPromiseIsOnDiskBeforeItIsGiven(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		g, end := begin(t, dir, &stops{})
		if err := g.Promise(t.Context(), "shop", 7, ttl, 1); err != nil {
			t.Fatal(err)
		}
		time.Sleep(ttl / 2)
		if left, err := g.Withhold(t.Context(), "shop", 7); err != nil || left != ttl/2+ttl/20 {
			t.Errorf("binds for another %s: %v", left, err)
		}
		end()
		g, end = begin(t, dir, &stops{})
		defer end()
		if left, err := g.Withhold(t.Context(), "shop", 6); err != nil || left != ttl+ttl/20 {
			t.Errorf("after a restart it binds for another %s: %v", left, err)
		}
		if err := g.Promise(t.Context(), "shop", 7, ttl, 2); !errors.Is(err, forestall.ErrRefused) {
			t.Errorf("withheld before the restart, and promised after it: %v", err)
		}
	})
}
