package reconcile

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/statetest"
	"github.com/forestall/forestall/server/scheduler"
)

func TestOneBrokenProbingNodeIsNoOutage(t *testing.T) {
	s, nodes := statetest.Build(t, statetest.Serving()...), []forestall.NodeID{"n3", "n2", "n1"}
	for failing, want := range []bool{false, false, true, true} {
		v := scheduler.View{Seen: map[forestall.ResourceID]scheduler.Observation{"shop-1": {FailingFrom: nodes[:failing], PassingFrom: nodes[failing:]}}}
		if got := isDown(s, v, "shop"); got != want {
			t.Errorf("probes fail from %d of 3 nodes: down is %t", failing, got)
		}
	}
}

func TestPendingApprovalsPostponeNoPlan(t *testing.T) {
	for state, want := range map[forestall.OperationState]bool{forestall.Running: true, forestall.AwaitingApproval: false} {
		commands := statetest.Base()
		for i := range passSize + 1 {
			g, start := commands[3].(fsm.PutGroup), statetest.Provisioning(state, statetest.Noon)
			g.Spec.ID = forestall.GroupID(fmt.Sprint("g", i))
			op := &start.Operation
			op.ID, op.Group, op.Destination = forestall.OperationID(g.Spec.ID), g.Spec.ID, forestall.ResourceID(g.Spec.ID+"-1")
			commands = append(commands, g, start)
		}
		r := &rack{t: t, s: statetest.Build(t, commands...), now: statetest.Noon}
		r.elect()
		view, _ := r.loop.score(r.s.GroupIDs(), r.now)
		if got := r.loop.triage.postpones(r.s, view, "g0", r.now); got != want {
			t.Errorf("many operations are %s: postponed is %t", state, got)
		}
	}
}

func TestPriorityOrdersMoreChangesThanFitInAPass(t *testing.T) {
	commands := statetest.Base()
	for i := range maxPass + 1 {
		g := commands[3].(fsm.PutGroup)
		if g.Spec.ID = forestall.GroupID(fmt.Sprint("g", i)); i == maxPass {
			g.Spec.ID, g.Spec.Priority = "urgent", 10
		}
		commands = append(commands, g)
	}
	r := &rack{t: t, s: fsm.New(), now: statetest.Noon}
	r.commit(fsm.InitCluster{ID: "test", LeaseTTL: 4 * time.Second, Rules: fsm.Newest})
	r.commit(commands...)
	r.elect()
	if !slices.Contains(r.loop.takeChanged(r.s.GroupIDs()), "urgent") {
		t.Error("the group with the highest priority waits for the second pass")
	}
}
