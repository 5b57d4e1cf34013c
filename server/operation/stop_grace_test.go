package operation

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestRemovedInstanceGetsOneSignalAndItsWholeStopGrace(t *testing.T) {
	const grace = 5 * time.Minute
	w := serviceWorld(t, false)
	spec := w.group().Spec
	spec.Listen, spec.Process = nil, &forestall.ProcessSpec{Command: []string{"shop"}, StopGrace: forestall.Duration(grace)}
	w.setSpec(spec)
	left := forestall.Resource{ID: "shop-2", Group: shop, Node: "w2", Address: "10.0.0.2:80", Phase: forestall.Retiring, PhaseSince: w.now}
	v := View{Tasks: map[forestall.TaskID]forestall.TaskResult{ClearTasks(left, w.now)[0]: {Done: true, OK: true}}} // the drain
	first, later := RemoveLeftover(w.s, left, v, w.now).Tasks[0], RemoveLeftover(w.s, left, v, w.now.Add(grace)).Tasks[0]
	if first.Timeout.D() <= grace || later.ID != first.ID {
		t.Errorf("first %s with timeout %s, then %s", first.ID, first.Timeout, later.ID)
	}
	r := run{s: w.s, g: w.group(), spec: spec, src: left, dst: left, op: forestall.Operation{StepSince: w.now}, now: w.now}
	_, deletion := r.runUntilOK(forestall.VerbFence, nil)
	for name, step := range map[string]Step{"switchover": r.stopSource(), "removal": r.retire("", r.end()), "deletion": deletion} {
		if limit := step.Tasks[0].Timeout; limit.D() <= grace {
			t.Errorf("a %s allows %s", name, limit)
		}
	}
}
