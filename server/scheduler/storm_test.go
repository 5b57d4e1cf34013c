package scheduler

import (
	"fmt"
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// newFleet returns a world with n services in east, alternating between its two hosts. Each has a
// standby in west.
func newFleet(t *testing.T, n int, options string) *world {
	w := newWorld(t)
	for node := range w.s.Nodes() {
		node.Slots = 32
		w.must(fsm.PutNode{Node: node})
	}
	for i := range n {
		w.play(fmt.Sprintf("group g%d standby=west:always %s\ncarrier g%[1]d-1 east-%[3]d\nsee g%[1]d-1 score=5\n", i, options, i%2+1))
	}
	w.play("tick 1\ndone\n")
	for i := range n {
		w.play(fmt.Sprintf("see g%d-2 score=2\n", i))
	}
	w.play("tick 200\n")
	return w
}

func (w *world) each(from, to int, format string) {
	for i := from; i < to; i++ {
		w.play(fmt.Sprintf(format+"\n", i))
	}
}

func (w *world) wantStorm(want bool, when string) {
	w.t.Helper()
	if got := len(w.s.Storms()) > 0; got != want {
		w.t.Fatalf("%s: storm mode is %t\n%s", when, got, w.out.String())
	}
}

func (w *world) running(kind forestall.OperationKind) (groups []forestall.GroupID) {
	for _, op := range w.s.RunningOperations() {
		if op.Kind == kind {
			groups = append(groups, op.Group)
		}
	}
	return groups
}

func TestLostEnvironmentFailsOverConcurrently(t *testing.T) {
	w := newFleet(t, 10, "")
	w.each(0, 10, "see g%d-1 running=unknown failing=west-1,west-2")
	w.play("tick 4\n")
	w.wantStorm(true, "after the loss")
	if got := w.running(forestall.Failover); len(got) != 10 {
		t.Errorf("failovers: %v\n%s", got, w.out.String())
	}
}

func TestStormModeThresholds(t *testing.T) {
	for _, c := range []struct {
		degraded []int
		total    int
		want     bool
	}{{[]int{0, 1}, 4, false}, {[]int{0, 1, 2}, 15, true}, {[]int{0, 1, 2}, 16, false}, {[]int{0, 2, 4, 6}, 8, false}} {
		w := newFleet(t, c.total, "autonomy=auto")
		for _, i := range c.degraded {
			w.each(i, i+1, "see g%d-1 score=50 cause=host")
		}
		w.play("tick 5\n")
		w.wantStorm(c.want, fmt.Sprint(c.degraded, " of ", c.total))
	}
}

func TestStormModeIgnoresWorkloadAndLongTermForecasts(t *testing.T) {
	for forecast, want := range map[string]bool{
		"cause=workload limit=workload": false,
		"cause=workload median=10m":     false,
		"cause=host median=3h long=4h":  false,
		"cause=host median=10m":         true,
		"cause=workload":                true,
	} {
		w := newFleet(t, 8, "autonomy=auto")
		w.each(0, 3, "see g%d-1 score=50 "+forecast)
		w.play("tick 5\n")
		w.wantStorm(want, forecast)
		w.play("see g3-1 score=50 cause=host\ntick 5\n")
		w.wantStorm(want, forecast+", and one more degraded resource")
	}
}

func TestStormModeIgnoresReportingGapsAndOldFailures(t *testing.T) {
	w := newFleet(t, 10, "")
	w.each(0, 10, "silent g%d-1")
	w.play("tick 20\n")
	w.wantStorm(false, "without reports")
	w.each(0, 10, "see g%d-1 score=5")
	w.each(0, 2, "see g%d-1 score=50 cause=host")
	w.play("tick 130\n")
	w.each(2, 3, "see g%d-1 score=50 cause=host")
	w.play("tick 5\n")
	w.wantStorm(false, "with two old faults and a new one")
}

func TestStormModeEndsAfterAHealthyPeriod(t *testing.T) {
	w := newFleet(t, 4, "")
	w.each(0, 4, "see g%d-1 score=50 cause=host")
	w.play("tick 600\n")
	w.wantStorm(true, "while the resources are degraded")
	w.each(0, 4, "see g%d-1 score=5")
	w.play("tick 100\n")
	w.wantStorm(true, "shortly after their recovery")
	w.play("tick 60\n")
	w.wantStorm(false, "after the healthy period")
}

func TestHigherPriorityGroupGetsLastSlot(t *testing.T) {
	w := newWorld(t)
	w.play("group a\ngroup b\ncarrier a-1 east-1\ncarrier b-1 east-1\nsee a-1 score=5\nsee b-1 score=5\n")
	node, _ := w.s.Node("east-2")
	node.Slots = 1
	b, _ := w.s.Group("b")
	b.Spec.Priority = 1
	w.must(fsm.PutNode{Node: node}, fsm.PutGroup{Spec: b.Spec})
	w.v.Nodes["east-1"] = situation.NodeObservation{}
	w.play("see a-1 running=unknown failing=west-1,west-2\nsee b-1 running=unknown failing=west-1,west-2\ntick 3\n")
	if got := w.running(forestall.PreProvision); len(got) != 1 || got[0] != "b" {
		t.Errorf("replaced: %v\n%s", got, w.out.String())
	}
}

func TestDependenciesFailOverFirst(t *testing.T) {
	w := newFleet(t, 3, "")
	for i := range 2 { // g0 needs g1, which needs g2
		g, _ := w.s.Group(forestall.GroupID(fmt.Sprint("g", i)))
		g.Spec.DependsOn = []forestall.GroupID{forestall.GroupID(fmt.Sprint("g", i+1))}
		w.must(fsm.PutGroup{Spec: g.Spec})
	}
	w.each(0, 2, "see g%d-1 running=unknown failing=west-1,west-2")
	w.play("tick 1\nsee g2-1 running=unknown failing=west-1,west-2\ntick 5\n")
	for _, want := range []forestall.GroupID{"g2", "g1"} {
		if got := w.running(forestall.Failover); len(got) != 1 || got[0] != want {
			t.Fatalf("failovers: %v, want %s\n%s", got, want, w.out.String())
		}
		if want == "g2" {
			w.play("done\ntick 1\n")
		}
	}
	w.play("tick 60\n") // the failover of g1 is stuck
	if got := w.running(forestall.Failover); len(got) != 2 {
		t.Errorf("failovers: %v\n%s", got, w.out.String())
	}
}
