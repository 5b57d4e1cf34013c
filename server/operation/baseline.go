package operation

import (
	"cmp"
	"fmt"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

// A rollout's baseline is a new instance of the old release. It starts together with the new
// release and gets the same share of traffic, so both are equally warm when they are compared.
// If the baseline has a problem, the rollout continues without it.

// baselineTaskOf returns the ID of the task that provisions or activates the baseline of op.
func baselineTaskOf(op forestall.Operation, verb forestall.TaskVerb) forestall.TaskID {
	return forestall.TaskID(fmt.Sprintf("%s.baseline-%s", op.ID, verb))
}

// pendingBaselineTask returns the baseline's first task that has not succeeded, and its result
// so far. The task has no verb once both have succeeded.
func (r run) pendingBaselineTask() (forestall.Task, forestall.TaskResult) {
	for _, t := range []forestall.Task{r.task(forestall.VerbProvision, r.base, r.startLimit(provisionWithin)), r.task(forestall.VerbActivate, r.base, activateWithin)} {
		t.ID, t.Source = baselineTaskOf(r.op, t.Verb), r.src.Address
		if res := r.v.Tasks[t.ID]; !res.Done || !res.OK {
			return t, res
		}
	}
	return forestall.Task{}, forestall.TaskResult{}
}

// manageBaseline starts the baseline alongside the new release. If the baseline becomes
// unhealthy, its traffic returns to the source.
func (r run) manageBaseline() Step {
	why, _ := r.baselineProblem()
	switch {
	case r.base.Phase == forestall.Provisioning:
		switch t, res := r.pendingBaselineTask(); {
		case t.Verb != "" && !res.Done:
			return Step{Tasks: []forestall.Task{t}}
		case t.Verb != "" || why != "":
			return Step{}
		}
		seen := r.v.Seen[r.base.ID]
		up := r.transition(r.base.ID, fsm.TriggerReady, "baseline for comparison with %s", r.dst.ID)
		up.Health, up.Phase, up.Address, up.ReadyAt = forestall.Healthy, forestall.Baseline, seen.Address, seen.At
		return do(up)
	case why == "" || routing.Weight(r.g.Route, r.base.ID) == 0:
		return Step{}
	case r.verb() == "ramp": // restart the step, to allow time for a comparison with the source
		return do(r.shiftToRelease(r.op.Weight, r.dst.Address, r.fallbackNote(why))...)
	}
	return do(r.route(r.routeWithoutBaseline(), r.g.Epoch))
}

// baselineProblem returns why the new release cannot be compared with the baseline, or "" if
// it can or the rollout has none. pending is true if the baseline may still start, because
// none of its tasks has failed.
func (r run) baselineProblem() (why string, pending bool) {
	switch b := r.base; {
	case b.ID == "":
		return "", false
	case b.Phase == forestall.Provisioning:
		if t, res := r.pendingBaselineTask(); t.Verb != "" {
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

// fallbackNote explains that the new release is compared with the source instead of the
// baseline.
func (r run) fallbackNote(why string) string {
	return fmt.Sprintf("comparing with %s for now: %s", r.src.ID, why)
}

// routeWithoutBaseline returns the route with the baseline's traffic given back to the source.
func (r run) routeWithoutBaseline() forestall.Route {
	return routing.Yield(r.g.Route, r.base.ID, r.src.ID, r.now.Add(r.spec.Policy.DrainTimeout.D()))
}

// rolloutRoute shifts percent of the source's traffic to the new release. A healthy baseline
// gets the same share, as long as the source has that much left.
func (r run) rolloutRoute(percent int, address string) forestall.Route {
	next := routing.Shift(r.routeWithoutBaseline(), r.src.ID, r.dst.ID, address, percent)
	if why, _ := r.baselineProblem(); why == "" && r.base.Phase == forestall.Baseline {
		next = routing.Match(next, r.src.ID, r.dst.ID, r.base.ID, r.base.Address)
	}
	return next
}

// IsLeftover reports whether res was left behind by an operation that has ended and must be
// removed.
func IsLeftover(res forestall.Resource) bool {
	return res.Phase == forestall.Retiring && res.Claim == ""
}

// removalAttempts is how often per minute the leader tries to remove a leftover resource.
// Several attempts may be needed: the failover that left it behind may raise the epoch more
// than once, and the agent rejects a task from an earlier epoch.
const removalAttempts = 4

// removalSteps returns placeholder operations from which the task IDs for draining, stopping and
// removing the leftover resource res are derived. The removal steps get new names every minute
// until one succeeds. The IDs include a timestamp, because an agent's journal may hold results
// for an earlier resource of the same name.
func removalSteps(res forestall.Resource, now time.Time) []forestall.Operation {
	id := forestall.OperationID(fmt.Sprintf("%s-%d", res.ID, res.PhaseSince.Unix()))
	drain := forestall.Operation{ID: id, Group: res.Group, Step: string(forestall.VerbDrain), StepSince: res.PhaseSince}
	stop, retire := drain, drain
	stop.Step = string(forestall.VerbFence)
	retire.Step = fmt.Sprintf("retire-%d", now.Sub(res.PhaseSince)/retireWithin)
	steps := []forestall.Operation{drain, stop, retire}
	for n := 1; n < removalAttempts; n++ {
		again := retire
		again.Step += fmt.Sprintf("-%d", n)
		steps = append(steps, again)
	}
	return steps
}

// ClearTasks returns the IDs of the tasks whose results RemoveLeftover needs at now.
func ClearTasks(res forestall.Resource, now time.Time) []forestall.TaskID {
	var ids []forestall.TaskID
	for _, step := range removalSteps(res, now) {
		ids = append(ids, TaskOf(step))
	}
	return ids
}

// RemoveLeftover drains and removes a resource for which IsLeftover is true. It does not block
// the group's next operation, and a pause, maintenance or kill switch does not stop it.
func RemoveLeftover(s fsm.State, res forestall.Resource, v View, now time.Time) Step {
	g, _ := s.Group(res.Group)
	steps := removalSteps(res, now)
	r := run{s: s, op: steps[0], g: g, spec: g.Spec.WithDefaults(), dst: res, v: v, now: now}
	if res.Address != "" { // the baseline may have served traffic
		if waiting, msg := r.drainResource(res); msg == "" {
			return waiting
		}
		r.op = steps[1] // one task for the whole stop, because another would repeat the signal
		stop := r.task(forestall.VerbFence, res, stopLimit(r.spec))
		if got := v.Tasks[stop.ID]; !got.Done && r.spec.Process != nil && r.since() < (r.spec.Policy.DrainTimeout+stop.Timeout).D() {
			return r.inFlight(stop, got)
		}
	}
	for _, r.op = range steps[2:] {
		if got := v.Tasks[TaskOf(r.op)]; !got.Done || got.OK {
			break
		}
	}
	t := r.task(forestall.VerbDeprovision, res, retireWithin)
	if v.Tasks[t.ID].OK {
		return do(fsm.RemoveResource{Resource: res.ID})
	}
	return r.withFenceFirst(r.inFlight(t, v.Tasks[t.ID]))
}
