package reconcile

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
)

// An overloaded leader accepts agents slowly, just when their primaries depend on peer grants.
func TestSlowReconnectDoesNotSuspendFailsafe(t *testing.T) {
	r := &rack{t: t, s: fsm.New(), now: noon}
	r.elect()
	r.seen.Alive("gossips", true, noon)
	r.seen.Alive("dead", false, noon)
	r.seen.Connected("late", true, noon.Add(time.Minute))
	for _, tt := range []struct {
		node  forestall.NodeID
		after time.Duration
		down  bool
	}{
		{"dead", 2 * evidence.TTL, true},
		{"gossips", time.Hour, false},
		{"unseen", 2 * evidence.TTL, false},
		{"unseen", time.Minute, true},
		{"late", time.Minute + 2*evidence.TTL, false},
		{"late", 2 * time.Minute, true},
	} {
		if r.loop.clock = noon.Add(tt.after); r.loop.down(tt.node) != tt.down {
			t.Errorf("%s after %s: down is %t", tt.node, tt.after, !tt.down)
		}
	}
}
