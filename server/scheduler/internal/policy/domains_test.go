package policy

import (
	"fmt"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func TestStandbySharesFailureDomainOnlyWhileCommitsAreBlocked(t *testing.T) {
	type change = func(*situation.Snapshot)
	strict := func(in *situation.Snapshot) { in.Spec.Postgres.SyncPolicy = "" }
	westLost := func(in *situation.Snapshot) { in.Members, in.Places[1].Nodes[0].Connected = in.Members[:1], false }
	newGroup := func(in *situation.Snapshot) { in.Status.Held = forestall.SyncSet{} }
	failedAttempts := func(n int, ago time.Duration) change {
		return func(in *situation.Snapshot) {
			in.Attempts = []situation.Attempt{{Kind: forestall.PreProvision, Failures: n, EndedAt: fixture.Noon.Add(-ago)}}
		}
	}
	besidePrimary := func(in *situation.Snapshot) { in.Members[1].Environment, in.Members[1].Node = "east", "east-2" }
	second := func(in *situation.Snapshot) {
		in.Members = append(in.Members, fixture.StandbyMember("shop-3", "west"))
		for i := range in.Members[1:] {
			in.Members[i+1].PhaseSince, in.Members[i+1].ReadyAt = fixture.Noon.Add(-2*time.Hour), fixture.Noon.Add(time.Duration(i-2)*time.Hour)
		}
	}
	for name, c := range map[string]struct {
		changes []change
		want    string // operation and node
	}{
		"commits are blocked":           {[]change{strict, westLost}, "pre-provision east-2"},
		"commits continue":              {[]change{westLost}, " "},
		"new group":                     {[]change{strict, westLost, newGroup}, " "},
		"after three failed rejoins":    {[]change{strict, westLost, failedAttempts(3, 5*time.Second)}, "pre-provision east-2"},
		"after failed copies too":       {[]change{strict, westLost, failedAttempts(5, 19*time.Second)}, " "},
		"the other environment is back": {[]change{strict, besidePrimary}, "pre-provision west-1"},
		"the local standby is released": {[]change{strict, besidePrimary, second}, "deprovision east-2"},
	} {
		in := fixture.SyncPair()
		in.Places[0].Nodes = append(in.Places[0].Nodes, situation.NodeInfo{ID: "east-2", Slots: 4, Alive: true, Connected: true})
		for _, change := range c.changes {
			change(&in)
		}
		d := Decide(in)
		if d.Operation == "" {
			d.Node = ""
		}
		if got := fmt.Sprintf("%s %s", d.Operation, d.Node); got != c.want {
			t.Errorf("%s: got %q, want %q: %s", name, got, c.want, d.Reason)
		}
	}
}

func TestFailoverAvoidsAStandbyThatDidNotStart(t *testing.T) {
	for want, others := range map[string][]situation.Member{"failover shop-3": {fixture.StandbyMember("shop-3", "west")}, "pre-provision shop-9": nil} {
		in := fixture.Base()
		fixture.Killed(&in)
		in.Status.FreshStart, in.Places[0].Nodes[0].Connected = true, false
		in.Members[0].HealthSince, in.Members[1].PhaseSince = fixture.Noon.Add(-20*time.Second), fixture.Noon.Add(-6*time.Second)
		in.Members = append(in.Members, others...)
		in.Attempts = []situation.Attempt{{Kind: forestall.Failover, Failures: 1, EndedAt: fixture.Noon.Add(-6 * time.Second), Destinations: []forestall.ResourceID{"shop-2"}}}
		if d := Decide(in); fmt.Sprintf("%s %s", d.Operation, d.Destination) != want {
			t.Errorf("want %s: %s", want, d.Reason)
		}
	}
}

func TestCrashedInstanceIsRestartedDespiteLostInstance(t *testing.T) {
	in := fixture.Base()
	fixture.Killed(&in)
	crashed := in.Members[0]
	crashed.ID, crashed.Node, crashed.Environment = "shop-2", "west-1", "west"
	in.Members[0].Seen, in.Places[0].Nodes[0].Connected = &situation.Observation{Running: "unknown", Silent: true, At: fixture.Noon, FailingFrom: []forestall.NodeID{"west-1"}}, false
	in.Members[1], in.Spec.Instances = crashed, 2
	if d := Decide(in); d.Operation != forestall.Restart || d.Source != "shop-2" {
		t.Error(d.Reason)
	}
}

func TestBlockedCommitsDoNotWaitForAStandbyThatCannotStart(t *testing.T) {
	in := fixture.SyncPair()
	in.Spec.Postgres.SyncPolicy = ""
	in.Places[1].Nodes = append(in.Places[1].Nodes, situation.NodeInfo{ID: "west-2", Slots: 4, Alive: true, Connected: true})
	m := &in.Members[1]
	m.Phase, m.PhaseSince, m.Health, m.Seen = forestall.Provisioning, fixture.Noon.Add(-6*time.Second), forestall.HealthFailed, &situation.Observation{Running: "no", At: fixture.Noon}
	m.Repair = forestall.RepairFailure{Cause: forestall.RepairHost, Failures: situation.RejoinTries, At: fixture.Noon}
	if d := Decide(in); d.Operation != forestall.PreProvision || d.Node != "west-2" {
		t.Error(d.Reason)
	}
}
