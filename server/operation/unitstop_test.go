package operation

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestSystemdUnitGetsItsOwnStopTimeout(t *testing.T) {
	const unitTimeout = 5 * time.Minute
	w := newWorld(t, forestall.Multi)
	spec := w.group().Spec
	spec.Driver, spec.Systemd = "systemd", &forestall.SystemdSpec{}
	w.setSpec(spec)
	w.place("shop-1", "e1", "east", "")
	unit, _ := w.s.Resource("shop-1")
	op := forestall.Operation{Group: shop, Kind: forestall.Switchover, State: forestall.Running, Step: "stop", StepSince: w.now}
	op.Steps = []forestall.StepRecord{{Name: op.Step}}
	r := run{s: w.s, g: w.group(), spec: spec, src: unit, dst: unit, op: op, now: w.now.Add(unitTimeout)}
	r.v.Connected = map[forestall.NodeID]bool{unit.Node: true}
	r.v.Seen = map[forestall.ResourceID]Observation{unit.ID: {Running: "yes", At: r.now}}

	_, deletion := r.runUntilOK(forestall.VerbFence, nil)
	stop := r
	stop.op.Step = string(forestall.VerbFence)
	for name, step := range map[string]Step{"switchover": r.stopSource(), "stop": stop.stopInstance(), "deletion": deletion} {
		if len(step.Tasks) != 1 || step.Tasks[0].Timeout.D() <= unitTimeout {
			t.Errorf("a %s does not wait for the unit: %+v", name, step)
		}
	}
	if deadline := StepDeadline(w.s, op); !deadline.After(r.now) {
		t.Errorf("the switchover counts as stuck after %s", deadline.Sub(w.now))
	}

	r.v.Connected = nil
	if step := r.stopSource(); len(step.Commands) == 0 {
		t.Errorf("a switchover keeps waiting for an agent that is not connected: %+v", step)
	}
}
