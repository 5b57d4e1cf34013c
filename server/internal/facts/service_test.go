package facts

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestSlowRequestIsAnOutageOnlyIfItLastsOrClientsGiveUp(t *testing.T) {
	for name, c := range map[string]struct {
		lasted time.Duration
		loss   Service
		serves bool
	}{
		"clients wait":      {6 * time.Second, Service{Cause: ByRequest}, true},
		"clients give up":   {6 * time.Second, Service{Cause: ByRequest, GivenUp: true}, false},
		"clients wait long": {11 * time.Second, Service{Cause: ByRequest}, false},
		"a slow start":      {6 * time.Second, Service{Cause: ByInstance}, false},
	} {
		c.loss.Down, c.loss.Since = true, time.Unix(1e9, 0)
		now := c.loss.Since.Add(c.lasted)
		seen := &Observation{At: now, Running: "yes", FailingFrom: []forestall.NodeID{"n1"}, SilentSince: c.loss.Since, Service: c.loss}
		seen.Busy, seen.BusyFor = true, forestall.Duration(30*time.Second)
		if serves, why := Serves(&forestall.Resource{Role: forestall.RoleServing}, seen, now); serves != c.serves {
			t.Errorf("%s: serves: %t (%v)", name, serves, why)
		}
	}
}
