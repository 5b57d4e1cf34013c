package operation

import (
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

func TestClientsAreQueuedUntilRestartedPrimaryIsPromoted(t *testing.T) {
	for _, by := range []string{fsm.ActorPlanner, "alice"} {
		for _, want := range []forestall.OperationState{forestall.Succeeded, forestall.FailedOperation} {
			w := database(t)
			agent := w.agents["e1"]
			if agent.slow[forestall.VerbActivate] = time.Second; want == forestall.FailedOperation {
				agent.bad[forestall.VerbActivate] = "it does not start"
			}
			w.procs["shop-1"].running, w.procs["shop-1"].writes = by == "alice", false // an operator restarts a hung primary
			w.step()
			if by == "alice" {
				w.must(fsm.Transition{Resource: "shop-1", Trigger: fsm.TriggerFail, Hard: true})
			}
			if err := w.start(forestall.Restart, by, func(op *forestall.Operation) { op.Source = "shop-1" }); err != nil {
				t.Fatal(err)
			}
			starting := false
			for n := 0; n < 100 && !w.newest().State.Final(); n++ {
				w.step()
				for _, j := range agent.running {
					if j.Verb != forestall.VerbActivate {
						continue
					}
					if starting = true; !queueing(w.routers["w1"].route) {
						t.Fatalf("%s: clients reach the primary before its promotion:\n%s", by, w.out.String())
					}
					if before := RouteBeforeRestart(w.s, w.group()); before == nil || weightIn(*before, "shop-1") != 100 {
						t.Fatalf("%s: a failover that replaces the restart would roll back to %v", by, before)
					}
				}
			}
			if !starting || w.newest().State != want || weightIn(w.group().Route, "shop-1") != 100 {
				t.Errorf("%s: want %s with the route restored:\n%s", by, want, w.out.String())
			}
		}
	}
}

func TestQueuedClientsAreReleasedWhenDrainIsRefused(t *testing.T) {
	for _, kind := range []forestall.OperationKind{forestall.Switchover, forestall.RollingRestart} {
		for refusals, want := range map[int]forestall.OperationState{2: forestall.Succeeded, drainAttempts: forestall.Undone} {
			w := database(t)
			agent := w.agents["e1"]
			agent.bad[forestall.VerbDrain], agent.forbids[forestall.VerbDrain] = "a transaction is open", true
			if err := w.start(kind, "alice", func(op *forestall.Operation) {
				if op.Source, op.Destination = "shop-1", "shop-2"; kind == forestall.RollingRestart {
					op.Destination, op.Step = "", "prepare-shop-1"
				}
			}); err != nil {
				t.Fatal(err)
			}
			releases, stops := 0, false
			for n := 0; n < 200 && !w.newest().State.Final() && !stops; n++ {
				queued := queueing(w.group().Route)
				if w.step(); queued && !queueing(w.group().Route) {
					releases++
				}
				if releases == refusals {
					delete(agent.bad, forestall.VerbDrain)
				}
				for _, j := range agent.running {
					stops = stops || j.Verb == forestall.VerbFence || j.Verb == forestall.VerbReconfigure
					if last := releases == drainAttempts-1; j.Verb == forestall.VerbDrain && (j.How == forestall.FenceImmediate) != last {
						t.Errorf("%s: the drain after %d releases has method %q", kind, releases, j.How)
					}
				}
			}
			op := w.newest()
			rolledBack := op.State == forestall.Undone && strings.Contains(op.Error, "a transaction is open")
			if releases != refusals || stops != (want == forestall.Succeeded) || rolledBack == stops {
				t.Errorf("%s with %d refusals: %d releases:\n%s", kind, refusals, releases, w.out.String())
			}
		}
	}
}

func TestSwitchoverIsRefusedByDestinationBeforeClientsAreQueued(t *testing.T) {
	w := database(t)
	w.agents["w1"].bad[forestall.VerbPrepare], w.agents["w1"].forbids[forestall.VerbPrepare] = "invalid configuration", true
	version := w.group().Route.Version
	startMove(w)
	w.runUntilIdle(time.Minute)
	if op := w.newest(); op.State != forestall.Undone || !strings.Contains(op.Error, "invalid configuration") || w.group().Route.Version != version {
		t.Errorf("want a refusal without a change of the route:\n%s", w.out.String())
	}
}

func TestSwitchoverUnblocksReplayAfterPrimaryHasStopped(t *testing.T) {
	w := database(t)
	w.procs["shop-2"].stuck = true
	startMove(w)
	w.reach("activate")
	op, seen := w.newest(), w.v.Seen["shop-2"]
	seen.Received = op.Final
	w.v.Seen["shop-2"] = seen
	tasks := Next(w.s, op.ID, w.v, w.now.Add(replayGrace)).Tasks
	if len(tasks) != 1 || tasks[0].Verb != forestall.VerbPrepare || tasks[0].Resource != "shop-2" || tasks[0].MinPosition != op.Final {
		t.Errorf("got %+v, want a task that makes shop-2 replay up to %s", tasks, op.Final)
	}
}

func TestFailedSyncStandbyIsMissing(t *testing.T) {
	w := database(t)
	g := w.group()
	g.Spec.Postgres = &forestall.PostgresSpec{Sync: new(1)}
	g.Sync = forestall.SyncState{Writer: "shop-1", Index: 1, Ordered: forestall.SyncSet{K: 1, Members: []forestall.ResourceID{"shop-2"}}}
	before := MissingSyncStandbys(w.s, g)
	w.must(fsm.Transition{Resource: "shop-2", Trigger: fsm.TriggerFail, Hard: true})
	if after := MissingSyncStandbys(w.s, g); before != 0 || after != 1 {
		t.Errorf("missing: %d before the failure, %d after it", before, after)
	}
}
