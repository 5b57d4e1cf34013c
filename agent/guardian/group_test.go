package guardian

import (
	"errors"
	"testing"
	"time"

	"github.com/forestall/forestall"
)

// writing is a writer db-1 whose lease of epoch 7 was asked for at after(0).
func writing(t *testing.T) Group {
	t.Helper()
	g := Group{}.Init(1).Advance(after(0))
	g, err := g.Grant(g.Ticket(), "db-1", 7, ttl)
	if err != nil {
		t.Fatal(err)
	}
	return g.Stored(g)
}

// What a host's clocks make of a time in which it did not run.
var pauses = map[string]func(now Clock, d time.Duration) Clock{
	"asleep":              func(c Clock, d time.Duration) Clock { return Clock{c.Mono, c.Boot + d, c.Wall + d} },
	"paused from outside": func(c Clock, d time.Duration) Clock { return Clock{c.Mono, c.Boot, c.Wall + d} },
}

func TestAWriterWhoseHostWasPausedAsksAnewBeforeItWrites(t *testing.T) {
	for name, pause := range pauses {
		t.Run(name, func(t *testing.T) {
			g := writing(t)
			before := g.Ticket()
			now := pause(after(Tick), Gap+time.Millisecond)
			if g.MayWrite(now, "db-1", 7) {
				t.Error("it writes on, and nobody has looked yet")
			}
			g = g.Advance(now)
			if g.MayWrite(now, "db-1", 7) {
				t.Error("it writes on")
			}
			if _, err := g.Grant(before, "db-1", 7, ttl); !errors.Is(err, forestall.ErrRefused) {
				t.Errorf("an answer counts that was asked for before the pause: %v", err)
			}
			g, err := g.Grant(g.Ticket(), "db-1", 7, ttl)
			if err != nil || !g.MayWrite(now, "db-1", 7) {
				t.Errorf("it asked anew, and does not write: %v", err)
			}
		})
	}
}

func TestPausesTooShortToBeSeenAddUp(t *testing.T) {
	for name, pause := range pauses {
		t.Run(name, func(t *testing.T) {
			g, now := writing(t), after(0)
			for passed := time.Duration(0); passed < ttl; passed += 4 * Tick {
				now = pause(now, 3*Tick)
				now.Mono, now.Boot, now.Wall = now.Mono+Tick, now.Boot+Tick, now.Wall+Tick
				g = g.Advance(now)
			}
			if g.Holder != "" || g.Stopping != "db-1" {
				t.Errorf("%s later its lease goes on: %+v", ttl, g)
			}
		})
	}
}

func TestNobodyWritesBeforeTheirEpochIsOnDisk(t *testing.T) {
	start := Group{}.Init(1).Advance(after(0))
	g, err := start.Grant(start.Ticket(), "db-1", 7, ttl)
	if err != nil {
		t.Fatal(err)
	}
	for name, saved := range map[string]Group{"nothing": {}, "an earlier epoch": {Epoch: 6, Holder: "db-1"}, "another holder": {Epoch: 7, Holder: "db-2"}} {
		if g.Stored(saved).MayWrite(after(0), "db-1", 7) {
			t.Errorf("on disk is %s, and it writes", name)
		}
	}
	if !g.Stored(g).MayWrite(after(0), "db-1", 7) {
		t.Error("it is on disk, and it does not write")
	}
}
