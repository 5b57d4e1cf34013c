package explain

import (
	"strings"
	"testing"

	"github.com/forestall/forestall/api/forestallpb"
)

func TestHeadlineShowsMostUrgentFact(t *testing.T) {
	g := &forestallpb.Group{
		Spec: &forestallpb.GroupSpec{Id: "db"}, State: "Active", ConfigStatus: "applied", Protection: &forestallpb.Protection{State: "protected"},
		Resources: []*forestallpb.Resource{{Id: "db-1", Role: "writer"}}, Route: &forestallpb.Route{Endpoints: []*forestallpb.Endpoint{{}}},
	}
	d, running := &forestallpb.Decision{Class: "steady", Reason: "score 1"}, &forestallpb.GetOperationResponse{}
	// Each case adds a more urgent problem than the previous cases, so it must take over the
	// headline.
	for _, c := range []struct {
		change func()
		want   string
	}{
		{func() {}, "db is Active and protected; no action is needed"},
		{func() { g.ConfigStatus = "pending_restart" }, "pending a restart / forestall group restart db"},
		{func() {
			g.Protection = &forestallpb.Protection{State: "unprotected", Reason: "no observer", Remedy: "add one"}
		}, "UNPROTECTED: no observer / add one"},
		{func() { g.Resources[0].Config = &forestallpb.ConfigState{Error: "bad work_mem"} }, "db-1 rejected the configuration: bad work_mem"},
		{func() { d.Class, d.Reason = "risk-move", "blocked by cool-down" }, "blocked by cool-down"},
		{func() { g.State = "Degraded" }, "cannot fail over automatically: no observer"},
		{func() { g.State, d.Class, d.Reason = "Failed", "failed-move", "blocked by hold" }, "db is Failed; blocked by hold"},
		{func() {
			running.Operation, running.Waiting = &forestallpb.Operation{Kind: "failover", Step: "fence"}, "lease"
		}, "a failover is at step fence: lease"},
	} {
		c.change()
		s := situation{group: &forestallpb.GetGroupResponse{Group: g}, plan: d, running: running}
		if fact, remedy := s.headline(); !strings.Contains(fact+" / "+remedy, c.want) {
			t.Errorf("%q, %q; want %q", fact, remedy, c.want)
		}
	}
}
