package policy

import (
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/guards"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// withRequest returns the fixture situations[input], with an operator's request for an
// operation of the given kind.
func withRequest(input, kind forestall.OperationKind) situation.Snapshot {
	in := fixture.Situations[input]()
	in.Asked = &situation.Request{By: "ann", Reason: "new kernel", Kind: kind}
	return in
}

func TestManualOperationGuards(t *testing.T) {
	const move, provision, failover, restart, remove, failback, drill = forestall.Switchover, forestall.PreProvision, forestall.Failover, forestall.Restart, forestall.Deprovision, forestall.Failback, forestall.Drill
	pause := func(name string) func(*situation.Snapshot) {
		return func(in *situation.Snapshot) {
			in.Holds = []forestall.Hold{{Mode: forestall.Pause, Scope: forestall.ScopeNode, Name: name, Actor: "bob", Reason: "r"}}
		}
	}
	source, dest := func(in *situation.Snapshot) *situation.Member { return &in.Members[0] }, func(in *situation.Snapshot) *situation.Member { return &in.Members[1] }
	unit := func(before, after situation.RelatedGroup) func(*situation.Snapshot) {
		return func(in *situation.Snapshot) {
			in.Unit = &situation.Unit{Before: []situation.RelatedGroup{before}, After: []situation.RelatedGroup{after}}
		}
	}
	ways := func(to forestall.EnvironmentID, why string) map[forestall.EnvironmentID]string {
		return map[forestall.EnvironmentID]string{to: why}
	}
	process := func(in *situation.Snapshot) {
		in.Spec.Driver, in.Status.Artifact, in.Asked.Artifact = "process", "1.0", "1.1"
	}
	running := func(in *situation.Snapshot) {
		in.Status.Operation = &situation.RunningOperation{ID: "op-1", Kind: remove, State: forestall.Running}
	}
	back := func(in *situation.Snapshot) { // to a quarantined instance
		process(in)
		in.Asked.Destination, dest(in).Role, dest(in).Phase = "shop-2", forestall.RoleNone, forestall.Quarantine
	}
	baseline := func(in *situation.Snapshot) { // a canary and a baseline, on two hosts
		process(in)
		in.Asked.Baseline = true
		in.Places[0].Nodes, in.Places[0].Used = append(in.Places[0].Nodes, situation.NodeInfo{ID: "east-2", Slots: 4, Alive: true, Connected: true}), 1
	}
	for _, c := range []struct {
		from, kind forestall.OperationKind
		change     func(*situation.Snapshot)
		binds      string // the blocking guard that cannot be overridden
		overrides  string // the guards that the operator overrides
	}{
		{move, move, func(*situation.Snapshot) {}, "", ""},
		{remove, move, func(*situation.Snapshot) {}, "", ""}, // a manual move needs no risk
		{move, move, running, "operation", ""},
		{move, move, func(in *situation.Snapshot) { in.Spec.WriterPolicy = forestall.Single }, "writer-policy", ""},
		{move, move, func(in *situation.Snapshot) { in.Asked.Source = "shop-9" }, "source", ""},
		{move, move, func(in *situation.Snapshot) { in.Asked.Destination = "shop-9" }, "destination", ""},
		{move, move, func(in *situation.Snapshot) { in.Asked.Source = "shop-2" }, "source", ""},
		{move, move, func(in *situation.Snapshot) { in.Members = in.Members[:1] }, "destination", ""},
		{move, move, func(in *situation.Snapshot) { dest(in).Claim = "op-1" }, "destination", ""},
		{move, move, func(in *situation.Snapshot) { in.Places[1].Nodes[0].Connected = false }, "destination-capacity", ""},
		{move, move, func(in *situation.Snapshot) { in.Places[1].Nodes[0].Slots = 0 }, "destination-capacity", ""},
		{move, move, func(in *situation.Snapshot) { dest(in).Seen.Ready = false }, "", "destination-ready (shop-2 is not ready: no recent readiness check)"},
		{move, move, func(in *situation.Snapshot) { dest(in).HoldDownUntil = fixture.Noon.Add(time.Minute) }, "", "destination-hold-down (1m0s left)"},
		{move, move, func(in *situation.Snapshot) { in.Spec.Standbys[0].Minimum.Availability = 99 }, "", "destination-minimum (the standby has no probe results yet)"},
		{move, move, func(in *situation.Snapshot) { in.Status.CoolDownUntil = fixture.Noon.Add(time.Minute) }, "", "cool-down (1m0s left)"},
		{move, move, func(in *situation.Snapshot) { in.Places[0].Storm = true }, "", "storm (storm mode in east)"},
		{move, move, pause("west-1"), "", "hold (pause of node west-1 by bob: r)"},
		{move, move, func(in *situation.Snapshot) {
			pause("west-1")(in)
			in.Places[0].Storm = true
		}, "", "hold (pause of node west-1 by bob: r), storm (storm mode in east)"},
		{move, move, unit(situation.RelatedGroup{Group: "orders", At: "west"}, situation.RelatedGroup{Group: "web", At: "east", Ways: ways("west", "")}), "", ""},
		{move, move, unit(situation.RelatedGroup{Group: "orders", At: "east"}, situation.RelatedGroup{Group: "web", At: "west"}), "unit", ""}, // orders goes first
		{move, move, unit(situation.RelatedGroup{Group: "orders", At: "west"}, situation.RelatedGroup{Group: "web", At: "east"}), "unit", ""}, // web has no standby in west
		{move, move, unit(situation.RelatedGroup{Group: "orders", At: "west"}, situation.RelatedGroup{Group: "web", At: "east", Ways: ways("west", "hold: pause")}), "unit", ""},
		{move, move, unit(situation.RelatedGroup{Group: "orders", At: "west"}, situation.RelatedGroup{Group: "web", At: "east", Ways: ways("west", ""), Autonomy: forestall.Observe}), "unit", ""},
		{move, move, unit(situation.RelatedGroup{Group: "orders", At: "west", Moves: "op-1"}, situation.RelatedGroup{Group: "web", At: "west"}), "unit", ""},
		{move, move, func(in *situation.Snapshot) {
			unit(situation.RelatedGroup{Group: "orders", At: "east"}, situation.RelatedGroup{Group: "web", At: "east"})(in)
			in.Asked.Alone = true
		}, "", ""},
		{failover, failover, unit(situation.RelatedGroup{Group: "orders", At: "east"}, situation.RelatedGroup{Group: "web", At: "east"}), "", ""}, // a failover does not wait for related groups
		{failback, failback, func(*situation.Snapshot) {}, "", ""},
		{move, failback, func(*situation.Snapshot) {}, "destination", ""}, // no standby at home

		{failover, failover, func(*situation.Snapshot) {}, "", ""},
		{move, failover, func(*situation.Snapshot) {}, "", ""},       // the source is healthy
		{failover, move, func(*situation.Snapshot) {}, "source", ""}, // the source has failed
		{failover, failover, func(in *situation.Snapshot) { in.Members = in.Members[1:] }, "", ""},
		{failover, failover, func(in *situation.Snapshot) { source(in).Seen = nil }, "", ""},
		{restart, restart, func(in *situation.Snapshot) { source(in).Seen = nil }, "", "still-failing (no recent reports)"},
		{restart, restart, func(*situation.Snapshot) {}, "", ""},
		{move, restart, func(*situation.Snapshot) {}, "source", ""},
		{restart, restart, func(in *situation.Snapshot) { in.Members = in.Members[1:] }, "source", ""},

		{drill, drill, func(*situation.Snapshot) {}, "", ""},
		{move, drill, func(*situation.Snapshot) {}, "", "all-well (score 86)"},
		{drill, drill, func(in *situation.Snapshot) { in.Members = in.Members[:1] }, "destination", ""},
		{remove, remove, func(in *situation.Snapshot) { in.Asked.Destination = "shop-2" }, "", ""},
		{remove, remove, func(*situation.Snapshot) {}, "destination", ""},
		{remove, remove, func(in *situation.Snapshot) { in.Asked.Destination = "shop-1" }, "destination", ""},
		{remove, remove, func(in *situation.Snapshot) { in.Asked.Destination = "shop-9" }, "destination", ""},
		{remove, remove, func(in *situation.Snapshot) { in.Asked.Destination, dest(in).Claim = "shop-2", "op-1" }, "destination", ""},

		{provision, provision, func(*situation.Snapshot) {}, "", ""},
		{provision, provision, func(in *situation.Snapshot) { in.Asked.Environment = "west" }, "", ""},
		{provision, provision, func(in *situation.Snapshot) { in.Asked.Environment = "east" }, "", "failure-domain (eu/east)"},
		{provision, provision, func(in *situation.Snapshot) { in.Asked.Environment = "north" }, "destination-capacity", ""},
		{provision, provision, func(in *situation.Snapshot) { in.Spec.Standbys = nil }, "environment", ""},
		{provision, provision, func(in *situation.Snapshot) { in.Places[1].Capacity, in.Places[1].Used = 3, 3 }, "environment-capacity", ""},
		{provision, provision, func(in *situation.Snapshot) { in.Places[1].Nodes[0].Used = 4 }, "destination-capacity", ""},
		{provision, provision, func(in *situation.Snapshot) { in.Places[1].Nodes[0].Connected = false }, "destination-capacity", ""},
		{provision, provision, func(in *situation.Snapshot) { in.Spec.Policy.SpendLimit = 99 }, "", "spend (0.1 per hour)"},
		{provision, provision, pause("west-1"), "", "hold (pause of node west-1 by bob: r)"},
		{move, forestall.Redirect, func(*situation.Snapshot) {}, "", ""},
		{move, forestall.Redirect, running, "operation", ""},
		{move, forestall.Rollout, process, "", ""},
		{move, forestall.Rollout, func(in *situation.Snapshot) { in.Spec.Driver = "redis" }, "writer-policy", ""},
		{move, forestall.Rollout, func(in *situation.Snapshot) { process(in); in.Spec.WriterPolicy = forestall.Single }, "writer-policy", ""},
		{move, forestall.Rollout, func(in *situation.Snapshot) { process(in); in.Asked.Source = "shop-9" }, "source", ""},
		{move, forestall.Rollout, func(in *situation.Snapshot) { process(in); in.Status.Artifact = "" }, "release", ""},
		{move, forestall.Rollout, func(in *situation.Snapshot) { process(in); in.Members[0].Artifact = "1.1" }, "release", ""},
		{move, forestall.Rollout, func(in *situation.Snapshot) { process(in); in.Places[0].Nodes[0].Connected = false }, "destination-capacity", ""},
		{move, forestall.Rollout, func(in *situation.Snapshot) {
			process(in)
			in.Asked.Environment = "west"
			in.Places[0].Nodes[0].Connected = false
		}, "", ""},
		{move, forestall.Rollout, baseline, "", ""},
		{move, forestall.Rollout, func(in *situation.Snapshot) { baseline(in); in.Places[0].Nodes[0].Connected = false }, "baseline-capacity", ""},
		{move, forestall.Rollout, func(in *situation.Snapshot) { baseline(in); in.Places[0].Capacity = 2 }, "baseline-capacity", ""}, // room for the canary only
		{move, forestall.Rollout, func(in *situation.Snapshot) { baseline(in); in.Spec.Policy.SpendLimit = 199 }, "", "spend (0.2 per hour)"},
		{move, forestall.Rollout, back, "", ""},
		{move, forestall.Rollout, func(in *situation.Snapshot) { back(in); dest(in).Phase = forestall.Steady }, "destination", ""},
		{move, forestall.Rollout, func(in *situation.Snapshot) { back(in); dest(in).Health = forestall.HealthFailed }, "destination", ""},
		{move, forestall.Rollout, func(in *situation.Snapshot) { back(in); dest(in).Claim = "op-1" }, "destination", ""},
		{move, forestall.Rollout, func(in *situation.Snapshot) { back(in); in.Asked.Destination = "shop-9" }, "destination", ""},
	} {
		in := withRequest(c.from, c.kind)
		c.change(&in)
		d := Decide(in)
		binds := ""
		if g := Binding(d); g != nil {
			binds = g.Name
			if g.Value == "" || g.Lifts == "" {
				t.Errorf("%s: guard %s lacks a value or a remedy: %+v", c.kind, g.Name, g)
			}
		}
		for _, g := range d.Guards { // a rejected request must show which failing guards are overridable
			if !g.OK && guards.Overridable(g.Name) && !strings.Contains(g.Lifts, "overrid") {
				t.Errorf("%s: guard %s has remedy %q", c.kind, g.Name, g.Lifts)
			}
		}
		_, over, _ := strings.Cut(d.Reason, "; overrides ")
		if binds != c.binds || over != c.overrides || d.Class != forestall.ClassManual || (d.Operation == "") != (binds != "") {
			t.Errorf("%s in the situation of a %s: binds %q, want %q; overrides %q, want %q: %s", c.kind, c.from, binds, c.binds, over, c.overrides, d.Reason)
		}
		if strings.Contains(d.Reason, "  ") || strings.Contains(d.Reason, " ,") {
			t.Errorf("%s in the situation of a %s: the reason has an empty name: %s", c.kind, c.from, d.Reason)
		}
		if _, same, err := Rerun(d); err != nil || !same {
			t.Errorf("%s: the decision is not reproducible: %v", c.kind, err)
		}
	}
}

func TestRolloutReplacesInstanceOfAnotherRelease(t *testing.T) {
	for want, artifacts := range map[forestall.ResourceID][3]string{
		"shop-1": {"1.0", "1.0", "1.0"}, // has the highest score
		"shop-5": {"1.1", "1.0", "1.1"},
		"shop-6": {"1.1", "1.1", "1.0"},
	} {
		in := withRequest(forestall.Switchover, forestall.Rollout)
		in.Spec.Driver, in.Spec.Instances, in.Status.Artifact, in.Asked.Artifact = "process", 3, "1.0", "1.1"
		in.Members = append(in.Members, fixture.ActiveMember("shop-5", "east", 20), fixture.ActiveMember("shop-6", "east", 20))
		in.Members[0].Artifact, in.Members[2].Artifact, in.Members[3].Artifact = artifacts[0], artifacts[1], artifacts[2]
		if d := Decide(in); d.Operation != forestall.Rollout || d.Source != want {
			t.Errorf("%v: replaces %s, not %s: %s", artifacts, d.Source, want, d.Reason)
		}
	}
}

func TestOverrideRecordsOperatorAndReason(t *testing.T) {
	in := withRequest(forestall.Switchover, forestall.Switchover)
	in.Holds = []forestall.Hold{{Mode: forestall.Pause, Scope: forestall.ScopeFleet, Actor: "bob", Reason: "release"}}
	d := Decide(in)
	i := slices.IndexFunc(d.Guards, func(g forestall.Guard) bool { return g.Name == "hold" })
	if d.Operation != forestall.Switchover || d.Guards[i].OK || d.Guards[i].Lifts != "overridden by ann: new kernel" {
		t.Errorf("%s: %+v", d.Operation, d.Guards[i])
	}
	if want := "switch over from shop-1 to shop-2: requested by ann: new kernel; overrides hold (pause of fleet by bob: release)"; d.Reason != want {
		t.Errorf("%q", d.Reason)
	}
	op := StartRequested(d, *in.Asked, "op-1", fsm.New())
	if op.RequestedBy != "ann" || op.Reason != "new kernel; overrides hold (pause of fleet by bob: release)" || op.Predictive || op.State != forestall.Running || op.Decision != d.ID {
		t.Errorf("%+v", op)
	}
}

// The loss of one host must not affect both the canary and the baseline.
func TestBaselineAndCanaryUseDifferentHosts(t *testing.T) {
	in := withRequest(forestall.Switchover, forestall.Rollout)
	in.Spec.Driver, in.Status.Artifact, in.Asked.Baseline = "process", "1.0", true
	in.Places[0].Nodes = append(in.Places[0].Nodes, situation.NodeInfo{ID: "east-2", Slots: 4, Alive: true, Connected: true})
	op := StartRequested(Decide(in), *in.Asked, "op-1", fsm.New())
	if op.Node != "east-2" || op.BaselineNode != "east-1" || op.Destination != "shop-9" || op.Baseline != "shop-9-base" {
		t.Errorf("%s on %s, and %s on %s", op.Destination, op.Node, op.Baseline, op.BaselineNode)
	}
	if in.Asked.Baseline = false; StartRequested(Decide(in), *in.Asked, "op-1", fsm.New()).Baseline != "" {
		t.Error("got a baseline that was not requested")
	}
}

func TestManualPlacementAvoidsNodeInMaintenance(t *testing.T) {
	in := withRequest(forestall.PreProvision, forestall.PreProvision)
	in.Places[1].Nodes = append(in.Places[1].Nodes, situation.NodeInfo{ID: "west-2", Slots: 4, Used: 3, Alive: true, Connected: true})
	in.Holds = []forestall.Hold{{Mode: forestall.Maintenance, Scope: forestall.ScopeNode, Name: "west-1", Actor: "bob", Reason: "r"}}
	if d := Decide(in); d.Node != "west-2" || describeOverrides(d.Guards) != "" {
		t.Errorf("on %s: %s", d.Node, d.Reason)
	}
}

// An operator may request any operation that the planner would start, but never an impossible
// one.
func TestManualRequestIsAllowedWheneverPlannerWouldAct(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		in := anySnapshot(t)
		own := Decide(in)
		in.Asked = &situation.Request{By: "ann", Reason: "r", Kind: rapid.SampledFrom([]forestall.OperationKind{
			forestall.Switchover, forestall.PreProvision, forestall.Failover, forestall.Restart, forestall.Deprovision, forestall.Failback, forestall.Drill, forestall.Redirect,
		}).Draw(t, "asked")}
		if in.Asked.Kind == own.Operation && own.Operation == forestall.PreProvision {
			in.Asked.Environment = own.Environment // a failback's standby is placed without a standby rule
		}
		d := Decide(in)
		if own.Operation == in.Asked.Kind && own.Operation != forestall.Deprovision && d.Operation == "" {
			t.Fatalf("the planner would %s, but the manual request is rejected: %s", own.Reason, d.Reason)
		}
		if d.Operation == "" {
			return
		}
		dst := find(in, d.Destination)
		switch d.Operation {
		case forestall.PreProvision:
			if dst != nil || d.Node == "" || d.Tier == "" {
				t.Fatalf("placed as %s on %q", d.Destination, d.Node)
			}
		case forestall.Switchover, forestall.Failover, forestall.Failback, forestall.Drill:
			if dst == nil || dst.Role != forestall.RoleStandby || dst.Phase != forestall.Steady || dst.Health == forestall.HealthFailed || dst.Claim != "" {
				t.Fatalf("%s to %+v", d.Operation, dst)
			}
		case forestall.Restart, forestall.Redirect:
		default:
			t.Fatalf("%s", d.Operation)
		}
	})
}

func TestInstanceWithReducedWeightIsMovedFirst(t *testing.T) {
	in := withRequest(forestall.Deprovision, forestall.Switchover)
	in.Members = append(in.Members, fixture.ActiveMember("shop-3", "east", 20))
	avoided := &in.Members[2]
	avoided.Seen.Avoided = 990
	if d := Decide(in); d.Source != "shop-3" {
		t.Errorf("a request without a source moves %s", d.Source)
	}
	in.Asked, in.Spec.Policy.MinKeep = nil, forestall.Duration(24*time.Hour)
	const reason = "routers reduced the weight of shop-3 by 99 %"
	if d := Decide(in); d.Operation != "" || !strings.Contains(d.Reason, reason) {
		t.Errorf("%s: %s", d.Operation, d.Reason)
	}
	avoided.PhaseSince = fixture.Noon.Add(-10 * time.Second)
	if d := Decide(in); strings.Contains(d.Reason, reason) {
		t.Errorf("slow start is reported as poor performance: %s", d.Reason)
	}
}
