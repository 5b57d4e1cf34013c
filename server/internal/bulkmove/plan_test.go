package bulkmove

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/statetest"
	"github.com/forestall/forestall/server/scheduler"
)

func TestPlanCountsSlotThatRunningOperationWillTake(t *testing.T) {
	placing := statetest.Provisioning(forestall.Running, statetest.Noon)
	placing.Operation.ID, placing.Operation.Group, placing.Operation.Destination, placing.Operation.Node = "op2", "blog", "blog-1", "n2"
	up := scheduler.NodeObservation{Connected: true, Alive: true}
	for slots, want := range map[int]string{1: Blocked, 2: Pending} {
		in := Input{
			Now:  statetest.Noon.Add(time.Minute),
			View: scheduler.View{Since: statetest.Noon, Nodes: map[forestall.NodeID]scheduler.NodeObservation{"n1": up, "n2": up}},
			State: statetest.Build(t, statetest.Serving(
				fsm.PutNode{Node: forestall.Node{ID: "n2", Environment: "east", Address: "10.0.0.2", Slots: slots, InstanceID: "i2"}},
				fsm.PutGroup{Spec: forestall.GroupSpec{ID: "blog", Kind: forestall.Service, Driver: "fake", Home: "east", WriterPolicy: forestall.Multi}},
				placing, fsm.SetHold{Hold: forestall.Hold{Mode: forestall.Maintenance, Scope: forestall.ScopeNode, Name: "n1", Actor: "operator", Reason: "test"}},
			)...),
		}
		drain := fsm.Move{MoveRequest: fsm.MoveRequest{ID: "drain-1", Kind: fsm.MoveDrain, Environment: "east", Node: "n1", RequestedBy: "operator", Reason: "test"}}
		if steps := Plan(in, JobOf(in, drain), nil); len(steps) != 1 || steps[0].State != want {
			t.Errorf("%d slots: got %+v, want one %s step", slots, steps, want)
		}
	}
}

func TestSwitchoverThatWaitsForALostDestinationIsStuck(t *testing.T) {
	var p planner
	p.Now = time.Now()
	for step, want := range map[string]bool{"drain": false, "fence-lost-6": true} {
		op := forestall.Operation{Kind: forestall.Switchover, NoReturn: want, Step: step, Steps: []forestall.StepRecord{{Name: step, Began: p.Now.Add(-time.Hour)}}}
		if got := p.stuck(op); got != want {
			t.Errorf("step %s: got %t, want %t", step, got, want)
		}
	}
}
