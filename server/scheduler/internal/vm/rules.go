package vm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/scheduler/internal/guards"
	"github.com/forestall/forestall/server/scheduler/internal/placement"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// ClassPaused is the class of a decision about a VM that is paused.
const ClassPaused = "failed-paused"

func FailedWhilePaused(k *situation.Group) bool {
	return k.Failed() && k.Condition(k.Source).Paused != ""
}

// KeepsMemory blocks an operator's restart of a paused VM, whose pending writes are only in its memory.
func KeepsMemory(k *situation.Group, p situation.Proposal) forestall.Guard {
	for _, m := range k.Active {
		if only := cmp.Or(p.Source, m); only == m && k.Condition(m).Paused != "" {
			remedy := fmt.Sprintf("run virsh resume %s on %s, or add --accept-data-loss", m.VM.Domain, m.Node)
			return situation.NewGuard(guards.NameWrites, k.In.Asked.AcceptDataLoss, fmt.Sprintf("%s is paused, and a restart discards its pending writes", m.ID), "no data loss", remedy)
		}
	}
	return forestall.Guard{}
}

// FailoverKeepsMemory is KeepsMemory for a failover that would power off a VM whose host still reports.
func FailoverKeepsMemory(k *situation.Group, p situation.Proposal) forestall.Guard {
	if !k.SingleVM() || k.Source == nil || hostLost(k) {
		return forestall.Guard{}
	}
	return KeepsMemory(k, p)
}

// ResumePaused handles a failed VM that is paused, and never discards its memory. If resuming has
// failed, a group of interchangeable VMs also fails over, and leaves the paused VM untouched.
func ResumePaused(k *situation.Group) situation.Proposal {
	m := k.Source
	manually := fmt.Sprintf("run virsh resume %s on %s", m.VM.Domain, m.Node)
	switch {
	case k.Condition(m).Paused != forestall.PausedByIOError:
		return situation.Proposal{Final: true, Why: fmt.Sprintf("%s was paused outside Forestall and is left alone; to continue it, %s", m.ID, manually)}
	case k.Autonomy(situation.Proposal{Kind: forestall.Restart}) != forestall.Auto:
		return situation.Proposal{Final: true, Why: fmt.Sprintf("QEMU paused %s because of an I/O error or a full disk; repair its storage or free space, then %s%s", m.ID, manually, failoverAdvice(k))}
	}
	return situation.Proposal{Act: true, Final: k.SingleVM(), Kind: forestall.Restart, Resume: true, Source: m, Why: "QEMU paused it because of an I/O error or a full disk" + failoverAdvice(k)}
}

// hostLost reports whether the agent on the source's host is not reporting.
func hostLost(k *situation.Group) bool {
	return !k.Node(k.Source).Connected || k.Condition(k.Source).Silent
}

// NeedsRelocation reports whether the VM has failed, no standby can replace it, and its node
// cannot or should not restart it.
func NeedsRelocation(k *situation.Group) bool {
	m, f := k.Source, k.Policy.OnFailure
	if !k.Failed() || len(k.Standbys) > 0 {
		return false
	}
	if hostLost(k) {
		// Prefer a new instance for interchangeable VMs, because that does not require powering
		// off the host.
		return !k.Stateless() || placement.Replacement(k, k.StandbyRules()).Node == ""
	}
	if is := k.Condition(m); is.Process == facts.ProcessUnknown && is.Reach == facts.Unresponsive { // its host can neither show nor restart it
		return true
	}
	return cannotMigrate(k) || k.Exited(m) && (f.Action == "move" || m.Restarts >= f.Restarts || k.Attempt(forestall.Restart).Failures > 0 ||
		slices.Contains(k.Attempt(forestall.Failover).Nodes, m.Node)) // it did not start after its failover
}

func RestartElsewhere(k *situation.Group) situation.Proposal {
	p := situation.Proposal{Act: true, Kind: forestall.Failover, Source: k.Source, Place: placement.VM(k, forestall.Failover, k.Source, "", ""), Why: k.Failure()}
	if cannotMigrate(k) {
		p.Class, p.Why = fsm.ClassImpaired, p.Why+"; its migrations have failed"
	}
	return p
}

// cannotMigrate reports whether the VM loses its requests on an unreliable link, which has also ended its migrations.
func cannotMigrate(k *situation.Group) bool {
	return k.LosesOnLink(k.Source) && k.Attempt(forestall.Migrate).Failures >= facts.MigrationAttempts
}

// AwaitGuest takes no action on a failed guest whose VM still runs, because a reboot looks the
// same as a hang.
func AwaitGuest(k *situation.Group) situation.Proposal {
	why := k.Failure()
	if s := k.Source.Seen; s != nil {
		why += situation.Because(s.Why)
	}
	return situation.Proposal{Why: why + "; the guest may be rebooting; to reset it, run forestall group restart " + string(k.In.Spec.ID)}
}

func hypervisorAtRisk(k *situation.Group, percent int) bool {
	return !k.Failed() && k.Suspect(k.Source, percent) && k.Source.Score.Hypervisor
}

// Evacuating reports whether the hypervisor's risk calls for migrating the VM. A group with
// standby rules uses a standby instead if a migration has failed or has no destination.
func Evacuating(k *situation.Group) bool {
	if len(k.In.Spec.Standbys) == 0 {
		return hypervisorAtRisk(k, k.Policy.PreProvision)
	}
	return hypervisorAtRisk(k, k.Policy.PreProvision) && k.Attempt(forestall.Migrate).Failures == 0 && Evacuate(k).Place.Node != ""
}

func Evacuate(k *situation.Group) situation.Proposal {
	p := situation.Proposal{
		Act: hypervisorAtRisk(k, k.Policy.Activate), Kind: forestall.Migrate, Predictive: true,
		Source: k.Source, Place: placement.VM(k, forestall.Migrate, k.Source, "", ""), Why: k.DescribeScore("activate", k.Policy.Activate),
	}
	if !p.Act && evacuationDue(k) {
		p.Act, p.Why = true, k.DescribeScore("preprovision", k.Policy.PreProvision)+"; "+describeDeadline(k)
	}
	if hypervisorAtRisk(k, k.Policy.PreProvision) {
		p.Why = fmt.Sprintf("hypervisor %s is at risk: %s", k.Source.Node, p.Why)
	}
	return p
}

func KeepGuest(k *situation.Group) situation.Proposal {
	return situation.Proposal{Why: k.DescribeScore("preprovision", k.Policy.PreProvision) + "; the risk does not come from the hypervisor, so a migration would not help; fix the guest, or reboot it with forestall group restart " + string(k.In.Spec.ID)}
}

func MigrateHome(k *situation.Group) situation.Proposal {
	p := guards.Failback(k)
	p.Kind, p.Destination, p.Elective, p.Place = forestall.Migrate, nil, true, placement.VM(k, forestall.Migrate, p.Source, k.In.Spec.Home, "")
	return p
}

// SaferNode checks that the destination is not at risk too.
func SaferNode(k *situation.Group, p situation.Proposal) forestall.Guard {
	risk := k.Node(&situation.Member{Resource: forestall.Resource{Environment: p.Place.Environment, Node: p.Place.Node}}).Risk
	ok := risk == 0 || k.Scored(p.Source) && p.Source.Score.Permille >= (risk+k.Policy.Margin)*10
	value := "the destination node is not at risk"
	if risk > 0 {
		value = fmt.Sprintf("%s has node score %d", p.Place.Node, risk)
	}
	return situation.NewGuard("destination-healthier", ok, value, fmt.Sprintf("at least %d points below the VM's score", k.Policy.Margin), "repair that node, or add a hypervisor")
}

// Movable checks that another node can take over the VM's definition and disks.
func Movable(k *situation.Group, p situation.Proposal) forestall.Guard {
	const name, limit = "movable", "a VM whose definition and disks another node can take over"
	switch m := p.Source; {
	case !k.IsVM():
		return situation.NewGuard(name, false, "driver "+k.In.Spec.Driver+" does not run VMs", limit, "use forestall group switchover "+string(k.In.Spec.ID))
	case m == nil || m.VM.Definition == "":
		return situation.NewGuard(name, false, "its node has not reported the domain's definition", limit, "check that the domain exists on that node and was not moved with virsh")
	case p.Kind == forestall.Failover && !k.Can.SharedStorage:
		return situation.NewGuard(name, false, fmt.Sprintf("the disks of %s exist only on %s", m.ID, m.Node), limit, "use shared storage; a VM with local disks returns only with its host")
	}
	return situation.NewGuard(name, true, "its definition is stored", limit, "")
}

// DescribeMove describes a proposal that relocates a VM.
func DescribeMove(p situation.Proposal) string {
	to := cmp.Or(string(p.Place.Node), "another node")
	switch {
	case p.Source == nil:
		return "move the VM"
	case p.Kind == forestall.Failover:
		return fmt.Sprintf("fence %s on %s and restart it on %s", p.Source.ID, p.Source.Node, to)
	}
	return fmt.Sprintf("live-migrate %s from %s to %s", p.Source.ID, p.Source.Node, to)
}

func GuestFailed(k *situation.Group) bool { return k.SingleVM() && k.Failed() && !k.Exited(k.Source) }

func SingleVMWorks(k *situation.Group) bool { return k.SingleVM() && !k.Failed() && k.Scored(k.Source) }

func GuestAtRisk(k *situation.Group) bool { return SingleVMWorks(k) && k.AtRisk() }
