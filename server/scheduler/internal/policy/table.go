package policy

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler/internal/guards"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
	"github.com/forestall/forestall/server/scheduler/internal/vm"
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
	when   func(*situation.Group) bool
	do     func(*situation.Group) situation.Proposal
	about  string // for the manual
}

const (
	yields = true
	stops  = false

	classOperationRunning = "operation-running"
)

// table is the planner's whole policy, in order of priority. A rule only proposes an operation, which
// must then pass its guards (guardtable.go). docs/reference/rules.md is generated from this table.
//
// A group fails over (failed-move) when all of this holds:
//
//   - Its active instance has failed. Either its processes have exited, or policy.on_failure.observers
//     (2) see its probes fail without a sign of life: with definite errors for 3 s, or with timeouts for
//     policy.on_failure.grace. See facts.FailureConfirmed. Or it loses too many requests, and no
//     switchover has ended that in time (health/ladder.go).
//   - It is not restarted instead (failed-restart). On a working host, a crashed instance is first
//     restarted policy.on_failure.restarts (2) times per cool-down, unless one restart fails or
//     policy.on_failure.action is move. Restarts continue if every standby would lose too much.
//   - A standby is eligible and ready, on a working host (facts.TakeoverBy).
//   - The former writer can be fenced without an operator (facts.FencingOf). A reporting agent stops it.
//     Otherwise the failover waits for its lease to expire, or for a fence device.
//   - The loss is accepted; see below.
//   - No pause, back-off or approval blocks it, and its autonomy is auto.
//
// What it would lose (facts.LossOf), and what accepts that:
//
//   - None: the standby is synchronous, and confirmed to have every acknowledged write. Or a restart has
//     found that the primary has older data than the standby.
//   - Recent: replication is asynchronous, so the writes that the standby has not received. policy.autonomy:
//     auto does not accept this; it needs an explicit policy.autonomy_for.failover: auto, or an operator.
//   - Unproven or unbounded: replication is synchronous but the standby is not confirmed, or it has not
//     replicated from this primary, or it stopped replicating more than 10 s before the primary's last report,
//     or it lags by more than policy.on_failure.max_lag. Only an operator can accept this, with --accept-data-loss.
//
// A single VM has no standby (failed-relocate). It needs shared storage, a node with room, and a fence
// device, a watchdog or its agent to stop it. It loses the contents of its memory.
//
// A predicted move (risk-move) loses nothing. It stops the primary, and promotes a standby only if that
// has replayed the primary's final position.
var table = []rule{
	// Deliberate stops and starts.
	{vm.ClassStopped, vms, stops, vm.StoppedVM, vm.ApplyDesiredState, "Stops or starts the VM as `libvirt.state` asks."},
	{vm.ClassStopped, services | listedUnits, yields, stoppedService, applyState, "Stops or starts a service as `state` asks. No later rule applies while it should be stopped."},
	{"host-returned", managed, yields, hostReturned, resume, "Starts an instance again that was stopped for a shutdown of its host."},
	{fsm.ClassShutdown, every, yields, hostShutsDown, leaveHost, "Moves an instance off a host that is shutting down."},
	{classOperationRunning, every, stops, blockedByOperation, (*situation.Group).AwaitOperation, "Waits for the running operation, unless a repair may replace it."},
	{"external-primary", databases, stops, (*situation.Group).FollowsExternal, followExternal, "Keeps all copies replicating from an external primary, and promotes none."},

	{ClassDependency, every, stops, awaitsDependency, awaitDependency, "Waits while the outage of a group in `depends_on` explains the errors of running instances."},

	// The VM itself. What is left of a group of interchangeable VMs continues below.
	{fsm.ClassLostStorage, vms, yields, vm.LostStorage, vm.RestartWithStorage, "Restarts a failed VM on a host that can use its disks, if its own host has been unable to for the tolerance."},
	{vm.ClassPaused, vms, yields, vm.FailedWhilePaused, vm.ResumePaused, "Resumes a VM that an I/O error has paused. Leaves any other paused VM alone."},
	{"unreachable", vms, yields, vm.Unreachable, vm.Reconnect, "Live-migrates a running VM that no other node reaches, if another host has a better uplink."},
	{fsm.ClassImpaired, vms, yields, vm.LosesService, vm.LeaveHost, "Live-migrates a VM that keeps losing requests, unless its guest is the cause."},
	{"failed-relocate", vms, yields, vm.NeedsRelocation, vm.RestartElsewhere, "Fences a failed VM and starts it on another node."},
	{vm.ClassReset, vms, stops, vm.Resettable, vm.ResetGuest, "Resets a hung guest after `libvirt.reset_after`."},
	{"failed-guest", vms, stops, vm.GuestFailed, vm.AwaitGuest, "Waits for a failed guest whose VM still runs, because it may be rebooting."},
	{"remedy", vms, stops, commandFirst, runCommand, "Runs a remedy command, or waits for its effect (`remedy-wait`)."},
	{"risk-migrate", vms, stops, vm.Evacuating, vm.Evacuate, "Live-migrates a VM whose hypervisor is at risk."},
	{"renew", vms, yields, renewalDue, renew, "Runs the remedy command for a certificate that is due."},
	{"risk-guest", vms, stops, vm.GuestAtRisk, vm.KeepGuest, "Leaves a single VM in place if the risk is inside its guest."},
	{"failback", vms, yields, guards.LacksStandbyAtHome, vm.MigrateHome, "Live-migrates a VM back to its home environment."},
	{"anti-affinity", vms, yields, exists(vm.Conflicting), vm.Separate, "Separates VMs that share a host against `libvirt.anti_affinity`."},
	{"steady", vms, stops, vm.SingleVMWorks, vm.Evacuate, "Does nothing for a single VM that works."},

	// The declared instances.
	{"place", created, yields, needsInstance, addInstance, "Starts a missing instance, whatever the health of the others. For the load (`scale-out`), it activates a standby first."},
	{"scale-in", services, yields, hasSurplusInstance, removeInstance, "Removes a surplus instance: the least healthy one, or else one on the most crowded host."},
	{"unlisted", listed, yields, allMembersChanged, removeUnlisted, "Removes the old members after the spec has replaced all of them."},
	{"adopt", listed, yields, adoptionDue, adoptMember, "Adopts a listed member, or makes it a standby again."},

	// Failures.
	{"no-carrier", every, stops, withoutInstance, recoverGroup, "Activates or provisions a standby if the group has no active instance."},
	{"failed-restart", managed, yields, restartDue, restart, "Restarts a failed instance in place if `policy.on_failure` prefers that, or if nothing can replace it. Kills a hung one first (`failed-hung`)."},
	{"failed-move", every, stops, hasSuccessor, failover, "Fails over to the best standby."},
	{fsm.ClassImpaired, every, yields, (*situation.Group).Impaired, leaveImpaired, "Switches over from an instance that responds, but loses requests, rejects writes or fails a check. The limits for predictions do not apply."},
	{"quarantine-full", created, yields, unlessMoveDue(exists(overflow)), trimQuarantine, "Removes the oldest quarantined resource if there are too many."},
	{"unlisted", listed, yields, unlessMoveDue(exists(unlisted)), removeUnlisted, "Removes an inactive member that the spec no longer lists."},
	{"failed-no-standby", every, stops, (*situation.Group).Failed, replace, "Provisions a replacement for a failed instance, or explains why there can be none."},

	// Dependent groups, and what must be in place before the next failure.
	{"follow", every, yields, (*situation.Group).UnitMovesElsewhere, followUnit, "Follows the dependent groups to another environment."},
	{"go-along", every, yields, exists(departingGroup), moveWithUnit, "Moves first, or adds a standby, for a dependent group that is about to move."},
	{"rejoin", created, yields, unlessMoveDue(exists(rejoinCandidate)), rejoin, "Makes a former primary or an unready standby replicate again."},
	{classRelink, services, yields, unlessMoveDue(needsRelink), relink, "Restarts an instance with another `${source}` if its link to the others is gone, or is about to be removed."},
	{"quarantine-in-the-way", every, yields, unlessMoveDue(exists(slotBlocker)), makeRoom, "Removes a quarantined instance whose slot or port is needed."},
	{ClassSpecChanged, services, yields, specChanged, rollOutSpec, "Rolls out a changed process configuration."},
	{"free-port", services, yields, rolloutNeedsPort, removeInstance, "Removes one instance, so that this rollout gets a free port."},
	{"floor", created, yields, unlessMoveDue(needsPermanentStandby), keepFloor, "Adds a missing permanent standby."},

	// Predictions. The rules that only wait show the guards of the operation that would be next.
	{"remedy", every &^ vms, stops, commandFirst, runCommand, "Runs a remedy command, or waits for its effect (`remedy-wait`)."},
	{"renew", every &^ vms, yields, renewalDue, renew, "Runs the remedy command for a certificate that is due."},
	{"prediction-off", every, stops, ignoresRisk, predictiveProposal, "Waits, because `policy.prediction` is off."},
	{"stale", every, stops, unscored, predictiveProposal, "Waits for a recent score."},
	{"workload", every, stops, riskFrom(forestall.CauseWorkload), predictiveProposal, "Waits, because the risk would follow the workload."},
	{"path", every, stops, riskFrom(forestall.CausePath), predictiveProposal, "Waits, because the risk is in the network path."},
	{"sensor", every, stops, riskUnexplained, predictiveProposal, "Waits, because the risk has no other cause than the telemetry."},
	{"risk-move", every, stops, (*situation.Group).MoveDue, predictiveProposal, "Switches over, because the score has reached `policy.activate`."},
	{"too-late", every, stops, tooLate, predictiveProposal, "Waits, because a new standby would not be ready before the failure."},
	{"risk-provision", every, stops, riskNeedsStandby, predictiveProposal, "Adds the standby that the score calls for."},
	{"prepared", every, stops, (*situation.Group).AtRisk, waitWithStandby, "Waits at an elevated score."},
	{"prepare-along", created, yields, lacksStandbyForUnit, provisionForUnit, "Adds a standby, because a dependent group is at risk."},

	// Upkeep.
	{"standby-failed", created, yields, exists(unusableStandby), retireFailed, "Removes a standby that has been unusable for `policy.hold_down`. A database's copy must have a ready replacement, or have diverged."},
	{"standby-outdated", services, yields, hasOutdatedStandby, replaceOutdated, "Replaces a standby that runs an old release, or that runs although it must be cold."},
	{"scale-down", created, yields, exists(surplus), scaleDown, "Removes a standby that is no longer needed, after `policy.min_keep`."},
	{"retire", created, yields, mayRetire, retireSource, "Removes a resource that has been in quarantine for `policy.min_keep`."},
	{"failback-prepare", created, yields, guards.LacksStandbyAtHome, provisionAtHome, "Adds a standby at home for a failback."},
	{"failback", every, yields, guards.FailbackDue, guards.Failback, "Switches back to the home environment."},
	{fsm.ClassSpread, services, yields, exists(lessCrowdedHost), spread, "Starts an instance on a host that has at least two fewer than another. `scale-in` follows."},
	{"drill", every, yields, drillDue, drill, "Tests a standby at half of `policy.drill_age`."},
	{"steady", every, stops, func(*situation.Group) bool { return true }, steady, "Does nothing."},
}

// IsUpkeep reports whether d is about work that can wait, and not about a fault or a risk.
func IsUpkeep(d *forestall.Decision) bool {
	first := slices.IndexFunc(table, func(r rule) bool { return r.class == "scale-down" })
	recommended := []string{"recommend-" + string(forestall.Drill), "recommend-" + string(forestall.Failback)}
	return slices.Contains(recommended, d.Class) || slices.ContainsFunc(table[first:], func(r rule) bool { return r.class == d.Class })
}

// exists returns the condition that find finds something.
func exists[T any](find func(*situation.Group) *T) func(*situation.Group) bool {
	return func(k *situation.Group) bool { return find(k) != nil }
}

// unlessMoveDue restricts a condition, so that its rule never delays a predictive move.
func unlessMoveDue(when func(*situation.Group) bool) func(*situation.Group) bool {
	return func(k *situation.Group) bool { return !k.MoveDue() && when(k) }
}
