package scheduler

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// rejoinOrder sorts the members that must rejoin as standbys. Running standbys come first,
// including those that still count as ready but replicated from the former primary. Rejoins
// run one at a time, and synchronous commits are blocked until the first one ends. A running
// standby only needs a new upstream, whereas a failed copy may need a base backup or have a
// hung disk. The other members are sorted by failed attempts, so that one that cannot start
// does not delay the rest.
func (k *situation) rejoinOrder(waiting []*Member) []*Member {
	if !k.can.HoldsData {
		return waiting
	}
	stale := slices.DeleteFunc(slices.Concat(k.standby, k.unpromotable), func(m *Member) bool { return m.StaleSince.IsZero() || m.Seen == nil || m.Seen.Ready })
	var first, rest []*Member
	for _, m := range slices.Concat(stale, waiting) {
		switch {
		case m.Role == forestall.RoleStandby && m.Health != forestall.HealthFailed && k.running(m):
			first = append(first, m)
		case !slices.Contains(stale, m):
			rest = append(rest, m)
		}
	}
	slices.SortStableFunc(rest, func(a, b *Member) int { return k.failedRejoins(a) - k.failedRejoins(b) })
	// Commits never wait for a standby that cannot be synchronous.
	return slices.SortedStableFunc(slices.Values(append(first, rest...)), func(a, b *Member) int { return trueLast(a.Standby.NoSync, b.Standby.NoSync) })
}

// awaitsRejoin reports whether an existing database copy is about to replicate from a new
// primary. A base backup started now would delay that rejoin, and the commits that wait for
// it. The wait is bounded: a standby that does not rejoin soon is marked unready, and a former
// primary counts only until the new primary serves.
func (k *situation) awaitsRejoin() bool {
	stale := func(m *Member) bool { return !m.StaleSince.IsZero() && m.Tier == forestall.Hot && k.running(m) }
	return k.can.HoldsData && (slices.ContainsFunc(k.standby, stale) || len(k.quarantined) > 0 && !k.mayDiscardData())
}

// requestsRejoin reports whether an operator wants an existing copy to become a standby again.
func (k *situation) requestsRejoin() bool {
	a := k.in.Asked
	return a.Kind == forestall.PreProvision && a.Destination != "" && !k.multiWriter() && !k.can.FixedMembers
}

// rejoinable checks the destination of a manual rejoin, which discards the writes that only that copy has.
func rejoinable(k *situation, p proposal) forestall.Guard {
	const name, limit = "destination", "a former primary or an unready standby, and a primary that serves"
	switch m := p.dest; {
	case m == nil:
		return k.notAMember(limit)
	case k.source == nil, k.failed(), !k.mayDiscardData():
		return guard(name, false, "the primary is not serving, so the data on "+string(m.ID)+" may be needed", limit, "repair the primary, or fail over")
	case m.Phase == forestall.Quarantine && k.sharesHost(m):
		return guard(name, false, string(m.Node)+" already has a copy of the data", limit, "add a new standby")
	default:
		ok := slices.Contains(slices.Concat(k.quarantined, k.unready, k.failedStandbys), m) && k.node(m).Connected
		return guard(name, ok, string(m.ID)+" is "+string(m.State())+", and its agent is "+negateUnless(k.node(m).Connected, "connected"), limit, "add a new standby")
	}
}

// sharesHost reports whether a quarantined copy's node has the primary or a standby. As a standby,
// it would count as protection although it fails together with that copy.
func (k *situation) sharesHost(m *Member) bool {
	return k.hasCopy(m.Node) || k.can.HoldsData && m.Node == k.source.Node
}
