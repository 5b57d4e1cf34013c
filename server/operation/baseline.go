package operation

import (
	"cmp"
	"fmt"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

// The baseline of a rollout is a new copy of the old release, which begins with that of
// the new one and has as much work: so both are as warm when they are compared. None of
// its troubles is the rollout's, which then goes on as one without it.

// raises is the identity of the order to op's baseline by which it is brought up.
func raises(op forestall.Operation, verb forestall.TaskVerb) forestall.TaskID {
	return forestall.TaskID(fmt.Sprintf("%s.baseline-%s", op.ID, verb))
}

// raise is the order that the baseline has not carried out yet, and what is known of it;
// without a verb: it has carried out both.
func (r run) raise() (forestall.Task, forestall.TaskResult) {
	for _, t := range []forestall.Task{r.task(forestall.VerbProvision, r.base, provisionWithin), r.task(forestall.VerbActivate, r.base, activateWithin)} {
		t.ID, t.Source = raises(r.op, t.Verb), r.src.Address
		if res := r.v.Tasks[t.ID]; !res.Done || !res.OK {
			return t, res
		}
	}
	return forestall.Task{}, forestall.TaskResult{}
}

// attend brings the baseline up beside the new release, and has the source do its work
// again as soon as it is not well.
func (r run) attend() Step {
	why, _ := r.lacks()
	switch {
	case r.base.Phase == forestall.Provisioning:
		switch t, res := r.raise(); {
		case t.Verb != "" && !res.Done:
			return Step{Tasks: []forestall.Task{t}}
		case t.Verb != "" || why != "":
			return Step{}
		}
		seen := r.v.Seen[r.base.ID]
		up := r.order(r.base.ID, fsm.TriggerReady, "baseline for comparison with %s", r.dst.ID)
		up.Health, up.Phase, up.Address, up.ReadyAt = forestall.Healthy, forestall.Baseline, seen.Address, seen.At
		return do(up)
	case why == "" || routing.Weight(r.g.Route, r.base.ID) == 0:
		return Step{}
	case r.verb() == "ramp": // anew, so that there is time to compare with the source
		return do(r.give(r.op.Weight, r.dst.Address, r.instead(why))...)
	}
	return do(r.route(r.withdrawn(), r.g.Epoch))
}

// lacks says why the new release cannot be compared with its baseline; empty: it can, or
// is to have none. It may come when its orders have not failed.
func (r run) lacks() (why string, comes bool) {
	switch b := r.base; {
	case b.ID == "":
		return "", false
	case b.Phase == forestall.Provisioning:
		if t, res := r.raise(); t.Verb != "" {
			return fmt.Sprintf("%s of %s on %s: %s", t.Verb, b.ID, b.Node, cmp.Or(res.Message, "no response yet")), !res.Done
		}
		ready, why := r.ready(b)
		if ready {
			return "", false
		}
		return fmt.Sprintf("waiting for %s to become ready: %s", b.ID, why), true
	case b.Health != forestall.Healthy:
		return fmt.Sprintf("%s is %s: %s", b.ID, b.Health, b.Reason), false
	}
	return "", false
}

// instead says with whom the new release is compared while its baseline lacks something.
func (r run) instead(why string) string {
	return fmt.Sprintf("comparing with %s for now: %s", r.src.ID, why)
}

// withdrawn is the route without the baseline's share, which the source has again.
func (r run) withdrawn() forestall.Route {
	return routing.Yield(r.g.Route, r.base.ID, r.src.ID, r.now.Add(r.spec.Policy.DrainTimeout.D()))
}

// shares gives percent of the source's work to the new release, and as much to a baseline
// that is well, as long as the source has that much left.
func (r run) shares(percent int, address string) forestall.Route {
	next := routing.Shift(r.withdrawn(), r.src.ID, r.dst.ID, address, percent)
	if why, _ := r.lacks(); why == "" && r.base.Phase == forestall.Baseline {
		next = routing.Match(next, r.src.ID, r.dst.ID, r.base.ID, r.base.Address)
	}
	return next
}

// IsLeftover reports whether res was left behind by an operation that has ended and must be
// removed.
func IsLeftover(res forestall.Resource) bool {
	return res.Phase == forestall.Retiring && res.Claim == ""
}

// clearAttempts is the number of removals per minute. The failover that left a resource
// behind may raise the epoch more than once, and the agent rejects a task of an earlier one.
const clearAttempts = 4

// clearing are the steps by which res, which is Left, is removed at now. Those after the first are
// other ones each minute, for as long as it takes. Their names have the time in them: an
// agent remembers what it did for an earlier resource of the same name.
func clearing(res forestall.Resource, now time.Time) []forestall.Operation {
	id := forestall.OperationID(fmt.Sprintf("%s-%d", res.ID, res.PhaseSince.Unix()))
	drain := forestall.Operation{ID: id, Group: res.Group, Step: string(forestall.VerbDrain), StepSince: res.PhaseSince}
	retire := drain
	retire.Step = fmt.Sprintf("retire-%d", now.Sub(res.PhaseSince)/retireWithin)
	steps := []forestall.Operation{drain, retire}
	for n := 1; n < clearAttempts; n++ {
		again := retire
		again.Step += fmt.Sprintf("-%d", n)
		steps = append(steps, again)
	}
	return steps
}

// ClearTasks returns the IDs of the tasks whose results Clear needs at now.
func ClearTasks(res forestall.Resource, now time.Time) []forestall.TaskID {
	var ids []forestall.TaskID
	for _, step := range clearing(res, now) {
		ids = append(ids, TaskOf(step))
	}
	return ids
}

// RemoveLeftover drains and removes a resource for which Left is true. It does not block the
// group's next operation, and a pause, maintenance or kill switch does not stop it.
func RemoveLeftover(s fsm.State, res forestall.Resource, v View, now time.Time) Step {
	g, _ := s.Group(res.Group)
	steps := clearing(res, now)
	r := run{s: s, op: steps[0], g: g, spec: g.Spec.WithDefaults(), dst: res, v: v, now: now}
	if res.Address != "" { // it may have served
		if waiting, msg := r.emptied(res); msg == "" {
			return waiting
		}
	}
	for _, r.op = range steps[1:] {
		if got := v.Tasks[TaskOf(r.op)]; !got.Done || got.OK {
			break
		}
	}
	t := r.task(forestall.VerbDeprovision, res, retireWithin)
	if v.Tasks[t.ID].OK {
		return do(fsm.RemoveResource{Resource: res.ID})
	}
	return r.cutShort(r.inFlight(t, v.Tasks[t.ID]))
}
