package reconcile

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/operation"
)

func TestGroupIsUnusedOnlyIfItsRoutersReportThat(t *testing.T) {
	now := time.Unix(1e9, 0)
	for name, c := range map[string]struct {
		leads, idle     time.Duration
		reports, unused bool
	}{
		"the clients have left":     {time.Hour, time.Minute, true, true},
		"a recent request":          {time.Hour, time.Second, true, false},
		"a new leader":              {time.Second, time.Hour, true, false},
		"a router is not reporting": {time.Hour, time.Minute, false, false},
	} {
		v := operation.View{
			Since: now.Add(-c.leads), Connected: map[forestall.NodeID]bool{"busy": c.reports},
			Routers: map[forestall.NodeID]forestall.RouterStatus{"busy": {Asked: 7}, "lost-without-clients": {}},
		}
		if got := unused(v, now.Add(-c.idle), now); got != c.unused {
			t.Errorf("%s: unused is %t", name, got)
		}
	}
}
