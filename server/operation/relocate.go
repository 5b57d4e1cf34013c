package operation

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// A VM moves as one resource, by a live migration or by a restart after fencing.
// docs/adr/0305-vm-migration.md explains why it never runs on both nodes.

const (
	bootWithin   = 5 * time.Minute  // also limits a shutdown
	settleLimit  = 30 * time.Second // timeout of the other VM tasks, which may wait for libvirtd to restart
	returnWithin = 2 * freshFor     // time in which a restarting agent reconnects
)

// withVM adds the parameters and timeouts that tasks for a VM need.
func (r run) withVM(t forestall.Task, res forestall.Resource) forestall.Task {
	if r.spec.Capabilities().Migration == nil {
		return t
	}
	switch t.Verb {
	case forestall.VerbProvision:
		t.VM = r.spec.NewVM(res, r.s.ResourcesOf(res.Group))
		t.VM.Adopt = r.adopts()
	case forestall.VerbActivate, forestall.VerbRestart, forestall.VerbFence, forestall.VerbDeprovision:
		t.Timeout = max(t.Timeout, forestall.Duration(bootWithin))
	case forestall.VerbReconfigure:
		t.Timeout = max(t.Timeout, forestall.Duration(4*bootWithin)) // the VM may stop and boot twice
	}
	t.VM.Definition = res.VM.Definition
	if r.op.Relocates() {
		to, _ := r.s.Node(r.op.Node)
		t.VM.Node, t.VM.Host = r.op.Node, to.Address
	}
	if r.op.Kind == forestall.Migrate && t.Verb == forestall.VerbReceive {
		t.VM.Guest = r.v.Guest
	}
	// Later attempts are made only if the VM cannot be restarted elsewhere, so they keep waiting.
	if loss := r.v.Seen[res.ID].evidence().Service; t.Verb == forestall.VerbMigrate && r.s.LeavesImpaired(r.op) && loss.Cause == facts.ByLink {
		t.VM.Impatient = facts.FailedMigrations(r.s, res.Group, loss.Since) < facts.MigrationAttempts
	}
	return t
}

// runOn runs the current step's task for the VM on node. It returns the step to take while
// the task runs, or nil and the error message, if any. A lost agent is an error.
func (r run) runOn(node forestall.NodeID, verb forestall.TaskVerb, timeout time.Duration) (res forestall.TaskResult, pending *Step, failure string) {
	t := r.task(verb, r.src, timeout)
	t.Node = node
	res, done, failure := r.outcome(t)
	switch {
	case done:
		return res, nil, failure
	case node == r.src.Node && r.agentSilent(r.src), node != r.src.Node && !r.v.Connected[node] && r.waited() > returnWithin:
		return res, nil, fmt.Sprintf("the agent on %s is not reporting", node)
	}
	step := r.inFlight(t, res)
	return res, &step, ""
}

// relocate returns the next step of an operation that moves a VM, also during a rollback.
func (r run) relocate() Step {
	if r.src.ID == "" {
		return r.fail("%s was removed together with its node", r.op.Source)
	}
	switch r.verb() {
	case "check":
		return r.checkDestination()
	case "fence":
		if len(r.op.Steps) == 1 { // the first step of every failover
			return do(r.advance("check", "postponed until %s is known to be able to run the VM", r.op.Node))
		}
		if r.spec.Stopped() {
			return r.abort("libvirt.state is now stopped")
		}
		return r.fenceVM()
	case "migrate":
		res, pending, failure := r.runOn(r.op.SourceNode, forestall.VerbMigrate, r.migration().Timeout.D()+time.Minute)
		switch {
		case pending != nil:
			return *pending
		case failure != "":
			return r.abort("%s", failure)
		}
		vacate := r.advance("vacate", "%s", res.Message)
		vacate.Paused = res.Paused.D()
		return do(fsm.Relocate{Operation: r.op.ID, Proof: fsm.ProofSelfFence}, vacate)
	case "undo":
		if r.steps("migrate") == 0 {
			return do(r.newStep("cleanup", "the VM has not left %s", r.op.SourceNode))
		}
		return r.settleSource()
	case "settle", "recheck", fsm.StepFollow:
		return r.settleSource()
	case "locate":
		return r.locate()
	case "search":
		return r.search()
	case "resume":
		return r.resume()
	case "cleanup":
		return r.cleanUp()
	case "vacate":
		res, pending, failure := r.runOn(r.op.SourceNode, forestall.VerbVacate, settleLimit)
		if pending != nil {
			return *pending
		}
		return do(r.advance(r.bootStep(), "%s: %s", r.op.SourceNode, cmp.Or(failure, res.Message)))
	case stepQueue:
		return r.queueVM()
	}
	return r.startVM()
}

func (r run) migration() forestall.MigrationSpec { return r.spec.Capabilities().Migration.Resolved() }

func (r run) checkDestination() Step {
	seen := r.v.Seen[r.src.ID]
	failed := r.src.Health == forestall.HealthFailed && (r.agentSilent(r.src) || seen.Running == "no" || seen.Paused == forestall.PausedByIOError)
	if node, n := r.busiest(); r.op.Kind == forestall.Migrate && n >= r.migration().Concurrency && !failed {
		if r.since() > settleLimit { // the task's timeout counts from the start of the attempt
			return do(r.nextAttempt("queued behind other migrations on %s", node))
		}
		return wait("queued: %d earlier migrations involve %s (libvirt.migration.concurrency)", n, node)
	}
	res, pending, failure := r.runOn(r.op.Node, forestall.VerbReceive, 2*settleLimit)
	switch {
	case r.op.Kind == forestall.Migrate && failed:
		return r.abort("%s failed before its migration began: %s", r.src.ID, r.src.Reason)
	case pending != nil:
		return *pending
	case failure != "":
		return r.abort("%s cannot run the VM: %s", r.op.Node, failure)
	case r.op.Kind == forestall.Failover:
		return do(r.newStep("fence", "%s: %s", r.op.Node, res.Message))
	}
	return do(r.advance("migrate", "%s: %s", r.op.Node, res.Message))
}

// busiest returns whichever of this migration's two nodes is involved in more other
// migrations, and their number. Migrations that are queued ahead count too, so that migrations
// start in order.
func (r run) busiest() (node forestall.NodeID, most int) {
	for _, n := range []forestall.NodeID{r.op.SourceNode, r.op.Node} {
		count := 0
		for _, o := range r.s.RunningOperations() {
			ahead := fsm.Migrating(o) || o.Kind == forestall.Migrate && o.Sequence < r.op.Sequence
			if ahead && o.State == forestall.Running && !o.NoReturn && (o.Node == n || o.SourceNode == n) {
				count++
			}
		}
		if count > most {
			node, most = n, count
		}
	}
	return node, most
}

// followsManualMove reports whether the operation records a move that an operator has already made.
func (r run) followsManualMove() bool { return r.op.Steps[0].Name == fsm.StepFollow }

// settleSource queries the source node for the VM's state after a migration that did not
// succeed. In step recheck, the destination node has already confirmed that it does not run
// the VM.
func (r run) settleSource() Step {
	from := r.op.SourceNode
	res, pending, failure := r.runOn(from, forestall.VerbSettle, settleLimit)
	switch {
	case pending != nil:
		return *pending
	case failure == "" && res.Presence == forestall.VMRunning && r.followsManualMove():
		return r.abort("the VM is running on %s", from)
	case failure == "" && res.Presence == forestall.VMRunning:
		return do(r.newStep("cleanup", "the VM is still running on %s", from))
	case failure == "":
		return do(r.newStep("locate", "%s: %s", from, res.Message))
	case r.verb() != "recheck":
		return do(r.newStep("search", "%s", failure))
	case r.src.Health == forestall.HealthFailed:
		return r.fail("%s failed during the migration and does not run on %s: %s", r.src.ID, r.op.Node, failure)
	}
	return r.retryOn(from, failure)
}

// locate queries the destination node for the VM's state, after the source node has confirmed
// that it does not run the VM.
func (r run) locate() Step {
	res, pending, failure := r.runOn(r.op.Node, forestall.VerbSettle, settleLimit)
	switch {
	case pending != nil:
		return *pending
	case failure == "" && res.Presence == forestall.VMAbsent && r.followsManualMove():
		return r.abort("the VM has left %s", r.op.Node)
	case failure == "" && res.Presence == forestall.VMAbsent:
		return do(r.newStep("resume", "the VM never ran on %s", r.op.Node))
	case failure == "":
		return r.moved(fsm.ProofSelfFence, fmt.Sprintf("%s: %s", r.op.Node, res.Message))
	case r.spec.Capabilities().SharedStorage && r.waited() > settleLimit:
		// The VM may have run on the destination, so its memory on the source may be outdated.
		// Record it as moved. If it is down, a failover then fences the destination.
		return r.moved(fsm.ProofSelfFence, fmt.Sprintf("the VM may have run on %s: %s", r.op.Node, failure))
	}
	return r.retryOn(r.op.Node, failure)
}

// search queries the destination node for the VM's state while its state on the source node is
// unknown.
func (r run) search() Step {
	res, pending, failure := r.runOn(r.op.Node, forestall.VerbSettle, settleLimit)
	switch {
	case pending != nil:
		return *pending
	case failure == "" && res.Presence == forestall.VMRunning: // the source paused for the handover, and only step resume undoes that
		return r.moved(fsm.ProofSelfFence, fmt.Sprintf("the VM is running on %s", r.op.Node))
	case failure == "":
		return do(r.newStep("recheck", "%s: %s", r.op.Node, res.Message))
	case r.reachable(r.src) && r.v.Seen[r.src.ID].Running != "unknown" && r.since() > retryAfter:
		return do(r.newStep("settle", "%s", failure))
	}
	return r.retryOn(r.op.Node, failure)
}

func (r run) retryOn(node forestall.NodeID, failure string) Step {
	if r.v.Connected[node] && r.since() > settleLimit {
		return do(r.nextAttempt("%s", failure))
	}
	return wait("the state of %s on %s is unknown: %s; restore that node's agent and libvirtd; %s", r.src.ID, node, failure, r.releaseHint())
}

func (r run) resume() Step {
	res, pending, failure := r.runOn(r.op.SourceNode, forestall.VerbActivate, bootWithin)
	switch {
	case pending != nil:
		return *pending
	case failure != "":
		return r.fail("the migration failed, and %s could not be resumed on %s: %s", r.src.ID, r.op.SourceNode, failure)
	}
	return do(r.newStep("cleanup", "%s", res.Message))
}

// cleanUp ends a rollback by removing the incomplete copy from the destination.
func (r run) cleanUp() Step {
	_, pending, failure := r.runOn(r.op.Node, forestall.VerbVacate, settleLimit)
	if pending != nil {
		return *pending
	}
	end := fsm.EndOperation{ID: r.op.ID, State: forestall.Undone}
	if i := slices.IndexFunc(r.op.Steps, func(st forestall.StepRecord) bool { return st.Name == "undo" }); i > 0 {
		end.Error = r.op.Steps[i-1].Message
	}
	if failure != "" && r.steps("migrate") > 0 {
		end.Error += fmt.Sprintf("; an incomplete copy may remain on %s: %s", r.op.Node, failure)
	}
	return do(end)
}

// moved commits the VM's new node. Unless the former node was powered off, the next step
// removes the VM from it.
func (r run) moved(proof fsm.Proof, why string) Step {
	next := "vacate"
	if proof == fsm.ProofPower {
		next = r.bootStep()
	}
	return do(fsm.Relocate{Operation: r.op.ID, Proof: proof}, r.advance(next, "%s", why))
}

// startVM boots the VM on its new node, or verifies that it runs there.
func (r run) startVM() Step {
	res, pending, failure := r.runOn(r.op.Node, forestall.VerbActivate, bootWithin)
	switch {
	case pending != nil:
		return *pending
	case failure != "":
		return r.fail("%s is now assigned to %s, but is not confirmed to work there: %s", r.src.ID, r.op.Node, failure)
	case !r.v.Seen[r.src.ID].At.After(r.op.StepSince) && r.waited() < freshFor:
		return wait("waiting for the first report from %s", r.op.Node)
	}
	var c []fsm.Command
	// Reset the VM's health to unknown, so that only new evidence decides it. Also store its
	// address, because the guest may have a new DHCP lease.
	if r.src.Health == forestall.HealthFailed || res.Address != r.src.Address && r.src.Health != forestall.Unknown {
		back := r.transition(r.src.ID, fsm.TriggerExpire, "started on %s", r.op.Node)
		back.Health, back.Address = forestall.Unknown, res.Address
		c = append(c, back)
	}
	if res.Address != r.src.Address {
		c = append(c, r.route(routing.Readdress(r.g.Route, r.src.ID, res.Address), r.g.Epoch))
	}
	end := r.end()
	end.Moved = true
	if r.op.Predictive {
		end.Outcome = &forestall.Outcome{Label: forestall.Censored, At: r.now, Reason: fmt.Sprintf("%s left %s, so it is unknown whether it would have failed there", r.src.ID, r.op.SourceNode)}
	}
	return do(append(c, end)...)
}
