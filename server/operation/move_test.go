package operation

import (
	"errors"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

// eachRound runs one switchover for every n, calls happens after n rounds, and checks how the
// operation ended.
func eachRound(t *testing.T, happens func(*world), check func(t *testing.T, w *world, n int, before forestall.Route)) {
	t.Helper()
	for n := 0; ; n++ {
		w := serviceWorld(t, true)
		before := w.group().Route
		if err := w.start(forestall.Switchover, fsm.ActorPlanner, func(op *forestall.Operation) { op.Source, op.Destination = "shop-1", "shop-2" }); err != nil {
			t.Fatal(err)
		}
		for range n {
			w.step()
		}
		over := w.newest().State.Final()
		happens(w)
		w.runUntilIdle(10 * time.Minute)
		if op := w.newest(); !op.State.Final() {
			t.Fatalf("after round %d: it has not ended; it is %s in step %q", n, op.State, op.Step)
		}
		check(t, w, n, before)
		if over {
			return
		}
	}
}

func TestSourceFailureEscalatesSwitchoverInAnyRound(t *testing.T) {
	escalated := 0
	eachRound(t, func(w *world) { w.procs["shop-1"].running = false }, func(t *testing.T, w *world, n int, _ forestall.Route) {
		op, dst := w.newest(), w.resource("shop-2")
		if op.State != forestall.Succeeded || !dst.IsActive() || shares(w.group().Route) != "shop-2=100" || len(w.s.OperationsOf(shop)) != 3 {
			t.Fatalf("round %d: %s\n%s", n, op.Error, w.summary())
		}
		if op.Escalated {
			escalated++
		}
	})
	if escalated < 10 {
		t.Errorf("it escalated in %d rounds only: too few for this scenario", escalated)
	}
}

func TestCancelledSwitchoverIsRolledBackInAnyRound(t *testing.T) {
	undone := 0
	eachRound(t, func(w *world) {
		if !w.newest().State.Final() {
			w.cancel()
		}
	}, func(t *testing.T, w *world, n int, before forestall.Route) {
		if w.newest().State == forestall.Succeeded {
			return
		}
		undone++
		if src, dst := w.resource("shop-1"), w.resource("shop-2"); !src.IsActive() || src.Phase != forestall.Steady || dst.Role != forestall.RoleStandby ||
			w.procs["shop-1"].draining || !routing.SameWeights(before, w.group().Route) {
			t.Fatalf("round %d:\n%s", n, w.summary())
		}
	})
	if undone < 10 {
		t.Errorf("it was undone in %d rounds only: too few for this scenario", undone)
	}
}

func TestDestinationFailureRestoresSourceTraffic(t *testing.T) {
	undone := 0
	eachRound(t, func(w *world) { w.procs["shop-2"].running = false }, func(t *testing.T, w *world, n int, before forestall.Route) {
		if w.newest().State != forestall.Undone {
			return
		}
		undone++
		if !routing.SameWeights(before, w.group().Route) || w.procs["shop-1"].draining || !w.resource("shop-1").IsActive() {
			t.Fatalf("round %d:\n%s", n, w.summary())
		}
	})
	if undone < 10 {
		t.Errorf("it was undone in %d rounds only: too few for this scenario", undone)
	}
}

func TestEscalatedFailoverCannotBeCancelledWhileDestinationServes(t *testing.T) {
	w := serviceWorld(t, true)
	if err := w.start(forestall.Switchover, "bob", func(op *forestall.Operation) { op.Source, op.Destination = "shop-1", "shop-2" }); err != nil {
		t.Fatal(err)
	}
	for w.newest().Step != "drain" {
		w.step()
	}
	w.procs["shop-1"].running = false
	var refused error
	w.before = func() {
		if op := w.newest(); op.Kind == forestall.Failover && refused == nil {
			refused = w.apply("alice", fsm.AdvanceOperation{ID: op.ID, From: op.Step, To: "undo", Undo: true})
			w.raced = true
		}
	}
	w.runUntilIdle(time.Minute)
	if !errors.Is(refused, forestall.ErrRefused) || !strings.Contains(refused.Error(), "shop-1 has failed and shop-2 is serving") {
		t.Errorf("cancelled: %v", refused)
	}
	if op, src := w.newest(), w.resource("shop-1"); op.State != forestall.Succeeded || src.IsActive() || shares(w.group().Route) != "shop-2=100" {
		t.Errorf("left:\n%s", w.summary())
	}
}

func TestRollbackResumesFailoverIfOnlyDestinationWorks(t *testing.T) {
	w := serviceWorld(t, true)
	if err := w.start(forestall.Switchover, "bob", func(op *forestall.Operation) { op.Source, op.Destination = "shop-1", "shop-2" }); err != nil {
		t.Fatal(err)
	}
	for w.newest().Step != "drain" {
		w.step()
	}
	w.must(fsm.Transition{Resource: "shop-1", Trigger: fsm.TriggerFail, Hard: true})
	op := w.newest()
	w.must(fsm.AdvanceOperation{ID: op.ID, From: op.Step, To: "escalated", Escalate: true},
		fsm.Transition{Resource: "shop-2", Trigger: fsm.TriggerFail, Hard: true},
		fsm.AdvanceOperation{ID: op.ID, From: "escalated", To: "undo", Undo: true},
		fsm.Transition{Resource: "shop-2", Trigger: fsm.TriggerRecover, Health: forestall.Healthy})
	w.procs["shop-1"].running = false
	w.runUntilIdle(time.Minute)
	if op := w.newest(); op.State != forestall.Succeeded || w.resource("shop-1").IsActive() {
		t.Errorf("left:\n%s", w.summary())
	}
}

func TestRestartAtNewAddressUpdatesRoute(t *testing.T) {
	for _, seenFirst := range []bool{false, true} {
		w := serviceWorld(t, false)
		p := w.procs["shop-1"]
		p.running = false
		w.step()
		if err := w.start(forestall.Restart, fsm.ActorPlanner, func(op *forestall.Operation) { op.Source = "shop-1" }); err != nil {
			t.Fatal(err)
		}
		w.agents["e1"].slow[forestall.VerbRestart] = 8 * time.Second
		w.step()
		p.address, p.running = "10.0.0.9:9999", seenFirst // the fake driver restarts it at this address
		w.runUntilIdle(time.Minute)
		r, e := w.resource("shop-1"), w.group().Route.Endpoints[0]
		if r.Address != p.address || e.Address != p.address || r.Health != forestall.Unknown || e.Weight != 100 {
			t.Errorf("seen first %v: resource at %s is %s, route to %s with %d", seenFirst, r.Address, r.Health, e.Address, e.Weight)
		}
	}
}

func TestMoveKeepsWeightsOfOtherInstances(t *testing.T) {
	w := serviceWorld(t, true)
	w.place("shop-3", "w2", "west", "shop-1")
	if err := w.start(forestall.Switchover, "setup", func(op *forestall.Operation) { op.Source, op.Destination = "shop-1", "shop-3" }); err != nil {
		t.Fatal(err)
	}
	for w.newest().Step != "ramp-50" {
		w.step()
	}
	r := run{s: w.s, op: forestall.Operation{Source: "shop-1"}, g: w.group(), dst: w.resource("shop-2")}
	if got := shares(r.handOver("a:1")); got != "shop-2=50 shop-3=50" {
		t.Errorf("handed over: %s", got)
	}
}

// TestRandomFaults injects crashes, disconnections, lost messages, slow and failing tasks,
// leader changes, holds, cancellations and races with the leader's proposals. The invariants
// must hold in every round, and every operation must end once the faults stop.
func TestRandomFaults(t *testing.T) {
	ended, deleted := map[string]int{}, 0
	missing := func() (out []string) {
		if deleted == 0 {
			out = append(out, "group deleted")
		}
		for _, kind := range []string{"switchover succeeded", "switchover undone", "failover succeeded", "restart succeeded", "pre-provision undone"} {
			if ended[kind] == 0 {
				out = append(out, kind)
			}
		}
		return out
	}
	world := func(rt *rapid.T) {
		w := serviceWorld(rt, rapid.IntRange(0, 3).Draw(rt, "standby") > 0)
		pick := func(label string, of ...string) string { return rapid.SampledFrom(of).Draw(rt, label) }
		id := func(s string) forestall.ResourceID { return forestall.ResourceID(s) }
		disturb := func() {
			switch what := pick("what", "die", "die", "revive", "silent", "back", "leader", "leader", "hold", "lift", "cancel", "unready", "ready", "bad", "good", "slow", "errors", "deaf", "hear", "linger", "delete"); what {
			case "die", "revive":
				if p := w.procs[id(pick("who", "shop-1", "shop-2", "new"))]; p != nil {
					p.running = what == "revive"
				}
			case "silent", "back":
				w.agents[forestall.NodeID(pick("node", "e1", "w1", "w2"))].silent = what == "silent"
			case "leader":
				w.newLeader()
			case "hold", "lift":
				mode := forestall.Mode(pick("mode", "pause", "maintenance", "kill"))
				var c fsm.Command = fsm.SetHold{Hold: forestall.Hold{Mode: mode, Scope: forestall.ScopeFleet, Reason: "look", Actor: "alice"}}
				if what == "lift" {
					c = fsm.LiftHold{Mode: mode, Scope: forestall.ScopeFleet, Actor: "alice"}
				}
				w.apply("alice", c) // may be rejected
			case "cancel":
				if !w.newest().State.Final() {
					w.cancel()
				}
			case "unready", "ready":
				w.unready[id(pick("who", "shop-2", "new"))] = map[string]string{"unready": "behind", "ready": ""}[what]
			case "bad", "good", "slow":
				a := w.agents[forestall.NodeID(pick("node", "e1", "w1"))]
				verb := forestall.TaskVerb(pick("verb", "provision", "activate", "drain", "fence", "restart", "deprovision", "drill"))
				delete(a.bad, verb)
				a.slow[verb] = 0
				if what == "bad" {
					a.bad[verb] = "it does not work"
				}
				if what == "slow" {
					a.slow[verb] = time.Duration(rapid.IntRange(1, 90).Draw(rt, "seconds")) * time.Second
				}
			case "errors":
				w.verdict = forestall.Verdict{Judgement: forestall.Fail, Why: "client requests failed"}
			case "deaf", "hear":
				w.routers[forestall.NodeID(pick("node", "e1", "w1", "w2"))].ignoresRoutes = what == "deaf"
			case "delete":
				if w.delete(forestall.Stop) == nil {
					deleted++
				}
			case "linger":
				w.routers["w2"].lingers["shop-1"] = true
			}
		}
		busy := rapid.IntRange(2, 40).Draw(rt, "busy") // mean number of chances between two faults
		w.lossy = func() bool { return rapid.IntRange(0, 19).Draw(rt, "lost") == 0 }
		w.before = func() {
			if rapid.IntRange(0, busy).Draw(rt, "race") == 0 {
				disturb()
			}
		}
		for range rapid.IntRange(5, 80).Draw(rt, "rounds") {
			if rapid.IntRange(0, busy).Draw(rt, "disturbed") == 0 {
				disturb()
			}
			if w.group().Operation == "" && rapid.IntRange(0, 3).Draw(rt, "start") > 0 {
				kind := forestall.OperationKind(pick("kind", "switchover", "switchover", "switchover", "failover", "restart", "pre-provision", "deprovision", "drill", "failback"))
				by := pick("by", fsm.ActorPlanner, "bob")
				w.start(kind, by, func(op *forestall.Operation) { // may be rejected
					op.Source, op.Destination = id(pick("from", "shop-1", "shop-2", "")), id(pick("to", "shop-1", "shop-2", "new"))
					switch kind {
					case forestall.PreProvision:
						op.Destination, op.Node, op.Environment, op.Tier = "new", "w1", "west", forestall.Hot
					case forestall.Restart:
						op.Destination = ""
					case forestall.Deprovision:
						op.Source = ""
					}
					if rapid.IntRange(0, 9).Draw(rt, "await") == 0 {
						op.State = forestall.AwaitingApproval
					}
				})
			}
			w.step()
		}
		// Stop the faults: reconnect all agents and remove all holds.
		w.lossy, w.before = nil, nil
		for _, h := range w.s.Holds() {
			w.must(fsm.LiftHold{Mode: h.Mode, Scope: h.Scope, Name: h.Name, Actor: "alice"})
		}
		for n, a := range w.agents {
			a.silent, w.routers[n].ignoresRoutes = false, false
			clear(a.bad)
		}
		if op := w.newest(); op.State == forestall.AwaitingApproval {
			w.must(fsm.ApproveOperation{ID: op.ID, Actor: "alice"})
		}
		w.runUntilIdle(20 * time.Minute)
		op := w.newest()
		if w.group().Deleting {
			rt.Fatalf("its group is not deleted yet; it is in step %q\n%s", op.Step, w.out.String())
		}
		if op.ID != "" && !op.State.Final() {
			rt.Fatalf("%s has not ended; it is %s in step %q\n%s", op.ID, op.State, op.Step, w.out.String())
		}
		for _, o := range w.s.OperationsOf(shop) {
			ended[string(o.Kind)+" "+string(o.State)]++
		}
	}
	// The rarest result occurs in 3 % of the runs. It can be missing from 100 runs by chance,
	// but not from 1,000.
	for try := 0; try == 0 || try < 10 && len(missing()) > 0; try++ {
		rapid.Check(t, world)
	}
	t.Logf("ended: %v, groups deleted: %d", ended, deleted)
	if none := missing(); len(none) > 0 {
		t.Errorf("results that no random run produced: %s", strings.Join(none, ", "))
	}
}

// The removed node's endpoint stays in the route with weight 0 until the next route change.
func TestRemovedNodeDoesNotBlockSwitchover(t *testing.T) {
	w := serviceWorld(t, true)
	g := w.group()
	g.Spec.Instances = 2
	w.must(fsm.PutGroup{Spec: g.Spec}, fsm.PutNode{Node: forestall.Node{ID: "e2", Environment: "east", Address: "10.0.0.7", Slots: 9, InstanceID: "i-e2", Peer: "10.0.0.1:7600"}})
	w.agents["e2"], w.routers["e2"] = w.agents["w2"], w.routers["w2"]
	w.place("shop-3", "e2", "east", "shop-1")
	delete(w.agents, "e2")
	delete(w.routers, "e2")
	w.must(fsm.DeleteNode{ID: "e2", Gone: true})
	if got := shares(w.group().Route); got != "shop-1=100 shop-3=0" {
		t.Fatalf("the route is %s", got)
	}
	p := &player{t: t, w: w, leaderDiesAt: -1}
	p.play("start switchover from=shop-1 to=shop-2")
	p.play("end")
	if op := w.newest(); op.State != forestall.Succeeded || shares(w.group().Route) != "shop-2=100" {
		t.Errorf("%s, and the route is %s: %s", op.State, shares(w.group().Route), op.Error)
	}
}
