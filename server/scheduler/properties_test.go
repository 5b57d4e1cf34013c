package scheduler

import (
	"fmt"
	"testing"

	"pgregory.net/rapid"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// For any observations, the state machine accepts all commands from Assess and all operations
// from one Plan, and those operations stay within the budgets.
func TestPlansStayWithinTheBudgets(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := newWorld(t)
		for env := range w.s.Environments() {
			for n := range w.s.Nodes() {
				if n.Environment == env.ID {
					n.Slots = 20
					w.must(fsm.PutNode{Node: n})
				}
			}
		}
		groups := rapid.IntRange(2, 5).Draw(rt, "groups")
		for i := range groups {
			id := fmt.Sprintf("g%d", i)
			args := []string{"standby=west:always", "failure=" + rapid.SampledFrom([]string{"move", "restart"}).Draw(rt, "action")}
			if i > 0 && rapid.Bool().Draw(rt, "depends") {
				args = append(args, fmt.Sprintf("depends=g%d", rapid.IntRange(0, i-1).Draw(rt, "on")))
			}
			w.must(fsm.PutGroup{Spec: w.spec(id, args)})
			w.addActive(forestall.ResourceID(id+"-1"), forestall.NodeID(rapid.SampledFrom([]string{"east-1", "east-2", "west-1"}).Draw(rt, "node")))
			w.see(forestall.ResourceID(id+"-1"), []string{"score=5"})
		}
		w.step("tick", []string{"1"})
		w.operate("done", "")
		w.step("tick", []string{"1"})
		for range 3 {
			for r := range w.s.Resources() {
				switch rapid.IntRange(0, 4).Draw(rt, "fate") {
				case 0:
					w.see(r.ID, []string{"score=90", "cause=host", "signals=1"})
				case 1:
					w.see(r.ID, []string{"running=no"})
				case 2:
					w.see(r.ID, []string{"score=5", "running=yes", "failing="})
				case 3:
					w.see(r.ID, []string{"failing=west-1,west-2"})
				}
			}
			w.step("tick", []string{"2"})
			for _, env := range []forestall.EnvironmentID{"east", "west"} {
				fleet, domain := w.s.BudgetOf(fsm.PredictiveBudget, env)
				if fleet.Used > fleet.Limit || domain.Used > domain.Limit {
					rt.Fatalf("predictive %+v, in %s %+v\n%s", fleet, env, domain, w.out.String())
				}
			}
			if rapid.Bool().Draw(rt, "end them") {
				w.operate("done", "")
			}
		}
		if t.Failed() {
			rt.FailNow()
		}
	})
}
