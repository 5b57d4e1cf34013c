package peers

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestGrantsAreKnownOnceALeaderHasStoredTheirGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Granted
		expect := func(when string, want time.Duration) {
			t.Helper()
			time.Sleep(time.Minute)
			if _, got := g.Positions("db", 1); got.D() != want {
				t.Errorf("%s: got %v, want %v", when, got, want)
			}
		}
		expect("after the start", 0)
		g.NoteLeaderContact()
		expect("after a brief contact", 0)
		g.NoteLeaderContact()
		expect("after another", time.Minute)
		g.note("db", 1, forestall.Position{})
		g.note("db", 1, forestall.Position{Timeline: 1, Offset: 7})
		expect("after grants", 2*time.Minute)
		g.note("db", 1, Config{}.primaryPosition("db"))
		expect("after a grant to a lease holder", 0)
	})
}
