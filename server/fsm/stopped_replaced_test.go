package fsm

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestReplacedInstanceKeepsRunningIfOthersMayReplicateThroughIt(t *testing.T) {
	for name, c := range map[string]struct {
		argument string
		other    forestall.Resource
		stopped  bool
	}{
		"independent instances": {"--verbose", forestall.Resource{Role: forestall.RoleServing}, true},
		"a second instance":     {"${source}", forestall.Resource{Role: forestall.RoleServing}, false},
		"a standby":             {"${source}", forestall.Resource{Role: forestall.RoleStandby}, false},
		"only a stopped one":    {"${source}", forestall.Resource{Phase: forestall.Quarantine, Stopped: true}, true},
	} {
		s, _, _ := New().Apply(1, Entry{At: time.Unix(1e9, 0), Requests: []Request{{Actor: "ann", Commands: []Command{InitCluster{ID: "test", LeaseTTL: 4 * time.Second, Rules: Newest}}}}})
		change := &tx{State: s}
		c.other.ID, c.other.Group = "shop-2", "shop"
		change.putResource(c.other)
		r := forestall.Resource{ID: "shop-1", Group: "shop", Phase: forestall.Quarantine}
		spec := forestall.GroupSpec{ID: "shop", Process: &forestall.ProcessSpec{Command: []string{"shop", "${address}", c.argument}}}
		change.stopIfReplaced(&r, &pendingTransition{group: forestall.Group{Spec: spec}, operation: forestall.Operation{Progress: &forestall.RolloutProgress{}}})
		if r.Stopped != c.stopped {
			t.Errorf("%s: stopped is %t", name, r.Stopped)
		}
	}
}
