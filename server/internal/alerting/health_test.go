package alerting

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/internal/served"
	"github.com/forestall/forestall/server/internal/statetest"
	"github.com/forestall/forestall/server/internal/verdict"
	"github.com/forestall/forestall/server/scheduler"
)

func TestHealthAlertsMatchWhatClientsGet(t *testing.T) {
	both := []forestall.NodeID{"n1", "n2"}
	for name, c := range map[string]struct {
		seen    scheduler.Observation
		want    string
		network bool
	}{
		"overloaded":         {seen: scheduler.Observation{FailingFrom: both, Unreachable: true, Serving: true}, want: "InstanceUnhealthy"},
		"still commits":      {seen: scheduler.Observation{FailingFrom: both, Unreachable: true, Commits: true}, want: "InstanceUnhealthy"},
		"busy":               {seen: scheduler.Observation{FailingFrom: both, Busy: true, SilentSince: statetest.Noon}, want: "InstanceUnhealthy"},
		"hung":               {seen: scheduler.Observation{FailingFrom: both, Unreachable: true}, want: "GroupDown"},
		"cut off":            {seen: scheduler.Observation{PassingFrom: both[:1], FailingFrom: both[1:], Unreachable: true}, want: "GroupDown", network: true},
		"full disk":          {seen: scheduler.Observation{PassingFrom: both, Fault: forestall.FaultNoSpace}, want: "GroupDown"},
		"clients get errors": {seen: scheduler.Observation{PassingFrom: both, Service: facts.Service{Down: true, Lost: 90}}, want: "GroupDown"},
		"a bad client":       {seen: scheduler.Observation{PassingFrom: both, Rejecting: true}, want: "InstanceUnhealthy"},
		"broken probe":       {seen: scheduler.Observation{Inconclusive: "wrong password"}, want: "ProbeInconclusive"},
	} {
		c.seen.Running, c.seen.At = "yes", statetest.Noon
		view := scheduler.View{Since: statetest.Noon, Seen: map[forestall.ResourceID]scheduler.Observation{"shop-1": c.seen}}
		got := ruleInput{state: statetest.Build(t, statetest.Serving()...), view: view, now: statetest.Noon}.judged().alerts()
		if len(got) != 1 || got[0].Name != c.want || strings.Contains(got[0].Summary, "network") != c.network {
			t.Errorf("%s: got %+v, want %s", name, got, c.want)
		}
	}
}

func TestGroupFoundByRecoveryIsNotReportedAsDown(t *testing.T) {
	in := ruleInput{state: statetest.Build(t), now: statetest.Noon}
	g := forestall.Group{Spec: forestall.GroupSpec{ID: "shop"}}
	if got := in.judged(g).healthAlerts(g); len(got) != 1 || got[0].Name != GroupDown {
		t.Fatalf("a group without instances has the alerts %+v", got)
	}
	g.Recovery = &forestall.Recovery{}
	if got := in.judged(g).healthAlerts(g); got != nil {
		t.Errorf("a group whose instances are not known yet has the alerts %+v", got)
	}
}

// judged adds the verdicts of a reconcile pass, on the stored groups and on more.
func (in ruleInput) judged(more ...forestall.Group) ruleInput {
	in.view.Verdicts = map[forestall.GroupID]verdict.Verdict{}
	for _, g := range append(slices.Collect(in.state.Groups()), more...) {
		in.view.Verdicts[g.Spec.ID] = verdict.Judge(statetest.VerdictInput(in.state, in.view.Seen, in.now), g, &verdict.Verdict{})
	}
	return in
}

func TestTroubleThatOnlyRoutersNoticeRaisesAnAlert(t *testing.T) {
	now := statetest.Noon.Add(time.Hour)
	failing := func(before, last int) served.Present { // percent of a minute's requests, and of those of its last 6 s
		var counted served.Outages
		for ago := 60; ago >= 0; ago-- {
			failed := map[bool]int{false: before, true: last}[ago < 6]
			counted.Add(served.Count{Done: 100 - failed, Failed: failed}, now.Add(-time.Duration(ago)*time.Second))
		}
		return counted.Present()
	}
	for name, c := range map[string]struct {
		routers verdict.Routers
		want    string
	}{
		"bypassed":  {verdict.Routers{Avoiding: []verdict.Avoidance{{Resource: "shop-1", Node: "n1"}}}, instanceUnhealthy},
		"some fail": {verdict.Routers{Counted: failing(10, 10)}, instanceUnhealthy},
		"a spike":   {verdict.Routers{Counted: failing(15, 70)}, instanceUnhealthy},
		"most fail": {verdict.Routers{Counted: failing(90, 90)}, GroupDown},
	} {
		in := ruleInput{state: statetest.Build(t, statetest.Serving()...), now: now}
		in.view.Seen = map[forestall.ResourceID]scheduler.Observation{"shop-1": {At: now, Running: "yes", PassingFrom: []forestall.NodeID{"n1"}}}
		known := statetest.VerdictInput(in.state, in.view.Seen, now)
		known.Routers = func(forestall.GroupID) verdict.Routers { return c.routers }
		g, _ := in.state.Group("shop")
		in.view.Verdicts = map[forestall.GroupID]verdict.Verdict{"shop": verdict.Judge(known, g, &verdict.Verdict{})}
		if got := in.healthAlerts(g); len(got) != 1 || got[0].Name != c.want {
			t.Errorf("%s: got %+v, want %s", name, got, c.want)
		}
	}
}

func TestStandbyThatReceivesNothingIsNotReady(t *testing.T) {
	for _, stalled := range []bool{false, true} {
		in := ruleInput{state: statetest.Build(t, statetest.Serving()...), now: statetest.Noon.Add(time.Hour)}
		in.view.Seen = map[forestall.ResourceID]scheduler.Observation{"shop-2": {At: in.now, Running: "yes", Ready: true, Stalled: stalled}}
		if got := in.isReadyStandby(forestall.Resource{ID: "shop-2", Role: forestall.RoleStandby, Health: forestall.Healthy}); got == stalled {
			t.Errorf("stalled: %t; ready: %t", stalled, got)
		}
	}
}

func TestGroupDownHasNoFurtherDelayAfterARepairThatServedNobody(t *testing.T) {
	now := statetest.Noon.Add(time.Hour)
	in := ruleInput{state: statetest.Build(t, statetest.Serving()...), now: now}
	g, _ := in.state.Group("shop")
	for unserved, overdue := range map[time.Duration]bool{g.Spec.Tolerance(): false, 2 * g.Spec.Tolerance(): true} {
		faults := []problem.Problem{{Kind: problem.LosesWork, Subject: "shop-1"}}
		in.view.Verdicts = map[forestall.GroupID]verdict.Verdict{"shop": {Faults: faults, Unserved: unserved}}
		if got := in.healthAlerts(g); len(got) != 1 || got[0].Name != GroupDown || got[0].Since.IsZero() == overdue {
			t.Errorf("unserved for %s: %+v", unserved, got)
		}
	}
}

func TestGroupDownOutwaitsTheSignsOfAShortStall(t *testing.T) {
	for tolerance, want := range map[time.Duration]bool{3 * time.Second: true, 10 * time.Second: false, time.Minute: false} {
		g := forestall.Group{Spec: forestall.GroupSpec{ID: "shop"}}
		g.Spec.Policy.OnFailure.Grace = forestall.Duration(tolerance)
		down := []forestall.Alert{{Name: GroupDown, Group: "shop"}}
		wait := func(forestall.Alert) time.Duration { return downDelay(g.Spec) }
		_, since := sustained(down, nil, statetest.Noon, wait)
		if firing, _ := sustained(down, since, statetest.Noon.Add(3500*time.Millisecond), wait); len(firing) > 0 != want {
			t.Errorf("tolerance %s: after 3.5 s, the alerts are %v", tolerance, firing)
		}
		if firing, _ := sustained(down, since, statetest.Noon.Add(4*time.Second), wait); len(firing) == 0 {
			t.Errorf("tolerance %s: no alert after 4 s", tolerance)
		}
	}
}
