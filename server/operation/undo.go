package operation

import (
	"slices"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

// undo puts everything back as it was (rule 4).
func (r run) undo() Step {
	undone := fsm.EndOperation{ID: r.op.ID, State: forestall.Undone}
	for i, st := range slices.Backward(r.op.Steps) {
		if st.Name == "undo" && i > 0 {
			undone.Error = r.op.Steps[i-1].Message
			break
		}
	}
	switch {
	case r.op.Relocates():
		return r.relocate()
	case r.op.Kind == forestall.Remedy:
		return r.stopRemedy(undone)
	case r.op.Kind == forestall.RollingRestart:
		return r.stopRollingRestart(undone)
	case r.op.Kind == forestall.Rollout:
		return r.takeBack(undone)
	case slices.Contains([]forestall.OperationKind{forestall.Switchover, forestall.Failback, forestall.Failover}, r.op.Kind):
		return r.goBack(undone)
	case r.rejoins(), r.op.Kind == forestall.PreProvision && r.steps("provision") == 0: // it existed before
		return r.left(undone)
	case (r.adopts() || r.adoptsReplica()) && r.dst.Claim == r.op.ID && r.dst.Phase != forestall.Quarantine:
		return r.retire(undone.Error, undone) // its driver gives it back as it runs
	case r.op.Kind == forestall.PreProvision && r.dst.Claim == r.op.ID && r.dst.Phase != forestall.Quarantine:
		return r.cutShort(r.retire(undone.Error, undone))
	case r.op.Kind == forestall.Deprovision && r.dst.Phase == forestall.Retiring:
		return r.retire(undone.Error, undone)
	}
	return do(undone)
}

// cutShort has a fence go before the order of s: it ends a provisioning that is
// still under way, behind which the order would wait until it timed out.
func (r run) cutShort(s Step) Step {
	if len(s.Tasks) == 0 {
		return s
	}
	cut := r.task(forestall.VerbFence, r.dst, undoWithin)
	cut.ID += "-cut"
	s.Tasks = append([]forestall.Task{cut}, s.Tasks...)
	return s
}

// stranded reports that the way back is worse: the source has failed, and the
// destination serves.
func (r run) stranded() bool {
	return r.src.Health == forestall.HealthFailed && r.dst.IsActive() && r.dst.Health != forestall.HealthFailed
}

// goBack undoes a move: the source takes work again, then it gets the earlier
// weights, then the destination is a standby as before.
func (r run) goBack(undone fsm.EndOperation) Step {
	if r.stranded() {
		return r.goOn()
	}
	if r.single() && r.src.Phase == forestall.Fencing {
		return r.regrant(undone)
	}
	if why := r.unseen(); why != "" && r.waited() < undoWithin {
		return wait("%s", why)
	}
	var c []fsm.Command
	if before := r.earlier(); before != nil {
		if back := r.route(*before, r.g.Epoch); !routing.SameWeights(r.g.Route, back.Route) {
			c = append(c, back)
		}
	}
	if step, pending := r.revertCommands(&undone); pending {
		step.Commands = c // routers leave the destination before it is deactivated
		return step
	}
	if r.src.Phase == forestall.Draining {
		if r.src.Health != forestall.HealthFailed { // it was asked to take no new work
			t := r.task(forestall.VerbActivate, r.src, undoWithin)
			res, done, bad := r.outcome(t)
			switch {
			case !done && r.waited() < undoWithin && r.dst.Health == forestall.HealthFailed && len(c) > 0:
				return do(c...) // even a source that drains is better than that
			case !done && r.waited() < undoWithin:
				return r.inFlight(t, res)
			case !done:
				undone.Error += "; the source did not confirm that it accepts traffic again"
			case bad != "":
				undone.Error += "; the source could not be reactivated: " + bad
			}
		}
		back := r.order(r.src.ID, fsm.TriggerRollBack, "rolled back")
		back.Phase = forestall.Steady
		c = append(c, back)
	}
	if r.dst.Phase == forestall.Activating || r.dst.IsActive() {
		back := r.order(r.dst.ID, fsm.TriggerRollBack, "rolled back")
		back.Role, back.Phase = forestall.RoleStandby, forestall.Steady
		c = append(c, back)
	}
	if r.op.Kind == forestall.Rollout {
		return do(append(c, r.advance("empty", "%s", undone.Error))...)
	}
	return do(append(c, undone)...)
}

// earlier is the route as it was before the operation. What a rollout takes back may
// finish what it has begun, and then goes from the route.
func (r run) earlier() *forestall.Route {
	if r.op.Restore == nil {
		return nil
	}
	before := routing.Restore(r.g.Route, *r.op.Restore)
	for _, res := range []forestall.Resource{r.dst, r.base} {
		if r.op.Kind == forestall.Rollout && (res.IsActive() || res.Phase == forestall.Baseline) {
			before = routing.Drain(routing.Ahead(before, res.ID, res.Address), res.ID, r.op.StepSince.Add(r.spec.Policy.DrainTimeout.D()))
		}
	}
	return &before
}

// unseen says why the source does not get its weights back yet: while the
// destination serves, it must have been heard of first (rule 4 bounds that).
func (r run) unseen() string {
	if !r.dst.IsActive() || r.dst.Health == forestall.HealthFailed || r.src.Health == forestall.HealthFailed {
		return ""
	}
	switch s, ok := r.v.Seen[r.src.ID]; {
	case !ok || r.now.Sub(s.At) > freshFor:
		return "waiting for a report about " + string(r.src.ID) + " before restoring its traffic"
	case s.Running == "no":
		return string(r.src.ID) + " is not running, so its traffic cannot be restored yet: " + s.Why
	}
	return ""
}

// goOn is for what cannot go back, since the source failed and the destination
// serves: the move becomes a failover, or is one again.
func (r run) goOn() Step {
	if h, _, held := r.hold(); held {
		return wait("%s: not rolled back, because %s has failed and %s is serving", words(h), r.src.ID, r.dst.ID)
	}
	return r.escalate()
}
