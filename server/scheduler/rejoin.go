package scheduler

import (
	"slices"

	"github.com/forestall/forestall"
)

// rejoinOrder sorts the members that await a rejoin. Running standbys come first, including
// those that still count as ready but replicated from the former primary. Rejoins run one
// at a time, and synchronous commits are blocked until the first one ends. A running standby
// only needs a new source, whereas a failed copy may need a base backup or have a hung disk.
func (k *situation) rejoinOrder(waiting []*Member) []*Member {
	if !k.in.Spec.Capabilities().HoldsData {
		return waiting
	}
	stale := slices.DeleteFunc(slices.Clone(k.standby), func(m *Member) bool { return m.StaleSince.IsZero() || m.Seen == nil || m.Seen.Ready })
	var first, rest []*Member
	for _, m := range slices.Concat(stale, waiting) {
		switch {
		case m.Role == forestall.RoleStandby && m.Health != forestall.Broken && k.running(m):
			first = append(first, m)
		case !slices.Contains(stale, m):
			rest = append(rest, m)
		}
	}
	return append(first, rest...)
}

// awaitsRejoin reports whether an existing copy is about to replicate from a new primary. A base
// backup started now would delay that rejoin, and the commits that wait for it. A standby that does
// not rejoin soon loses its readiness, and a former primary waits only until the new one serves.
func (k *situation) awaitsRejoin() bool {
	stale := func(m *Member) bool { return !m.StaleSince.IsZero() && m.Tier == forestall.Hot && k.running(m) }
	return k.in.Spec.Capabilities().HoldsData && (slices.ContainsFunc(k.standby, stale) || len(k.quar) > 0 && !k.dispensable())
}

// sharesHost reports whether a quarantined copy's node has the primary or a standby. As a standby,
// it would count as protection although it fails together with that copy.
func (k *situation) sharesHost(m *Member) bool {
	return k.hasCopy(m.Node) || k.in.Spec.Capabilities().HoldsData && m.Node == k.source.Node
}
