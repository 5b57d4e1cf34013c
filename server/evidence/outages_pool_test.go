package evidence

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/traffic"
)

func TestSessionsThatWaitForAFaultyInstanceAreAnOutage(t *testing.T) {
	for name, c := range map[string]struct {
		fault        func(*resource)
		waited, want time.Duration
	}{
		"a blocking call":                {func(*resource) {}, 9 * time.Second, 0},
		"probes fail":                    {func(r *resource) { r.service.Lose(1, 8*time.Second, noon) }, 9 * time.Second, 9 * time.Second},
		"a blocking call meets a fault":  {func(r *resource) { r.service.Lose(1, 2*time.Second, noon) }, time.Hour, 2*time.Second + reportTimeout},
		"the database counts lock waits": {func(r *resource) { r.stamped.seen.LostStatements = "sessions wait" }, 17 * time.Second, 17 * time.Second},
	} {
		s, r := newStore(t), &resource{}
		r.service.Tolerance = 10 * time.Second
		c.fault(r)
		s.resources["db-1"], s.nodes["app"] = r, &node{reported: noon}
		s.routers["db"] = map[forestall.NodeID]forestall.RouterStatus{
			"app": {Endpoints: []forestall.EndpointStatus{{Resource: "db-1", LongestWait: forestall.Duration(c.waited)}}},
		}
		if got := s.count("db", traffic.Group{}, noon).Waiting; got != c.want {
			t.Errorf("%s: the clients have waited for %s, want %s", name, got, c.want)
		}
	}
}

func TestLoginsProveNothingWhileTheStatusSaysThatCommitsWait(t *testing.T) {
	for awaited := range 2 {
		s, r := newStore(t), &resource{}
		r.stamped.seen.AwaitedStandbys = awaited
		s.resources["db-2"], s.groups["db"] = r, &group{primary: "db-2"}
		if got := s.count("db", traffic.Group{}, noon).Unproven; got != (awaited > 0) {
			t.Errorf("%d standbys are awaited; unproven: %t", awaited, got)
		}
	}
}
