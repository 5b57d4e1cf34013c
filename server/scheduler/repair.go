package scheduler

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

// rejoinTries is the number of consecutive failed attempts to restart a standby on its own
// data after which it is replaced with a new copy.
const rejoinTries = 3

// failedRejoins counts the consecutive failed attempts to make m a standby.
func (k *situation) failedRejoins(m *Member) int {
	a := k.attempt(forestall.PreProvision)
	failures := a.Failures
	for _, id := range a.Destinations {
		if id != m.ID {
			failures--
		}
	}
	return failures
}

// failuresOnNodeOf counts the consecutive failed attempts to make a standby on the node that p uses.
func (k *situation) failuresOnNodeOf(p proposal) int {
	var node forestall.NodeID
	switch {
	case p.dest != nil:
		node = p.dest.Node
	case p.place != nil:
		node = p.place.node
	}
	a := k.attempt(forestall.PreProvision)
	failures := a.Failures
	for _, n := range a.Nodes {
		if node != "" && n != node {
			failures--
		}
	}
	return failures
}

// repairable reports whether m should be restarted on its own data instead of replaced. A rejoin
// does not restart a service that is running, so it cannot repair one that fails its probes.
func (k *situation) repairable(m *Member) bool {
	return !k.multiWriter() && k.failedRejoins(m) < rejoinTries && !k.hungStandby(m)
}

// hungStandby reports whether m is a failed instance of a service that runs, but fails its probes
// on its own node.
func (k *situation) hungStandby(m *Member) bool {
	return !k.can.HoldsData && m.Health == forestall.HealthFailed && k.running(m) && slices.Contains(m.Seen.FailingFrom, m.Node)
}

// partitioned reports whether a rejoin of m should wait because its node cannot reach the
// primary. A running standby reconnects automatically. Any other member gets one attempt, in
// case only the probe is faulty; further attempts would exhaust rejoinTries and discard good
// data.
func (k *situation) partitioned(m *Member) bool {
	reconnects := m.Role == forestall.RoleStandby && m.Health != forestall.HealthFailed && m.StaleSince.IsZero() && k.running(m)
	return k.can.HoldsData && k.source != nil && k.observed(k.source) && slices.Contains(k.source.Seen.FailingFrom, m.Node) &&
		(reconnects || k.failedRejoins(m) > 0)
}

// recovering reports whether a failed or unready standby is expected back, so that no
// replacement is provisioned yet.
func (k *situation) recovering(m *Member) bool {
	can := k.can
	connected, lately := k.node(m).Connected, k.unchangedFor(m) < k.pol.HoldDown.D()
	switch {
	case can.HoldsData && !connected: // the host may be rebooting, but blocked commits cannot wait for it
		return lately && (can.Sync.Degrades || k.syncCandidates() >= can.Sync.Standbys)
	case !connected:
		return false
	case m.Role == forestall.RoleStandby && k.repairable(m) && !k.partitioned(m) && !k.failed():
		return true
	case k.failed() && k.rebuildable():
		return k.failsAlike(m) || k.in.Now.Sub(m.PhaseSince) < facts.EvidenceTTL
	case m.Phase == forestall.Provisioning:
		return lately && (k.repairable(m) || !k.commitsBlocked())
	}
	// If the standby is running but fails its probes, a replacement would probably fail them
	// too.
	shared := k.source != nil && k.running(k.source) && (k.failed() || k.in.Now.Sub(k.source.HealthSince) < facts.EvidenceTTL)
	return k.running(m) && !m.Seen.Silent && (lately || shared)
}

// occupied reports whether a node holds a copy of the group's data that is out of service
// and must be repaired or removed before another copy is placed there.
func (k *situation) occupied(n forestall.NodeID) bool {
	return k.can.HoldsData && slices.ContainsFunc(slices.Concat(k.unready, k.failedStandbys, k.quarantined), func(m *Member) bool {
		return m.Node == n && (m.Phase != forestall.Quarantine || k.in.Asked == nil && k.repairable(m))
	})
}

// quarantineLimit is the number of quarantined resources that a group keeps. It leaves
// room to undo a rollout of every instance.
func (k *situation) quarantineLimit() int { return k.in.Spec.Instances + 2 }

// overflow returns the oldest quarantined resource if there are more than the limit. A
// database's copy is discarded only while a healthy primary and a standby exist.
func (k *situation) overflow() *Member {
	if len(k.quarantined) <= k.quarantineLimit() || k.mayNeedQuarantinedData() {
		return nil
	}
	var oldest *Member
	for _, m := range k.quarantined {
		if m.Claim == "" && k.node(m).Connected && (oldest == nil || m.PhaseSince.Before(oldest.PhaseSince)) {
			oldest = m
		}
	}
	return oldest
}

// mayNeedQuarantinedData reports whether a database lacks a healthy, serving primary or a
// standby.
func (k *situation) mayNeedQuarantinedData() bool {
	return k.can.HoldsData && (!k.stablyHealthy() || !k.mayDiscardData() || len(k.standby) == 0)
}

func (k *situation) trimQuarantine() proposal {
	return proposal{
		act: true, kind: forestall.Deprovision, dest: k.overflow(),
		why: fmt.Sprintf("%d resources are in quarantine, and the limit is %d", len(k.quarantined), k.quarantineLimit()),
	}
}

// slotBlocker returns a failed, quarantined instance of a multi-writer group that occupies a
// slot in a full environment. Freeing the slot for any group's standby matters more than
// keeping the instance for investigation. The same applies to a disposable instance.
func (k *situation) slotBlocker() *Member {
	if !k.multiWriter() || k.source == nil || k.source.Health != forestall.Healthy {
		return nil
	}
	for _, m := range k.quarantined {
		if m.Health == forestall.HealthFailed && m.Claim == "" && k.reporting(m) && k.full(k.environment(m.Environment)) {
			return m
		}
		if k.disposable(m) && k.inTheWay(m) && k.holdOnNode(m.Environment, m.Node) == nil {
			return m
		}
	}
	return nil
}

// full reports whether the environment has no room for another resource.
func (k *situation) full(p *EnvironmentInfo) bool {
	return p.Capacity > 0 && p.Used >= p.Capacity || !slices.ContainsFunc(p.Nodes, func(n NodeInfo) bool {
		return n.Connected && n.Used < n.Slots && k.holdOnNode(p.Environment.ID, n.ID) == nil
	})
}

func (k *situation) makeRoom() proposal {
	m := k.slotBlocker()
	if k.disposable(m) {
		return proposal{act: true, kind: forestall.Deprovision, dest: m, why: fmt.Sprintf("%s is in quarantine without data, and %s has no room for another instance", m.ID, m.Node)}
	}
	return proposal{act: true, kind: forestall.Deprovision, dest: m, why: fmt.Sprintf("%s has failed and is in quarantine, and %s has no free slot", m.ID, m.Environment)}
}
