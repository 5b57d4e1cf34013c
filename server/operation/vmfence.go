package operation

import (
	"fmt"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// fenceVM waits for proof that the failed VM has stopped. A timeout is never proof.
func (r run) fenceVM() Step {
	node, seen, manual := r.src.Node, r.v.Seen[r.src.ID], r.op.Manual
	t := r.task(forestall.VerbFence, r.src, settleLimit)
	t.How = forestall.FenceImmediate
	res, done, failure := r.outcome(t)
	switch {
	case done && failure == "" && res.Empty:
		return r.moved(fsm.ProofSelfFence, res.Message)
	case r.v.PoweredOff[node] != "":
		return r.moved(fsm.ProofPower, r.v.PoweredOff[node])
	case manual != nil && manual.PoweredOff == node && !r.reachable(r.src) && !seen.At.After(r.op.CreatedAt):
		return r.moved(fsm.ProofPower, fmt.Sprintf("%s confirmed that %s is powered off", r.op.RequestedBy, node))
	case !r.reachable(r.src):
		return r.fenceLostHost()
	}
	if spared := r.avoidKill(); spared != nil {
		return *spared
	}
	if done && r.since() >= r.backoff("fence") {
		return do(r.nextAttempt("fencing not confirmed: %s", failure))
	}
	step := r.inFlight(t, res)
	switch {
	case min(r.now.Sub(StepStart(r.op)), r.now.Sub(r.v.Since)) <= agentStopsWithin || r.justReturned(node):
	case r.op.RequestedBy == fsm.ActorPlanner && !r.unmanageable():
		step.Waiting += fmt.Sprintf("; not powering off %s, because its agent is reporting; run forestall group failover %s to power it off with all its guests", node, r.op.Group)
	default:
		step.PowerOff, step.Successor = r.src.ID, r.op.Node
	}
	return step
}

// fenceLostHost asks for the power-off of a host whose agent is not reporting.
func (r run) fenceLostHost() Step {
	off := r.v.Contact[r.src.Node].PoweredOff
	if r.op.RequestedBy == fsm.ActorPlanner && !off {
		if spared := r.avoidPowerOff(); spared != nil {
			return *spared
		}
	}
	step := wait("no proof that %s has stopped; %s", r.src.ID, r.fenceHint(r.src))
	// A new leader may not have the agent's report yet.
	if off || min(r.now.Sub(StepStart(r.op)), r.now.Sub(r.v.Since)) > freshFor && !r.justReturned(r.src.Node) {
		step.PowerOff, step.Successor = r.src.ID, r.op.Node
	}
	return step
}

// unmanageable reports whether the VM fails its probes on all nodes, while its agent reports but cannot find out
// its state. An agent that has just returned may be about to. The host must run no guest at all, because a
// power-off would end unmanaged guests, or the VM during a reboot.
func (r run) unmanageable() bool {
	seen := r.v.Seen[r.src.ID]
	return seen.Running == "unknown" && seen.Failing && seen.Report != nil && seen.Report.NoGuests && !r.justReturned(r.src.Node)
}

// avoidKill returns the step to take instead of telling a reporting agent to destroy the VM, or nil.
// An agent that has just returned connects before it reports that the VM is still running.
func (r run) avoidKill() *Step {
	seen := r.v.Seen[r.src.ID]
	current := seen.At.After(r.op.CreatedAt)
	d, _ := r.s.Decision(r.op.Decision)
	switch {
	case r.op.Manual != nil, current && seen.Running == "no":
		return nil
	case d.Class == fsm.ClassImpaired && seen.Evidence != nil && !seen.Evidence.Service.DueSince.IsZero():
		return nil
	case current && d.Class == fsm.ClassLostStorage && r.v.Guest == forestall.GuestFailing:
		return nil
	case current && seen.Running == "yes", seen.Reached:
		return new(r.abort("%s is running on %s", r.src.ID, r.src.Node))
	case r.unmanageable():
		return nil
	}
	return new(wait("%s has not reported whether %s is running; check its libvirtd, or run forestall group failover %s", r.src.Node, r.src.ID, r.op.Group))
}
