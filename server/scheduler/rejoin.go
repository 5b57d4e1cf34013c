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
	if len(waiting) == 0 || !k.in.Spec.Capabilities().HoldsData {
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
