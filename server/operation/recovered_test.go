package operation

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// A start makes the commits visible that were waiting for a standby.
func TestStartOfPrimarySuspendsItsGuaranteeUntilAStandbyHasItsLog(t *testing.T) {
	fail := fsm.Transition{Resource: "shop-1", Trigger: fsm.TriggerFail, Hard: true, Reason: "it exited"}
	crash := func(w *world) {
		w.procs["shop-1"].running, w.procs["shop-1"].writes = false, false
		w.must(fail)
	}
	for name, start := range map[string]func(*world){
		"restart": func(w *world) {
			crash(w)
			if err := w.start(forestall.Restart, fsm.ActorPlanner, func(op *forestall.Operation) { op.Source = "shop-1" }); err != nil {
				w.t.Fatal(err)
			}
		},
		"rollback of a switchover": func(w *world) {
			w.procs["shop-1"].hidesPosition = true
			w.move(forestall.Switchover, "alice")
			w.reach("stop")
		},
		"failover to the same server": func(w *world) {
			crash(w)
			w.agents["w1"].bad[forestall.VerbActivate], w.agents["w1"].forbids[forestall.VerbActivate] = "it cannot start", true
			w.move(forestall.Failover, fsm.ActorPlanner)
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := synchronous(t)
			start(w)
			w.runUntilIdle(2 * time.Minute)
			recovered := w.group().Sync.Recovered
			if w.primary() != "shop-1" || w.group().Sync.Held.K > 0 {
				t.Fatalf("%s is the primary, with %+v%s", w.primary(), w.group().Sync, w.out.String())
			}
			crash(w)
			for _, has := range []forestall.Position{{Timeline: recovered.Timeline - 1, Offset: recovered.Offset}, recovered} {
				w.v.Seen["shop-2"] = Observation{Running: "yes", At: w.now, Received: has}
				if step := Synchronize(w.s, shop, w.v, w.now); len(step.Commands) > 0 {
					w.must(step.Commands...)
				}
				if held := w.group().Sync.Held; held.K > 0 != (has == recovered) {
					t.Errorf("the standby is at %s of %s, and commits are guaranteed on: %s", has, recovered, held)
				}
			}
		})
	}
}

func TestPrimaryThatRunsAfterAFailedRestartLosesItsGuarantee(t *testing.T) {
	w := synchronous(t)
	w.procs["shop-1"].running, w.procs["shop-1"].writes = false, false
	w.must(fsm.Transition{Resource: "shop-1", Trigger: fsm.TriggerFail, Hard: true, Reason: "it exited"})
	w.agents["e1"].bad[forestall.VerbActivate] = "the result was lost"
	if err := w.start(forestall.Restart, fsm.ActorPlanner, func(op *forestall.Operation) { op.Source = "shop-1" }); err != nil {
		t.Fatal(err)
	}
	w.runUntilIdle(time.Minute)
	for _, role := range []forestall.Role{"", forestall.RoleStandby, forestall.RoleWriter} {
		w.now = w.now.Add(time.Second)
		w.v.Seen["shop-1"] = Observation{Running: "yes", Role: role, At: w.now}
		if step := Synchronize(w.s, shop, w.v, w.now); len(step.Commands) > 0 {
			w.must(step.Commands...)
		}
		if held := w.group().Sync.Held; held.K == 0 != (role == forestall.RoleWriter) {
			t.Errorf("with the role %q, commits are guaranteed on: %s", role, held)
		}
	}
}
