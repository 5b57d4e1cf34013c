package operation

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

// Steps of a restore (docs/adr/0314). The others are fsm.StepStopForRestore and activate.
const (
	stepRestore = string(forestall.RestoreBackup)
	stepInstall = "install"
	stepRebuild = "rebuild"
	stepDone    = "done"
)

// restoreBackup recovers a backup beside the running primary. It then stops the primary, starts it
// on the recovered data in a new epoch, and rebuilds the standbys.
func (r run) restoreBackup() Step {
	switch r.verb() {
	case stepRestore:
		return r.stageRestore()
	case fsm.StepStopForRestore:
		return r.swapStep(forestall.VerbFence, func(res forestall.TaskResult) Step {
			return do(r.nextEpoch(fsm.ProofSelfFence, forestall.Position{}), r.advance(stepInstall, "%s", res.Message))
		})
	case stepInstall:
		return r.swapStep(forestall.VerbInstallRestore, func(res forestall.TaskResult) Step {
			return do(r.advance(string(forestall.VerbActivate), "%s", res.Message))
		})
	case string(forestall.VerbActivate):
		return r.swapStep(forestall.VerbActivate, r.serveRestored)
	case stepRebuild:
		return r.rebuildStandby()
	}
	for _, m := range r.s.ResourcesOf(r.op.Group) {
		if m.Phase == forestall.Quarantine && m.Epoch == r.g.Epoch { // only a rebuild gives a copy the new epoch
			return r.fail("the data was restored, but %s was not rebuilt: %s; it cannot be promoted until it has rejoined", m.ID, m.Reason)
		}
	}
	return do(r.end())
}

func (r run) restoreTask(verb forestall.TaskVerb, within time.Duration) forestall.Task {
	t := r.task(verb, r.src, within)
	t.Target, t.MinPosition = r.op.Target, forestall.Position{}
	return t
}

// failedDuringRestore reports whether the primary has failed since the operation began. The
// operation then ends at once, so that it does not delay a restart or a failover.
func (r run) failedDuringRestore() bool {
	return r.src.Health == forestall.HealthFailed && r.src.HealthSince.After(r.op.CreatedAt)
}

// copyFailure returns why the pending task that fills res with data is given up, or "".
func (r run) copyFailure(res forestall.Resource) string {
	switch {
	case r.failedDuringRestore():
		return fmt.Sprintf("the primary %s failed: %s", r.src.ID, r.src.Reason)
	case !r.v.Connected[res.Node] && min(r.waited(), r.now.Sub(r.v.Seen[res.ID].At)) > proveWithin:
		return fmt.Sprintf("the agent on %s stopped reporting", res.Node)
	case min(r.waited(), r.now.Sub(r.v.Progressed)) > provisionWithin:
		return fmt.Sprintf("no progress for %s", provisionWithin)
	}
	return ""
}

func (r run) stageRestore() Step {
	t := r.restoreTask(forestall.VerbStageRestore, copyWithin)
	res, done, failure := r.outcome(t)
	switch failure = cmp.Or(failure, r.copyFailure(r.src)); {
	case failure != "":
		return r.abort("%s; the group's data was not changed", failure)
	case !done || !r.v.Connected[r.src.Node]:
		return r.inFlight(t, res)
	}
	return do(r.advance(fsm.StepStopForRestore, "%s", res.Message), r.queueingRoute())
}

// discardRestore rolls back a restore. If the task is not delivered, the driver removes the
// recovered copy in a later epoch.
func (r run) discardRestore(undone fsm.EndOperation) Step {
	t := r.restoreTask(forestall.VerbDiscardRestore, undoWithin)
	if res, done, _ := r.outcome(t); !done && !r.failedDuringRestore() {
		return r.inFlight(t, res)
	}
	return do(undone)
}

// swapStep runs a task on the primary while clients are queued. No other member can take over, so
// it waits for the agent without a limit. After repeated errors the operation ends, which lets the
// planner restart the primary and the operator repeat the restore.
func (r run) swapStep(verb forestall.TaskVerb, then func(forestall.TaskResult) Step) Step {
	t := r.restoreTask(verb, provisionWithin)
	res := r.v.Tasks[t.ID]
	switch {
	case !res.Done:
		return r.inFlight(t, res)
	case res.OK && (res.Empty || verb != forestall.VerbFence):
		return then(res)
	case r.attempts() >= attemptsBeforeFence:
		return do(append(r.backInService(res), r.fail("step %s on %s failed: %s", r.verb(), r.src.ID, res.Message).Commands...)...)
	case r.since() < freshFor:
		return wait("%s; retrying after %s", res.Message, freshFor)
	case verb == forestall.VerbActivate: // the epoch may be revoked
		return do(r.nextEpoch(fsm.ProofSelfFence, forestall.Position{}), r.nextAttempt("%s", res.Message))
	}
	return do(r.nextAttempt("%s", res.Message))
}

// backInService returns the commands that route clients to the primary again.
func (r run) backInService(res forestall.TaskResult) []fsm.Command {
	back := r.transition(r.src.ID, fsm.TriggerRecover, "%s", res.Message)
	back.Phase, back.Address = forestall.Steady, res.Address
	if res.OK && r.src.Health == forestall.HealthFailed {
		back.Health = forestall.Unknown
	}
	return []fsm.Command{back, r.route(routing.Only(r.g.Route, r.src.ID, cmp.Or(res.Address, r.src.Address)), r.g.Epoch)}
}

func (r run) serveRestored(res forestall.TaskResult) Step {
	return r.rebuildNext(res.Message, r.backInService(res)...)
}

// rebuildNext commits c, ends the current step with message, and begins to rebuild the next
// standby. Standbys on unreachable nodes are left to the planner.
func (r run) rebuildNext(message string, c ...fsm.Command) Step {
	var next forestall.Resource
	var unreachable []string
	for _, m := range r.s.ResourcesOf(r.op.Group) {
		switch {
		case m.Claim != r.op.ID || m.Phase != forestall.Quarantine || r.verb() == stepRebuild && r.failedDuringRestore():
		case !r.v.Connected[m.Node]:
			unreachable = append(unreachable, string(m.ID))
		case next.ID == "" || next.Standby.NoSync && !m.Standby.NoSync: // commits may be waiting for a synchronous standby
			next = m
		}
	}
	if next.ID == "" {
		if unreachable != nil {
			message += "; quarantined until their agents are back: " + strings.Join(unreachable, ", ")
		}
		return do(append(c, r.advance(stepDone, "%s", message))...)
	}
	node, _ := r.s.Node(next.Node)
	begin := r.transition(next.ID, fsm.TriggerRejoin, "rebuilding as a standby of the restored %s", r.src.ID)
	begin.Health, begin.Phase, begin.Tier = forestall.Unknown, forestall.Provisioning, cmp.Or(r.spec.RuleFor(node).Tier, forestall.Hot)
	return do(slices.Concat(c, []fsm.Command{begin, r.newStepFor(stepRebuild, next, "%s", message)})...)
}

func (r run) rebuildStandby() Step {
	t := r.task(forestall.VerbProvision, r.dst, copyWithin)
	t.Source, t.From, t.Sync = r.src.Address, r.copySource(), r.initialSyncSet()
	res, done, failure := r.outcome(t)
	ready, why := r.ready(r.dst)
	switch failure = cmp.Or(failure, r.copyFailure(r.dst)); {
	case failure != "":
		back := r.transition(r.dst.ID, fsm.TriggerAbort, "%s", failure)
		back.Phase = forestall.Quarantine
		return r.rebuildNext(string(r.dst.ID)+" was not rebuilt: "+failure, back)
	case !done:
		return r.inFlight(t, res)
	case !ready || r.v.Seen[r.dst.ID].Replayed.CompareTimeline(res.Position) < 0:
		return r.awaitReady(cmp.Or(why, "its last report is from before the rebuild"))
	}
	return r.rebuildNext(fmt.Sprintf("%s: %s", r.dst.ID, res.Message), r.readyTransition())
}

// copiesData reports whether op is a restore whose current step takes longer with more data.
func copiesData(op forestall.Operation) bool {
	return op.Kind == forestall.RestoreBackup && (op.Step == stepRestore || strings.HasPrefix(op.Step, stepRebuild))
}
