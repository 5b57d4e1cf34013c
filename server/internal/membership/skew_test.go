package membership

import (
	"testing"
	"time"

	"github.com/forestall/forestall/server/internal/statetest"
)

func TestCertainClockOffsetExcludesNetworkDelay(t *testing.T) {
	for _, tt := range []struct {
		name                string
		theirs, took        time.Duration // the remote clock's reading and the round-trip time, both relative to the request
		by, within, atLeast time.Duration
	}{
		{"the same", 50 * time.Millisecond, 100 * time.Millisecond, 0, 50 * time.Millisecond, 0},
		{"ahead", 3050 * time.Millisecond, 100 * time.Millisecond, 3 * time.Second, 50 * time.Millisecond, 2950 * time.Millisecond},
		{"behind", -2950 * time.Millisecond, 100 * time.Millisecond, -3 * time.Second, 50 * time.Millisecond, -2950 * time.Millisecond},
		{"a slow response proves no offset", 3 * time.Second, 6 * time.Second, 0, 3 * time.Second, 0},
		{"perhaps ahead", 4 * time.Second, 4 * time.Second, 2 * time.Second, 2 * time.Second, 0},
	} {
		o := estimate(statetest.Noon, statetest.Noon.Add(tt.theirs), statetest.Noon.Add(tt.took))
		if o.offset != tt.by || o.uncertainty != tt.within || o.certain() != tt.atLeast {
			t.Errorf("%s: %s give or take %s, surely %s; want %s, %s, %s", tt.name, o.offset, o.uncertainty, o.certain(), tt.by, tt.within, tt.atLeast)
		}
	}
}
