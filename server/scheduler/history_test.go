package scheduler

import (
	"fmt"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// runManualDrill adds a short, successful manual drill to the group's history.
func (w *world) runManualDrill() {
	w.now = w.now.Add(5 * time.Second)
	w.ops++
	id := forestall.OperationID(fmt.Sprintf("zz-%d", w.ops))
	w.must(fsm.StartOperation{Operation: forestall.Operation{ID: id, Kind: forestall.Drill, Group: "shop", Destination: "shop-2", State: forestall.Running, Step: "drill", RequestedBy: "ann"}})
	w.now = w.now.Add(5 * time.Second)
	w.must(fsm.EndOperation{ID: id, State: forestall.Succeeded})
}

// stepClockBack simulates a new leader whose clock is behind that of the previous leader.
func (w *world) stepClockBack(by time.Duration) {
	w.now = w.now.Add(-by)
	for _, s := range w.reports {
		s.score.At, s.seen.At = w.now, w.now
	}
	for id, s := range w.v.Scores {
		s.At = w.now
		w.v.Scores[id] = s
	}
}

const awaitingApproval = `group shop standby=west:always allow=switchover:approve
carrier shop-1 east-1
see shop-1 score=5
tick 1
done
see shop-2 score=2
tick 120
see shop-1 score=90 cause=host
tick 4
`

func TestOperatorRejectionSurvivesClockStepBack(t *testing.T) {
	for _, back := range []time.Duration{0, 2 * time.Minute} {
		w := newWorld(t)
		w.play(awaitingApproval)
		if len(w.s.RunningOperations()) != 1 {
			t.Fatalf("nothing was proposed\n%s", w.out.String())
		}
		w.play("cancel\n")
		w.runManualDrill()
		w.stepClockBack(back)
		w.out.Reset()
		w.play("tick 5\n")
		if len(w.s.RunningOperations()) > 0 {
			t.Errorf("clock set back by %s: proposed again 10 s after an operator cancelled it\n%s", back, w.out.String())
		}
	}
}

func TestPreemptedProposalIsProposedAgain(t *testing.T) {
	w := newWorld(t)
	w.play(awaitingApproval)
	proposed := w.s.RunningOperations()[0]
	w.must(fsm.StartOperation{Operation: forestall.Operation{ID: "by-hand", Kind: forestall.Deprovision, Group: "shop", State: forestall.Running, Step: "x", RequestedBy: "ann"}})
	w.must(fsm.EndOperation{ID: "by-hand", State: forestall.Succeeded})
	if o, _ := w.s.Operation(proposed.ID); o.GaveWayTo != "by-hand" {
		t.Fatalf("%s is %s and gave way to %q", o.ID, o.State, o.GaveWayTo)
	}
	w.play("tick 2\n")
	if len(w.s.RunningOperations()) != 1 {
		t.Errorf("the switchover was not proposed again\n%s", w.out.String())
	}
}

func TestUnapprovedDrillIsWithdrawnForSwitchover(t *testing.T) {
	for _, allow := range []string{"", " allow=switchover:approve"} {
		w := newWorld(t)
		w.play("group shop standby=west:always drill=20m allow=drill:approve" + allow + "\ncarrier shop-1 east-1\nsee shop-1 score=5\ntick 1\ndone\nsee shop-2 score=2\ntick 12\napprove\ndone\nlater 11m\ntick 34\n")
		ops := w.s.RunningOperations()
		if len(ops) != 1 || ops[0].Kind != forestall.Drill || ops[0].State != forestall.AwaitingApproval {
			t.Fatalf("no drill was proposed: %+v\n%s", ops, w.out.String())
		}
		w.play("see shop-1 score=90 cause=host\ntick 6\n")
		if ops := w.s.RunningOperations(); len(ops) != 1 || ops[0].Kind != forestall.Switchover {
			t.Errorf("allow %q: %+v\n%s", allow, ops, w.out.String())
		}
	}
}

func TestNoScaleUpOutsideHomeEnvironment(t *testing.T) {
	w := newWorld(t)
	w.play("group shop instances=1\ncarrier shop-1 west-1\nsee shop-1 score=5\ntick 15\ngroup shop instances=2\ntick 60\n")
	if n := len(w.s.ResourcesOf("shop")); n != 1 {
		t.Errorf("the group has %d resources after a manual move, want 1\n%s", n, w.out.String())
	}
}
