package scheduler

import (
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// workloads is a set of the kinds of group that need different rules. They follow from a driver's
// capabilities, so a new driver is covered without a change here.
type workloads uint8

const (
	services    workloads = 1 << iota // instances that Forestall creates, without replicated data
	databases                         // the same, with replicated data
	vms                               // resources that move between nodes
	listedUnits                       // members that the spec lists, and that Forestall starts and stops
	endpoints                         // members that the spec lists, and that Forestall only watches

	created = services | databases | vms
	listed  = listedUnits | endpoints
	managed = created | listedUnits
	every   = created | listed
)

func workloadOf(can *forestall.Capabilities) workloads {
	switch {
	case can.Unmanaged:
		return endpoints
	case can.FixedMembers:
		return listedUnits
	case can.Migration != nil:
		return vms
	case can.HoldsData:
		return databases
	}
	return services
}

// rule is one row of the policy.
type rule struct {
	class  string // becomes the Class of the decision
	covers workloads
	yields bool // if it starts nothing, a later rule may act
	when   func(*situation) bool
	do     func(*situation) proposal
	about  string // for the manual
}

const (
	yields = true
	stops  = false

	classOperationRunning = "operation-running"
)

// policy is the planner's whole policy, in order of priority. A rule only proposes an operation, which
// must then pass its guards (guardtable.go). docs/reference/rules.md is generated from this table.
//
// A group fails over when all of this holds:
//
//   - Its active instance has failed: its processes have exited, or enough observers have seen it fail
//     for policy.on_failure.grace (health/transitions.go).
//   - The rule failed-restart does not apply. It restarts a crashed instance on a working host first, and
//     always if that instance has the best copy of the data.
//   - The rule failed-move finds a standby that can take over (facts.TakeoverBy).
//   - The former writer can be fenced without an operator: by its lease, a fence device or its agent
//     (facts.FencingOf).
//   - The loss is accepted (facts.LossOf). A synchronous standby loses nothing. An asynchronous one loses
//     the writes that it has not received, which needs policy.autonomy_for.failover: auto or an operator.
//     One that is stale, lags too far or is not confirmed to be synchronous needs --accept-data-loss.
//   - No pause, back-off or approval holds it up, and the autonomy is auto.
var policy = []rule{
	// Deliberate stops and starts.
	{ClassStopped, vms, stops, (*situation).stoppedVM, (*situation).applyDesiredState,
		"Stops or starts the VM as `libvirt.state` asks."},
	{"host-returned", managed, yields, (*situation).hostReturned, (*situation).resume,
		"Starts an instance again that was stopped for a shutdown of its host."},
	{fsm.ClassShutdown, every, yields, (*situation).hostShutsDown, (*situation).leaveHost,
		"Moves an instance off a host that is shutting down."},
	{classOperationRunning, every, stops, (*situation).blockedByOperation, (*situation).awaitOperation,
		"Waits for the running operation, unless a repair may replace it."},
	{"external-primary", databases, stops, (*situation).followsExternal, (*situation).followExternal,
		"Keeps all copies replicating from an external primary, and promotes none."},

	// The VM itself. What is left of a group of interchangeable VMs continues below.
	{ClassPaused, vms, yields, (*situation).failedWhilePaused, (*situation).resumePaused,
		"Resumes a VM that an I/O error has paused. Leaves any other paused VM alone."},
	{"failed-relocate", vms, yields, (*situation).needsRelocation, (*situation).restartElsewhere,
		"Fences a failed VM and starts it on another node."},
	{ClassReset, vms, stops, (*situation).resettable, (*situation).resetGuest,
		"Resets a hung guest after `libvirt.reset_after`."},
	{"failed-guest", vms, stops, (*situation).guestFailed, (*situation).awaitGuest,
		"Waits for a failed guest whose VM still runs, because it may be rebooting."},
	{"remedy", vms, stops, (*situation).commandFirst, (*situation).runCommand,
		"Runs a remedy command, or waits for its effect (`remedy-wait`)."},
	{"risk-migrate", vms, stops, (*situation).evacuating, (*situation).evacuate,
		"Live-migrates a VM whose hypervisor is at risk."},
	{"risk-guest", vms, stops, (*situation).guestAtRisk, (*situation).keepGuest,
		"Leaves a single VM in place if the risk is inside its guest."},
	{"failback", vms, yields, (*situation).lacksStandbyAtHome, (*situation).migrateHome,
		"Live-migrates a VM back to its home environment."},
	{"anti-affinity", vms, yields, exists((*situation).conflicting), (*situation).separate,
		"Separates VMs that share a host against `libvirt.anti_affinity`."},
	{"steady", vms, stops, (*situation).singleVMWorks, (*situation).evacuate,
		"Does nothing for a single VM that works."},

	// The declared instances.
	{"place", created, yields, (*situation).needsInstance, (*situation).placeFirst,
		"Starts a missing instance in the home environment."},
	{"unlisted", listed, yields, (*situation).allMembersChanged, (*situation).removeUnlisted,
		"Removes the old members after the spec has replaced all of them."},
	{"adopt", listed, yields, (*situation).adoptionDue, (*situation).adoptMember,
		"Adopts a listed member, or makes it a standby again."},

	// Failures.
	{"no-carrier", every, stops, (*situation).withoutInstance, (*situation).recoverGroup,
		"Activates or provisions a standby if the group has no active instance."},
	{"failed-restart", managed, yields, (*situation).restartDue, (*situation).restart,
		"Restarts a failed instance in place if `policy.on_failure` prefers that, or if nothing can replace it. Kills a hung one first (`failed-hung`)."},
	{"failed-move", every, stops, (*situation).hasSuccessor, (*situation).failover,
		"Fails over to the best standby."},
	{"quarantine-full", created, yields, unlessMoveDue(exists((*situation).overflow)), (*situation).trimQuarantine,
		"Removes the oldest quarantined resource if there are too many."},
	{"unlisted", listed, yields, unlessMoveDue(exists((*situation).unlisted)), (*situation).removeUnlisted,
		"Removes an inactive member that the spec no longer lists."},
	{"failed-no-standby", every, stops, (*situation).failed, (*situation).replace,
		"Provisions a replacement for a failed instance, or explains why there can be none."},

	// Dependent groups, and what must be in place before the next failure.
	{"follow", every, yields, (*situation).unitMovesElsewhere, (*situation).followUnit,
		"Follows the dependent groups to another environment."},
	{"go-along", every, yields, exists((*situation).departingGroup), (*situation).moveWithUnit,
		"Moves first, or adds a standby, for a dependent group that is about to move."},
	{"rejoin", created, yields, unlessMoveDue(exists((*situation).rejoinCandidate)), (*situation).rejoin,
		"Makes a former primary or an unready standby replicate again."},
	{"quarantine-in-the-way", every, yields, unlessMoveDue(exists((*situation).slotBlocker)), (*situation).makeRoom,
		"Removes a quarantined instance whose slot or port is needed."},
	{"scale-in", services, yields, (*situation).hasSurplusInstance, (*situation).removeInstance,
		"Removes an instance after `instances` was lowered."},
	{ClassSpecChanged, services, yields, (*situation).specChanged, (*situation).rollOutSpec,
		"Rolls out a changed process configuration."},
	{"free-port", services, yields, (*situation).rolloutNeedsPort, (*situation).removeInstance,
		"Removes one instance, so that this rollout gets a free port."},
	{"floor", created, yields, unlessMoveDue((*situation).needsPermanentStandby), (*situation).keepFloor,
		"Adds a missing permanent standby."},

	// Predictions. The rules that only wait show the guards of the operation that would be next.
	{"remedy", every &^ vms, stops, (*situation).commandFirst, (*situation).runCommand,
		"Runs a remedy command, or waits for its effect (`remedy-wait`)."},
	{"prediction-off", every, stops, (*situation).ignoresRisk, (*situation).predictiveProposal,
		"Waits, because `policy.prediction` is off."},
	{"stale", every, stops, (*situation).unscored, (*situation).predictiveProposal,
		"Waits for a recent score."},
	{"workload", every, stops, riskFrom(forestall.CauseWorkload), (*situation).predictiveProposal,
		"Waits, because the risk would follow the workload."},
	{"path", every, stops, riskFrom(forestall.CausePath), (*situation).predictiveProposal,
		"Waits, because the risk is in the network path."},
	{"sensor", every, stops, (*situation).riskUnexplained, (*situation).predictiveProposal,
		"Waits, because the risk has no other cause than the telemetry."},
	{"risk-move", every, stops, (*situation).moveDue, (*situation).predictiveProposal,
		"Switches over, because the score has reached `policy.activate`."},
	{"too-late", every, stops, (*situation).tooLate, (*situation).predictiveProposal,
		"Waits, because a new standby would not be ready before the failure."},
	{"risk-provision", every, stops, (*situation).riskNeedsStandby, (*situation).predictiveProposal,
		"Adds the standby that the score calls for."},
	{"prepared", every, stops, (*situation).atRisk, (*situation).waitWithStandby,
		"Waits at an elevated score."},
	{"prepare-along", created, yields, (*situation).lacksStandbyForUnit, (*situation).provisionForUnit,
		"Adds a standby, because a dependent group is at risk."},

	// Upkeep.
	{"standby-failed", created, yields, exists((*situation).unusableStandby), (*situation).retireFailed,
		"Removes a standby that has been unusable for `policy.hold_down`."},
	{"standby-outdated", services, yields, (*situation).hasOutdatedStandby, (*situation).replaceOutdated,
		"Replaces a standby that runs an old release."},
	{"scale-down", created, yields, exists((*situation).surplus), (*situation).scaleDown,
		"Removes a standby that is no longer needed, after `policy.min_keep`."},
	{"retire", created, yields, exists((*situation).expiredQuarantine), (*situation).retireSource,
		"Removes a resource that has been in quarantine for `policy.min_keep`."},
	{"failback-prepare", created, yields, (*situation).lacksStandbyAtHome, (*situation).provisionAtHome,
		"Adds a standby at home for a failback."},
	{"failback", every, yields, (*situation).failbackDue, (*situation).failback,
		"Switches back to the home environment."},
	{"drill", every, yields, (*situation).drillDue, (*situation).drill,
		"Tests a standby at half of `policy.drill_age`."},
	{"steady", every, stops, func(*situation) bool { return true }, (*situation).steady,
		"Does nothing."},
}

// exists returns the condition that find finds something.
func exists[T any](find func(*situation) *T) func(*situation) bool {
	return func(k *situation) bool { return find(k) != nil }
}

// unlessMoveDue restricts a condition, so that its rule never delays a predictive move.
func unlessMoveDue(when func(*situation) bool) func(*situation) bool {
	return func(k *situation) bool { return !k.moveDue() && when(k) }
}
