package scheduler

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

func (k *situation) isVM() bool { return k.can.Migration != nil }

// singleVM reports whether the group has one VM, which no other can replace.
func (k *situation) singleVM() bool { return k.isVM() && !k.multiWriter() }

// relocates reports whether p moves its source to another node.
func (p proposal) relocates() bool {
	return p.kind == forestall.Migrate || p.kind == forestall.Failover && p.place != nil
}

// needsRelocation reports whether the VM has failed, no standby can replace it, and its node
// cannot or should not restart it.
func (k *situation) needsRelocation() bool {
	m, f := k.source, k.pol.OnFailure
	if !k.failed() || len(k.standby) > 0 {
		return false
	}
	if k.cutOff(m) {
		// Prefer a new instance for interchangeable VMs, because that does not require powering
		// off the host.
		return !k.stateless() || k.placeReplacement(k.standbyRules()).node == ""
	}
	return k.exited(m) && (f.Action == "move" || m.Restarts >= f.Restarts || k.attempt(forestall.Restart).Failures > 0 ||
		slices.Contains(k.attempt(forestall.Failover).Nodes, m.Node)) // it did not start after its failover
}

func (k *situation) restartElsewhere() proposal {
	return proposal{act: true, kind: forestall.Failover, source: k.source, place: k.placeVM(forestall.Failover, k.source, "", ""), why: k.failure()}
}

// awaitGuest takes no action on a failed guest whose VM still runs, because a reboot looks the
// same as a hang.
func (k *situation) awaitGuest() proposal {
	why := k.failure()
	if s := k.source.Seen; s != nil {
		why += because(s.Why)
	}
	return proposal{why: why + "; the guest may be rebooting; to reset it, run forestall group restart " + string(k.in.Spec.ID)}
}

func (k *situation) hypervisorAtRisk(percent int) bool {
	return !k.failed() && k.suspect(k.source, percent) && k.source.Score.Hypervisor
}

// evacuating reports whether the hypervisor's risk calls for migrating the VM. A group with
// standby rules uses a standby instead if a migration has failed or has no destination.
func (k *situation) evacuating() bool {
	if len(k.in.Spec.Standbys) == 0 {
		return k.hypervisorAtRisk(k.pol.PreProvision)
	}
	return k.hypervisorAtRisk(k.pol.PreProvision) && k.attempt(forestall.Migrate).Failures == 0 && k.evacuate().place.node != ""
}

func (k *situation) evacuate() proposal {
	p := proposal{
		act: k.hypervisorAtRisk(k.pol.Activate), kind: forestall.Migrate, predictive: true,
		source: k.source, place: k.placeVM(forestall.Migrate, k.source, "", ""), why: k.describeScore("activate", k.pol.Activate),
	}
	if !p.act && k.evacuationDue() {
		p.act, p.why = true, k.describeScore("preprovision", k.pol.PreProvision)+"; "+k.describeDeadline()
	}
	if k.hypervisorAtRisk(k.pol.PreProvision) {
		p.why = fmt.Sprintf("hypervisor %s is at risk: %s", k.source.Node, p.why)
	}
	return p
}

func (k *situation) keepGuest() proposal {
	return proposal{why: k.describeScore("preprovision", k.pol.PreProvision) + "; the risk does not come from the hypervisor, so a migration would not help; fix the guest, or reboot it with forestall group restart " + string(k.in.Spec.ID)}
}

func (k *situation) migrateHome() proposal {
	p := k.failback()
	p.kind, p.dest, p.elective, p.place = forestall.Migrate, nil, true, k.placeVM(forestall.Migrate, p.source, k.in.Spec.Home, "")
	return p
}

// requestedVMMove turns an operator's request into a move of the VM itself, unless the request
// can be met by activating a standby.
func (k *situation) requestedVMMove(p proposal) proposal {
	a := k.in.Asked
	if a.Kind != forestall.Migrate && a.Node == "" && !(k.isVM() && moves(a.Kind) && p.dest == nil && a.Destination == "") {
		return p
	}
	env := a.Environment
	if a.Kind == forestall.Failback {
		env = k.in.Spec.Home
	}
	if a.Kind != forestall.Failover {
		p.kind = forestall.Migrate
	}
	p.dest, p.place = nil, k.placeVM(p.kind, p.source, env, a.Node)
	return p
}

// placeVM selects another node for m, in env and equal to only if those are given. It
// prefers fewer failed attempts, a passed takeover check, a lower node score, fewer VMs of the group or its anti-affinity,
// the same environment, fewer VMs that are about to boot, more free memory, and less load. An
// operator who names the node may overcommit its memory.
func (k *situation) placeVM(kind forestall.OperationKind, m *Member, env forestall.EnvironmentID, only forestall.NodeID) *placement {
	p := &placement{}
	if m == nil {
		return p
	}
	var best []int
	var searched []forestall.EnvironmentID
	eligible, memory := 0, memoryFilter{need: m.VM.Memory}
	for _, e := range k.in.Places {
		if env != "" && e.ID != env {
			continue
		}
		searched = append(searched, e.ID)
		full := e.ID != m.Environment && e.Capacity > 0 && e.Used >= e.Capacity
		for _, n := range e.Nodes {
			if full || !k.admitsVM(m, e.ID, n, only) || only == "" && !memory.admits(n) {
				continue
			}
			rank := []int{
				k.failuresOn(kind, n.ID), k.takeoverRank(kind, n.ID, m.ID), n.Risk, k.resourcesOn(n.ID) + k.conflictsOn(n.ID),
				count(e.ID != m.Environment), n.Starting, k.memoryRank(n), 1000 * n.Used / n.Slots,
			}
			if eligible++; best == nil || slices.Compare(rank, best) < 0 {
				best, p.env, p.node = rank, e.ID, n.ID
			}
		}
	}
	value := fmt.Sprintf("%d other nodes in %s are eligible", eligible, cmp.Or(facts.Names(searched), string(env)))
	if only != "" {
		value = fmt.Sprintf("%s is %s", only, negateUnless(eligible > 0, "an eligible node in "+facts.Names(searched)))
	}
	p.checks = []forestall.Guard{guard("destination-capacity", eligible > 0, value,
		fmt.Sprintf("a connected node other than %s, with a free slot and not in maintenance", m.Node), "add a hypervisor, or list its environment in libvirt.migration.environments")}
	p.checks[0] = memory.explain(p.checks[0], fmt.Sprintf("; to overcommit a node, run forestall group %s %s --to NODE", kind, k.in.Spec.ID))
	if k.conflictsOn(p.node) > 0 {
		p.why = fmt.Sprintf("%s already has a VM of anti-affinity %s", p.node, k.in.Spec.Libvirt.AntiAffinity)
	}
	return p
}

// admitsVM reports whether m may move to n in env. only is the node that an operator has named, if any.
func (k *situation) admitsVM(m *Member, env forestall.EnvironmentID, n NodeInfo, only forestall.NodeID) bool {
	chosen := n.ID == only || only == "" && k.holdOnNode(env, n.ID) == nil && !k.insideVM(n.ID)
	return chosen && n.ID != m.Node && n.canHost() && !n.Late && k.in.Spec.Selects(n.in(env))
}

func (k *situation) insideVM(n forestall.NodeID) bool {
	return slices.ContainsFunc(k.in.Members, func(m Member) bool { return k.in.Spec.GuestNode(m.Resource) == n })
}

// saferNode checks that the destination is not at risk too.
func saferNode(k *situation, p proposal) forestall.Guard {
	risk := k.node(&Member{Resource: forestall.Resource{Environment: p.place.env, Node: p.place.node}}).Risk
	ok := risk == 0 || k.scored(p.source) && p.source.Score.Permille >= (risk+k.pol.Margin)*10
	value := "the destination node is not at risk"
	if risk > 0 {
		value = fmt.Sprintf("%s has node score %d", p.place.node, risk)
	}
	return guard("destination-healthier", ok, value, fmt.Sprintf("at least %d points below the VM's score", k.pol.Margin), "repair that node, or add a hypervisor")
}

// movable checks that another node can take over the VM's definition and disks.
func movable(k *situation, p proposal) forestall.Guard {
	const name, limit = "movable", "a VM whose definition and disks another node can take over"
	switch m := p.source; {
	case !k.isVM():
		return guard(name, false, "driver "+k.in.Spec.Driver+" does not run VMs", limit, "use forestall group switchover "+string(k.in.Spec.ID))
	case m == nil || m.VM.Definition == "":
		return guard(name, false, "its node has not reported the domain's definition", limit, "check that the domain exists on that node and was not moved with virsh")
	case p.kind == forestall.Failover && !k.can.SharedStorage:
		return guard(name, false, fmt.Sprintf("the disks of %s exist only on %s", m.ID, m.Node), limit, "use shared storage; a VM with local disks returns only with its host")
	}
	return guard(name, true, "its definition is stored", limit, "")
}

// describeMove describes a proposal that relocates a VM.
func describeMove(p proposal) string {
	to := cmp.Or(string(p.place.node), "another node")
	switch {
	case p.source == nil:
		return "move the VM"
	case p.kind == forestall.Failover:
		return fmt.Sprintf("fence %s on %s and restart it on %s", p.source.ID, p.source.Node, to)
	}
	return fmt.Sprintf("live-migrate %s from %s to %s", p.source.ID, p.source.Node, to)
}

// plannerLibvirt returns only the libvirt settings that the planner uses, because each
// decision is stored with its input.
func plannerLibvirt(l *forestall.LibvirtSpec) *forestall.LibvirtSpec {
	if l == nil {
		return nil
	}
	return &forestall.LibvirtSpec{
		Storage: l.Storage, Adopt: l.Adopt, GuestNode: l.GuestNode, Migration: forestall.MigrationSpec{Environments: l.Migration.Environments},
		Memory: l.Memory, State: l.State, ResetAfter: l.ResetAfter, AntiAffinity: l.AntiAffinity,
	}
}

func (k *situation) guestFailed() bool   { return k.singleVM() && k.failed() && !k.exited(k.source) }
func (k *situation) singleVMWorks() bool { return k.singleVM() && !k.failed() && k.scored(k.source) }
func (k *situation) guestAtRisk() bool   { return k.singleVMWorks() && k.atRisk() }
