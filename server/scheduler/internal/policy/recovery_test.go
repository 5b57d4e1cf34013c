package policy

import (
	"fmt"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func TestRecoveryActionForFailedGroup(t *testing.T) {
	type change = func(*situation.Snapshot)
	crashed := func(restarts int) change {
		return func(in *situation.Snapshot) { fixture.Killed(in); in.Members[0].Restarts = restarts }
	}
	hung := func(age time.Duration) change {
		return func(in *situation.Snapshot) {
			m := &in.Members[0]
			m.Health, m.HealthSince, m.Seen = forestall.HealthFailed, fixture.Noon.Add(-age), &situation.Observation{Running: "yes", At: fixture.Noon, FailingFrom: []forestall.NodeID{"east-1", "west-1"}}
		}
	}
	lost := func(in *situation.Snapshot) {
		hung(0)(in)
		in.Members[0].Seen.Running, in.Members[0].Seen.Silent, in.Places[0].Nodes[0].Late = "unknown", true, true
	}
	alone := func(in *situation.Snapshot) { in.Members = in.Members[:1] }
	noRule := func(in *situation.Snapshot) { alone(in); in.Spec.Standbys = nil }
	host := func(place int, id forestall.NodeID) change {
		return func(in *situation.Snapshot) {
			in.Places[place].Nodes = append(in.Places[place].Nodes, situation.NodeInfo{ID: id, Slots: 4, Alive: true, Connected: true})
		}
	}
	restarted := func(ago time.Duration) change {
		return func(in *situation.Snapshot) { in.Members[0].RestartedAt = fixture.Noon.Add(-ago) }
	}
	westLost := func(in *situation.Snapshot) { in.Places[1].Nodes[0].Connected = false }
	stateful := func(in *situation.Snapshot) { in.Status.FreshStart = false }
	db := func(in *situation.Snapshot) { *in = fixture.SyncPair() }
	for name, c := range map[string]struct {
		changes []change
		want    string // operation and node
	}{
		"cold standby":          {[]change{lost, func(in *situation.Snapshot) { in.Members[1].Tier, in.Members[1].Seen.Running = forestall.Cold, "no" }}, "failover west-1"},
		"overcommitted standby": {[]change{lost, func(in *situation.Snapshot) { in.Places[1].Nodes[0].Used = 9 }}, "failover west-1"},
		"standby in maintenance, another is free": {[]change{lost, host(1, "west-2"), func(in *situation.Snapshot) {
			in.Members = append(in.Members, fixture.StandbyMember("shop-3", "west"))
			in.Members[2].Node, in.Holds = "west-2", []forestall.Hold{{Mode: forestall.Maintenance, Scope: forestall.ScopeNode, Name: "west-1"}}
		}}, "failover west-2"},
		"failure during a provisioning": {[]change{lost, func(in *situation.Snapshot) {
			in.Status.Operation = &situation.RunningOperation{Kind: forestall.PreProvision, State: forestall.Running}
		}}, "failover west-1"},
		"third crash, another host":           {[]change{crashed(2), noRule, host(0, "east-2")}, "pre-provision east-2"},
		"third crash, one host":               {[]change{crashed(2), noRule}, "restart "},
		"tenth crash, just restarted":         {[]change{crashed(9), noRule, restarted(29 * time.Second)}, " "},
		"tenth crash, after the back-off":     {[]change{crashed(9), noRule, restarted(30 * time.Second)}, "restart "},
		"third crash of a stateful service":   {[]change{crashed(2), noRule, host(0, "east-2"), stateful}, "restart "},
		"lost host of a stateful service":     {[]change{lost, noRule, host(0, "east-2"), stateful}, " "},
		"lost host without a rule":            {[]change{lost, noRule, host(0, "east-2")}, "pre-provision east-2"},
		"no placement on a host that is late": {[]change{lost, noRule, host(0, "east-2"), func(in *situation.Snapshot) { in.Places[0].Nodes[1].Late = true }}, " "},
		"free slot at home":                   {[]change{lost, alone, westLost, host(0, "east-2")}, "pre-provision east-2"},
		"standby lost with the active host":   {[]change{lost, westLost, host(1, "west-2")}, "pre-provision west-2"},
		"lost standby may hold the only data": {[]change{lost, westLost, host(1, "west-2"), stateful}, " "},
		"hung for a moment":                   {[]change{hung(9 * time.Second), noRule}, " "},
		"hung":                                {[]change{hung(10 * time.Second), noRule, host(0, "east-2")}, "restart "},
		"slow start after a restart":          {[]change{hung(time.Minute), noRule, restarted(20 * time.Second)}, " "},
		"works on its own host": {[]change{hung(time.Minute), noRule, func(in *situation.Snapshot) {
			in.Members[0].Seen.PassingFrom, in.Members[0].Seen.Isolated = []forestall.NodeID{"east-1"}, true
		}}, " "},
		"hung database":                     {[]change{db, hung(30 * time.Second), alone}, "restart "},
		"hung database, not for long":       {[]change{db, hung(29 * time.Second), alone}, " "},
		"database that commits":             {[]change{db, hung(time.Hour), alone, func(in *situation.Snapshot) { in.Members[0].Seen.Commits = true }}, " "},
		"database in a long crash recovery": {[]change{db, hung(3 * time.Hour), alone, restarted(2 * time.Hour)}, " "},
		"hung database without a log of writes": {[]change{db, hung(time.Hour), alone, func(in *situation.Snapshot) {
			in.Spec.Driver, in.Spec.Postgres, in.Spec.Redis = "redis", nil, &forestall.RedisSpec{Settings: map[string]string{"appendonly": "no"}}
		}}, " "},
	} {
		in := fixture.Base()
		in.Status.FreshStart = true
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

func TestFailedReplacementInstancesDoNotAccumulate(t *testing.T) {
	in := fixture.Base()
	fixture.Killed(&in)
	in.Status.FreshStart, in.Places[0].Nodes[0].Connected = true, false
	in.Members[1].Health, in.Members[1].Seen.Running = forestall.HealthFailed, "no"
	if d := Decide(in); d.Operation != forestall.PreProvision {
		t.Errorf("with one failed standby: %s", d.Reason)
	}
	in.Members = append(in.Members, in.Members[1])
	in.Members[2].ID, in.Members[2].PhaseSince = "shop-3", fixture.Noon.Add(-10*time.Second)
	if d := Decide(in); d.Operation != forestall.Deprovision || d.Destination != "shop-2" {
		t.Errorf("with two: %s", d.Reason)
	}
}

func TestStoppedStandbyOnALostHostIsReplaced(t *testing.T) {
	for age, want := range map[time.Duration]forestall.OperationKind{9 * time.Second: "", 10 * time.Second: forestall.PreProvision} {
		in := fixture.Base()
		fixture.LowerScore(&in)
		in.Spec.Standbys[0].When.Always = true
		in.Members[1].Tier, in.Members[1].Health, in.Members[1].HealthSince, in.Members[1].Seen = forestall.Cold, forestall.Unknown, fixture.Noon.Add(-age), nil
		in.Places[1].Nodes = []situation.NodeInfo{{ID: "west-1", Slots: 4}, {ID: "west-2", Slots: 4, Alive: true, Connected: true}}
		if d := Decide(in); d.Operation != want {
			t.Errorf("after %s: %s", age, d.Reason)
		}
	}
}

func TestPredictiveSwitchoverCanUseColdStandby(t *testing.T) {
	in := fixture.Base()
	in.Members[1].Tier, in.Members[1].Score, in.Members[1].Seen.Running = forestall.Cold, nil, "no"
	if d := Decide(in); d.Operation != forestall.Switchover {
		t.Error(d.Reason)
	}
	in.Places[1].Nodes[0].Risk = 80
	if d := Decide(in); FirstVeto(d) != "destination-healthier" {
		t.Error(d.Reason)
	}
}

func TestQuarantineMakesRoomForAPermanentStandby(t *testing.T) {
	for used, want := range map[int]forestall.OperationKind{3: forestall.PreProvision, 4: forestall.Deprovision} {
		in := fixture.Base()
		in.Spec.Standbys[0].When.Always, in.Places[0].Nodes[0].Used = true, used
		in.Members = []situation.Member{fixture.Member("shop-1", "east", 0), fixture.ActiveMember("shop-2", "west", 20)}
		m := &in.Members[0]
		m.Role, m.Phase, m.PhaseSince, m.Health = forestall.RoleNone, forestall.Quarantine, fixture.Noon, forestall.HealthFailed
		if d := Decide(in); d.Operation != want {
			t.Errorf("%d of 4 slots used: %s", used, d.Reason)
		}
	}
}

func TestFormerSingleWriterIsNotRemovedToMakeRoom(t *testing.T) {
	for policy, want := range map[forestall.WriterPolicy]forestall.OperationKind{forestall.Multi: forestall.Deprovision, forestall.Single: ""} {
		in := fixture.Base()
		in.Spec.WriterPolicy, in.Status.FreshStart, in.Status.Routed, in.Members = policy, true, true, in.Members[:1]
		in.Members[0].Role, in.Members[0].Phase, in.Members[0].Health = forestall.RoleNone, forestall.Quarantine, forestall.HealthFailed
		for _, p := range in.Places {
			for i := range p.Nodes {
				p.Nodes[i].Used = p.Nodes[i].Slots
			}
		}
		if d := Decide(in); d.Operation != want {
			t.Errorf("%s: got %q: %s", policy, d.Operation, d.Reason)
		}
	}
}

func TestCrashedPrimaryWithTheBestCopyRestartsWhileReportsAreLate(t *testing.T) {
	in := fixture.Database()
	fixture.Killed(&in)
	in.Spec.Policy.AutonomyFor, in.Members[0].Restarts = fixture.Auto, 3
	in.Members[0].HealthSince, in.Members[1].Seen.ReadyAt = fixture.Noon, fixture.Noon.Add(-time.Minute) // the standby is behind
	in.Places[0].Nodes[0].Late = true
	if d := Decide(in); d.Operation != forestall.Restart {
		t.Errorf("got %s: %s", d.Class, d.Reason)
	}
}
