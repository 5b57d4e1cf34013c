package situation

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

// RejoinTries is the number of consecutive failed attempts to restart a standby on its own
// data after which it is replaced with a new copy.
const RejoinTries = 3

// FailedRejoins counts the consecutive failed attempts to make m a standby.
func (k *Group) FailedRejoins(m *Member) int {
	a := k.Attempt(forestall.PreProvision)
	failures := a.Failures
	for _, id := range a.Destinations {
		if id != m.ID {
			failures--
		}
	}
	return failures
}

// RepeatsFailure reports whether p follows a failed attempt at the same thing. A database copy's
// rejoin does not repeat that of another copy, unless the primary caused the failure.
func (k *Group) RepeatsFailure(p Proposal) bool {
	a := k.Attempt(p.Kind)
	if p.Kind == forestall.PreProvision && p.Destination != nil && k.Can.HoldsData {
		return k.FailedRejoins(p.Destination) > 0 || slices.Contains(a.Destinations, "")
	}
	return a.Failures > 0
}

// FailuresOnNodeOf counts the consecutive failed attempts to make a standby on the node that p uses.
func (k *Group) FailuresOnNodeOf(p Proposal) int {
	var node forestall.NodeID
	switch {
	case p.Destination != nil:
		node = p.Destination.Node
	case p.Place != nil:
		node = p.Place.Node
	}
	a := k.Attempt(forestall.PreProvision)
	failures := a.Failures
	for _, n := range a.Nodes {
		if node != "" && n != node {
			failures--
		}
	}
	return failures
}

// Repairable reports whether m should be restarted on its own data instead of replaced. A rejoin
// does not restart a service that is running, so it cannot repair one that fails its probes.
func (k *Group) Repairable(m *Member) bool {
	return !k.MultiWriter() && k.FailedRejoins(m) < RejoinTries && !k.HungStandby(m)
}

// HungStandby reports whether m is a failed instance of a service that runs, but fails its probes
// on its own node.
func (k *Group) HungStandby(m *Member) bool {
	return !k.Can.HoldsData && m.Health == forestall.HealthFailed && k.Running(m) && slices.Contains(m.Seen.FailingFrom, m.Node)
}

// Partitioned reports whether a rejoin of m should wait because its node cannot reach the
// primary. A running standby reconnects automatically. Any other member gets one attempt, in
// case only the probe is faulty; further attempts would exhaust RejoinTries and discard good
// data.
func (k *Group) Partitioned(m *Member) bool {
	reconnects := m.Role == forestall.RoleStandby && m.Health != forestall.HealthFailed && m.StaleSince.IsZero() && k.Running(m)
	return k.Can.HoldsData && k.Source != nil && k.Observed(k.Source) && slices.Contains(k.Source.Seen.FailingFrom, m.Node) &&
		(reconnects || k.FailedRejoins(m) > 0)
}

// recovering reports whether a failed or unready standby is expected back, so that no
// replacement is provisioned yet.
func (k *Group) recovering(m *Member) bool {
	can := k.Can
	connected, lately := k.Node(m).Connected, k.UnchangedFor(m) < k.Policy.HoldDown.D()
	switch {
	case can.HoldsData && !connected: // the host may be rebooting, but blocked commits cannot wait for it
		return lately && (can.Sync.Degrades || k.SyncCandidates() >= can.Sync.Standbys)
	case !connected:
		return false
	case m.Role == forestall.RoleStandby && k.Repairable(m) && !k.Partitioned(m) && !k.Failed():
		return true
	case k.Failed() && k.Rebuildable():
		return k.FailsAlike(m) || k.In.Now.Sub(m.PhaseSince) < facts.EvidenceTTL
	case m.Phase == forestall.Provisioning:
		return lately && (k.Repairable(m) || !k.CommitsBlocked())
	}
	// If the standby is running but fails its probes, a replacement would probably fail them
	// too.
	shared := k.Source != nil && k.Running(k.Source) && (k.Failed() || k.In.Now.Sub(k.Source.HealthSince) < facts.EvidenceTTL)
	return k.Running(m) && !m.Seen.Silent && (lately || shared)
}

// Occupied reports whether a node holds a copy of the group's data that is out of service
// and must be repaired or removed before another copy is placed there.
func (k *Group) Occupied(n forestall.NodeID) bool {
	return k.Can.HoldsData && slices.ContainsFunc(slices.Concat(k.Unready, k.FailedStandbys, k.Quarantined), func(m *Member) bool {
		return m.Node == n && (m.Phase != forestall.Quarantine || k.In.Asked == nil && k.Repairable(m))
	})
}
