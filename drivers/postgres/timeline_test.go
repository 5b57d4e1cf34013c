package postgres

import (
	"testing"

	"github.com/forestall/forestall"
)

func TestRejoinCopiesWhenTimelineNumberWasUsedTwice(t *testing.T) {
	l := local{at: forestall.Position{Timeline: 2, Offset: 150}, history: []fork{{1, 100}}, rewinds: true}
	for name, c := range map[string]struct {
		promoted bool
		source   origin
		want     means
	}{
		"standby":                      {false, origin{timeline: 2, history: []fork{{1, 100}}}, follow},
		"former primary":               {true, origin{timeline: 3, history: []fork{{1, 100}, {2, 200}}}, follow},
		"both promoted":                {true, origin{timeline: 2, history: []fork{{1, 100}}}, afresh},
		"standby of the other primary": {false, origin{timeline: 3, history: []fork{{1, 120}, {2, 200}}}, afresh},
	} {
		l.promoted = c.promoted
		if got, why := cheapest(l, c.source); got != c.want {
			t.Errorf("%s: got %s, want %s: %s", name, got, c.want, why)
		}
	}
}
