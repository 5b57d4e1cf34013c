package scheduler

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall"
)

// rejoinTries is the number of consecutive failed attempts to restart a standby on its own
// data after which it is replaced with a new copy.
const rejoinTries = 3

// repairable reports whether m should be restarted on its own data instead of replaced.
func (k *situation) repairable(m *Member) bool {
	a := k.attempt(forestall.PreProvision)
	failures := a.Failures
	for _, id := range a.Destinations {
		if id != m.Resource.ID {
			failures--
		}
	}
	return k.in.Spec.WriterPolicy != forestall.Multi && failures < rejoinTries
}

// partitioned reports whether standby m is running but its node cannot reach the primary.
// Neither a rejoin nor a new copy would help, and replication resumes when the network does.
func (k *situation) partitioned(m *Member) bool {
	return k.in.Spec.Capabilities().HoldsData && m.Role == forestall.RoleStandby && m.Health != forestall.Broken && m.StaleSince.IsZero() &&
		k.running(m) && k.source != nil && k.seen(k.source) && slices.Contains(k.source.Seen.FailingFrom, m.Node)
}

// recovering reports whether a failed or unready standby is expected back, so that no
// replacement is provisioned yet.
func (k *situation) recovering(m *Member) bool {
	can := k.in.Spec.Capabilities()
	connected, lately := k.site(m).Connected, k.in.Now.Sub(later(m.HealthSince, m.PhaseSince)) < k.pol.HoldDown.D()
	switch {
	case can.HoldsData && !connected: // the host may be rebooting, but blocked commits cannot wait for it
		return lately && (can.Sync.Degrades || len(k.standby) >= can.Sync.Standbys)
	case !connected:
		return false
	case m.Role == forestall.RoleStandby && k.repairable(m) && !k.partitioned(m) && !k.failed():
		return true
	case m.Phase == forestall.Provisioning:
		return lately
	}
	// It runs but fails its probes. A replacement would probably fail them too.
	return k.running(m) && !m.Seen.Silent && (lately || k.failed() && k.running(k.source))
}

// occupied reports whether a node holds a copy of the group's data that is out of service
// and must be repaired or removed before another copy is placed there.
func (k *situation) occupied(n forestall.NodeID) bool {
	return k.in.Asked == nil && k.in.Spec.Capabilities().HoldsData && slices.ContainsFunc(slices.Concat(k.lost, k.broken, k.quar), func(m *Member) bool {
		return m.Node == n && (m.Phase != forestall.Quarantine || k.repairable(m))
	})
}

// quarantineLimit is the number of quarantined resources that a group keeps. It leaves
// room to undo a rollout of every instance.
func (k *situation) quarantineLimit() int { return k.in.Spec.Instances + 2 }

// overflow returns the oldest quarantined resource if there are more than the limit. A
// database's copy is discarded only while a healthy primary and a standby exist.
func (k *situation) overflow() *Member {
	if len(k.quar) <= k.quarantineLimit() || k.in.Spec.Capabilities().HoldsData && (!k.calm() || len(k.standby) == 0) {
		return nil
	}
	var oldest *Member
	for _, m := range k.quar {
		if m.Claim == "" && k.site(m).Connected && (oldest == nil || m.PhaseSince.Before(oldest.PhaseSince)) {
			oldest = m
		}
	}
	return oldest
}

func (k *situation) trimQuarantine() proposal {
	return proposal{
		act: true, kind: forestall.Deprovision, dest: k.overflow(),
		why: fmt.Sprintf("%d resources are in quarantine, and the limit is %d", len(k.quar), k.quarantineLimit()),
	}
}
