package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

// Adoptee is a member that the spec lists and that has no resource yet.
type Adoptee struct {
	ID          forestall.ResourceID    `json:"id"`
	Node        forestall.NodeID        `json:"node,omitempty"` // empty if any node can watch it
	Environment forestall.EnvironmentID `json:"environment"`
	Standby     bool                    `json:"standby,omitempty"`
	Tier        forestall.Tier          `json:"tier"`
}

// adoptees locates the listed members of a group that have no resource yet.
func (c *fleetTotals) adoptees(spec forestall.GroupSpec) (all []Adoptee) {
	for _, m := range spec.Members() {
		if _, adopted := c.state.Resource(m.ID); adopted {
			continue
		}
		a := Adoptee{ID: m.ID, Node: m.Node, Environment: spec.Home, Standby: m.Standby, Tier: m.Tier}
		for n := range c.state.Nodes() {
			if n.ID == m.Node || a.Node == "" && spec.Reaches(n.Environment) && c.availableAt(n, m.Host) {
				a.Node, a.Environment = n.ID, n.Environment
			}
		}
		all = append(all, a)
	}
	return all
}

// availableAt reports whether n has the address host, is connected and has a free slot.
func (c *fleetTotals) availableAt(n forestall.Node, host string) bool {
	return n.Address == strings.Trim(host, "[]") && c.view.Nodes[n.ID].Connected && c.state.UsedSlots(n.ID) < n.Slots
}

// adoptionDue reports whether a listed member should be adopted. That waits if a restart, a failover or a
// switchover can start now.
func (k *situation) adoptionDue() bool {
	moving := (k.source == nil || k.failed() || k.moveDue()) && slices.ContainsFunc(k.standby, k.mayTakeOver)
	restarting := k.restartDue() && k.restart().final
	return !moving && !restarting && k.adoptMember().act
}

// mayTakeOver reports whether standby m can replace the source, or became a standby too
// recently to have passed its checks.
func (k *situation) mayTakeOver(m *Member) bool {
	return !k.failed() && k.source != nil || k.usable(m) || k.reporting(m) && k.justProvisioned(m)
}

// adoptMember proposes to adopt a member that the spec lists, or to make one a standby again.
// It picks the member with the fewest failed attempts, so that a broken member does not block
// the others. No approval is needed, because the operator listed the member.
func (k *situation) adoptMember() proposal {
	var options []proposal
	for _, standbys := range []bool{false, true} {
		for _, a := range k.in.Adoptees {
			if a.Standby == standbys && (k.in.Status.Routed || !a.Standby) {
				options = append(options, proposal{place: k.placeAdoptee(a), why: "the group spec lists it"})
			}
		}
	}
	for _, m := range slices.Concat(k.quarantined, k.failedStandbys, k.unready, k.standby) {
		listed, ok := k.in.Spec.Member(m.Resource)
		if !ok || m.Claim != "" || !k.agentAvailable(m) {
			continue
		}
		if why := k.rejoinReason(m, listed); why != "" {
			dest := *m
			dest.Tier = k.tierFor(listed.Standby, listed.Tier)
			options = append(options, proposal{dest: &dest, why: why})
		}
	}
	if len(options) == 0 {
		return proposal{kind: forestall.PreProvision}
	}
	p := slices.MinFunc(options, func(a, b proposal) int { return cmp.Compare(k.failureRank(a), k.failureRank(b)) })
	p.act, p.kind, p.consented = true, forestall.PreProvision, true
	return p
}

// failureRank returns the sort key of an adoption proposal: its number of failed attempts. A
// blocked proposal sorts last.
func (k *situation) failureRank(p proposal) int {
	if !hold(k, p).OK || p.place != nil && p.place.node == "" {
		return k.attempt(forestall.PreProvision).Failures + 1
	}
	if p.dest != nil {
		return k.failedRejoins(p.dest)
	}
	return k.failedRejoins(&Member{Resource: forestall.Resource{ID: p.place.id}})
}

// tierFor returns hot for a member that is about to become active, and otherwise tier.
func (k *situation) tierFor(standby bool, tier forestall.Tier) forestall.Tier {
	if !standby && (!k.in.Status.Routed || k.shortOfInstances()) {
		return forestall.Hot
	}
	return tier
}

func (k *situation) shortOfInstances() bool {
	return len(k.active) > 0 && len(k.active) < k.in.Spec.Instances
}

// rejoinReason explains why an inactive member should be provisioned again now, or
// returns "".
func (k *situation) rejoinReason(m *Member, listed forestall.ListedMember) string {
	can := k.can
	resets := !can.Unmanaged && (listed.Tier != forestall.Hot || k.exited(m)) // the driver stops or starts it
	switch {
	case m.Phase == forestall.Quarantine && k.mayLeaveQuarantine(m, resets):
		return fmt.Sprintf("it has been in quarantine for %s", k.age(m.PhaseSince))
	case m.Role != forestall.RoleStandby:
	case !listed.Standby && k.shortOfInstances() && m.Seen.Ready:
		return fmt.Sprintf("%d of %d instances are active", len(k.active), k.in.Spec.Instances)
	case m.Tier != listed.Tier:
		return fmt.Sprintf("it is a %s standby, and the spec asks for %s", m.Tier, listed.Tier)
	case resets && (!m.Seen.Ready || m.Health == forestall.HealthFailed) && k.in.Now.Sub(m.PhaseSince) >= facts.EvidenceTTL:
		return "it is not ready" + because(m.Seen.Why)
	case !can.Unmanaged && k.hungAlone(m):
		return fmt.Sprintf("it has not responded for %s", k.age(m.HealthSince))
	}
	return ""
}

// mayLeaveQuarantine reports whether the listed member m may become a standby again. resets is true if
// the driver stops or starts it for that.
func (k *situation) mayLeaveQuarantine(m *Member, resets bool) bool {
	asked := k.in.Asked != nil
	if k.can.HoldsData && !asked { // only an operator knows whether a former primary replicates from the new one
		return false
	}
	needed := asked || k.source == nil || k.failed()
	holdDownOver := k.in.Now.Sub(m.PhaseSince) >= k.pol.HoldDown.D()
	return (needed || holdDownOver) && (resets || m.Seen.Ready && (needed || m.Health == forestall.Healthy))
}

// hungAlone reports whether m has been unresponsive for hungFor, and the source is not failing
// in the same way.
func (k *situation) hungAlone(m *Member) bool {
	return k.unresponsive(m) && k.unchangedFor(m) >= hungFor && (k.source == nil || !k.failsAlike(m))
}

// unresponsive reports whether a standby listed in the spec is running but does not respond.
// That includes an unready standby, which is never marked as failed, unless it may still be
// starting after a restart that timed out.
func (k *situation) unresponsive(m *Member) bool {
	unready := m.Phase == forestall.Provisioning && k.running(m) && !m.Seen.Ready
	starting := k.failedRejoins(m) > 0 && k.in.Now.Sub(k.attempt(forestall.PreProvision).EndedAt) < hangDelayMax
	return k.hungStandby(m) || unready && !starting && !k.can.HoldsData
}

// placeAdoptee selects the node that will monitor the adopted member a. If the spec names no
// node, it spreads the group's members over the home environment.
func (k *situation) placeAdoptee(a Adoptee) *placement {
	p := &placement{id: a.ID, env: a.Environment, tier: k.tierFor(a.Standby, a.Tier)}
	var fit []NodeInfo
	if e := k.environment(a.Environment); e != nil && (e.Capacity == 0 || e.Used < e.Capacity) {
		fit = slices.DeleteFunc(slices.Clone(e.Nodes), func(n NodeInfo) bool {
			unavailable := !n.canHost()
			return unavailable || a.Node != "" && n.ID != a.Node || a.Node == "" && k.holdOnNode(a.Environment, n.ID) != nil
		})
	}
	value := cmp.Or(string(a.Node), "every node in "+string(a.Environment)) + " is disconnected or full"
	if len(fit) > 0 {
		p.node = slices.MinFunc(fit, func(a, b NodeInfo) int {
			return cmp.Or(cmp.Compare(k.resourcesOn(a.ID), k.resourcesOn(b.ID)), cmp.Compare(a.Used, b.Used), cmp.Compare(a.ID, b.ID))
		}).ID
		value = string(p.node) + " has a free slot"
	}
	p.checks = []forestall.Guard{guard("adoption", p.node != "", value, "a connected node with a free slot", "start the agent, or raise its slots or the environment's capacity")}
	return p
}

// onlyMonitors reports whether p adopts a member without changing it, which is allowed under
// autonomy observe. That excludes a single writer with a standby, because adoption would put
// the writer under a lease.
func (k *situation) onlyMonitors(p proposal) bool {
	s := k.in.Spec
	return k.can.FixedMembers && p.consented && (p.place != nil || p.kind == forestall.Deprovision && !s.Capabilities().RoleCommands) &&
		(s.Capabilities().Unmanaged || s.WriterPolicy == forestall.Multi || len(s.Members()) == 1)
}

// unlisted returns an inactive resource that the spec no longer lists, or whose adoption
// was interrupted.
func (k *situation) unlisted() *Member {
	for _, m := range slices.Concat(k.standby, k.quarantined, k.failedStandbys, k.unready) {
		_, listed := k.in.Spec.Member(m.Resource)
		if m.Claim == "" && k.node(m).Connected && (!listed || m.Role == forestall.RoleNone && m.Phase == forestall.Provisioning) {
			return m
		}
	}
	return nil
}

// allMembersChanged reports whether a new spec has replaced every active member of an observed
// group (see fsm.ObservedMembers), and one of the old members is left.
func (k *situation) allMembersChanged() bool {
	return !k.in.Status.Routed && len(k.quarantined) > 0 && k.unlisted() != nil
}

func (k *situation) removeUnlisted() proposal {
	return proposal{act: true, kind: forestall.Deprovision, dest: k.unlisted(), consented: true, why: "it does not match an entry in the group spec"}
}

// missingStandby is the protection status of a group with fixed members and no ready
// standby.
func (k *situation) missingStandby(reason string) forestall.Protection {
	id := string(k.in.Spec.ID)
	remedy := "wait for the listed members to become ready; forestall explain " + id + " shows the progress"
	switch {
	case len(k.in.Spec.Members()) == k.in.Spec.Instances:
		remedy = "list a member with standby: true in the spec's " + k.in.Spec.Driver + " section"
	case len(k.quarantined) > 0:
		remedy = fmt.Sprintf("once %s can be a standby again, run forestall group standby add %s", k.quarantined[0].ID, id)
	}
	return unprotected("destination-ready", reason+because(k.attempt(forestall.PreProvision).Why), remedy)
}

// atHome reports whether m is where the group normally runs.
func (k *situation) atHome(m *Member) bool {
	if listed, ok := k.in.Spec.Member(m.Resource); ok {
		return !listed.Standby
	}
	return m.Environment == k.in.Spec.Home
}

// supported rejects the operations that a driver with fixed members cannot carry out.
func supported(k *situation, p proposal) forestall.Guard {
	const name, limit = "driver", "an operation that the driver supports"
	can := k.can
	switch {
	case !can.FixedMembers:
		return forestall.Guard{}
	case p.kind == forestall.PreProvision && p.dest == nil && (p.place == nil || p.place.id == ""):
		return guard(name, false, "no listed member is waiting to become a standby", limit, "repair a member, or list another with standby: true in the spec's "+can.Driver+" section")
	case !can.Unmanaged:
	case p.kind == forestall.Restart || p.kind == forestall.RollingRestart:
		return guard(name, false, "driver "+can.Driver+" never starts or stops an endpoint", limit, "restart it outside Forestall")
	case k.in.Spec.WriterPolicy == forestall.Single && p.dest != nil && (p.kind == forestall.Switchover || p.kind == forestall.Failback):
		return guard(name, false, "driver "+can.Driver+" cannot stop a single writer", limit, "set writer_policy: multi for a stateless service; otherwise fail over with power fencing")
	}
	return guard(name, true, can.Driver, limit, "")
}
