package operation

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

// undo returns the next step of a rollback (safety rule 4).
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
	case r.op.Kind == forestall.RestoreBackup:
		return r.discardRestore(undone)
	case r.op.Kind == forestall.StopVM:
		return r.undoStop(undone)
	case r.op.Kind == forestall.Remedy:
		return r.stopRemedy(undone)
	case r.op.Kind == forestall.RollingRestart:
		return r.stopRollingRestart(undone)
	case r.op.Kind == forestall.Rollout:
		return r.undoRollout(undone)
	case slices.Contains([]forestall.OperationKind{forestall.Switchover, forestall.Failback, forestall.Failover}, r.op.Kind):
		return r.undoMove(undone)
	case r.op.Kind == forestall.PreProvision && r.steps("provision") == 0 && r.dst.Phase == forestall.Activating:
		return do(r.transition(r.dst.ID, fsm.TriggerRollBack, "%s", undone.Error), undone)
	case r.isRejoin(), r.op.Kind == forestall.PreProvision && r.steps("provision") == 0: // the resource existed before the operation
		return r.endRejoin(undone)
	case (r.adopts() || r.adoptsReplica()) && r.dst.Claim == r.op.ID && r.dst.Phase != forestall.Quarantine:
		return r.retire(undone.Error, undone) // the driver releases the adopted resource and leaves it running
	case r.op.Kind == forestall.PreProvision && r.dst.Claim == r.op.ID && r.dst.Phase != forestall.Quarantine:
		return r.withFenceFirst(r.retire(undone.Error, undone))
	case r.op.Kind == forestall.Deprovision && r.dst.Phase == forestall.Retiring:
		return r.retire(undone.Error, undone)
	}
	return do(undone)
}

// withFenceFirst sends a fence task before the tasks of s. It interrupts a running provision
// task, behind which they would otherwise time out.
func (r run) withFenceFirst(s Step) Step {
	if len(s.Tasks) == 0 {
		return s
	}
	cut := r.task(forestall.VerbFence, r.dst, undoWithin)
	cut.ID += "-cut"
	s.Tasks = append([]forestall.Task{cut}, s.Tasks...)
	return s
}

// onlyDestinationWorks reports whether the source has failed and the destination serves, so
// that a rollback would cause an outage.
func (r run) onlyDestinationWorks() bool {
	return r.src.Health == forestall.HealthFailed && r.dst.IsActive() && r.dst.Health != forestall.HealthFailed
}

// undoMove rolls back a move. It reactivates the source, restores the earlier weights, and
// then makes the destination a standby again.
func (r run) undoMove(undone fsm.EndOperation) Step {
	if r.onlyDestinationWorks() {
		return r.continueAsFailover()
	}
	if r.single() && r.src.Phase == forestall.Fencing {
		return r.regrant(undone)
	}
	if why := r.sourceNotReady(); why != "" && r.waited() < undoWithin {
		return wait("%s", why)
	}
	var c []fsm.Command
	if before := r.rollbackRoute(); before != nil {
		if back := r.route(*before, r.g.Epoch); !routing.SameWeights(r.g.Route, back.Route) {
			c = append(c, back)
		}
	}
	if step, pending := r.revertCommands(&undone); pending {
		step.Commands = c // routers leave the destination before it is deactivated
		return step
	}
	if r.src.Phase == forestall.Draining {
		if r.src.Health != forestall.HealthFailed { // the drain made the source reject new work
			t := r.task(forestall.VerbActivate, r.src, undoWithin)
			res, done, failure := r.outcome(t)
			switch {
			case !done && r.waited() < undoWithin && r.dst.Health == forestall.HealthFailed && len(c) > 0:
				return do(c...) // a draining source is better than a failed destination
			case !done && r.waited() < undoWithin:
				return r.inFlight(t, res)
			case !done:
				undone.Error += "; the source did not confirm that it accepts traffic again"
			case failure != "":
				undone.Error += "; the source could not be reactivated: " + failure
			}
		}
		back := r.transition(r.src.ID, fsm.TriggerRollBack, "rolled back")
		back.Phase = forestall.Steady
		c = append(c, back)
	}
	if r.dst.Phase == forestall.Activating || r.dst.IsActive() {
		back := r.transition(r.dst.ID, fsm.TriggerRollBack, "rolled back")
		back.Role, back.Phase, back.Tier = forestall.RoleStandby, forestall.Steady, r.workerTier(r.dst)
		c = append(c, back)
	}
	if r.op.Kind == forestall.Rollout {
		return do(append(c, r.advance("empty", "%s", undone.Error))...)
	}
	return do(append(c, undone)...)
}

// rollbackRoute returns the route from before the operation. The instances of a rollout stay
// in it as draining endpoints, and are removed later.
func (r run) rollbackRoute() *forestall.Route {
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

// sourceNotReady returns why the source cannot get its traffic back yet, or "". While the
// destination serves, that requires a recent report about the source. Safety rule 4 limits the
// wait.
func (r run) sourceNotReady() string {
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

// continueAsFailover escalates a move that cannot be rolled back, because the source has
// failed and the destination serves.
func (r run) continueAsFailover() Step {
	if h, _, held := Hold(r.s, r.op, r.now); held {
		return wait("%s: not rolled back, because %s has failed and %s is serving", describeHold(h), r.src.ID, r.dst.ID)
	}
	return r.escalate()
}
