package scheduler

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// Placing a standby in another failure domain is only a preference. It is ignored while
// synchronous commits are blocked for lack of a standby. The group gets a standby in another
// domain again as soon as one has capacity.

// commitsBlocked reports whether the primary has fewer standbys than synchronous commits
// require. A new group requires only as many synchronous standbys as it has had so far.
func (k *situation) commitsBlocked() bool {
	sync, status := k.can.Sync, k.in.Status
	needed := status.Held.K
	if needed == 0 && !status.MovedAt.IsZero() {
		needed = sync.Standbys
	}
	return !sync.Degrades && k.source != nil && !k.failed() && k.syncCandidates() < min(needed, sync.Standbys)
}

// remote returns the active instances and standbys outside the source's failure domain,
// including those that are being provisioned or are expected to recover.
func (k *situation) remote() []*Member {
	return slices.DeleteFunc(slices.Concat(k.active, k.standby, k.provisioning, k.returning()), func(m *Member) bool { return k.inSourceDomain(m.Environment) })
}

// permanentRules returns the rules that keep standbys whatever the score.
func (k *situation) permanentRules() []forestall.StandbyRule {
	return slices.DeleteFunc(k.standbyRules(), func(r forestall.StandbyRule) bool { return !r.When.Always })
}

// inOneDomain reports whether a group with permanent standbys has all its instances and
// standbys in the source's failure domain.
func (k *situation) inOneDomain() bool {
	return len(k.standby) > 0 && !k.countsPerSite() && !slices.ContainsFunc(k.standby, func(m *Member) bool { return !k.inSourceDomain(m.Environment) }) &&
		len(k.remote()) == 0 && len(k.permanentRules()) > 0
}

// lastRemote reports whether removing m would leave a group with permanent standbys in a
// single failure domain.
func (k *situation) lastRemote(m *Member) bool {
	return len(k.permanentRules()) > 0 && slices.Equal(k.remote(), []*Member{m}) &&
		slices.ContainsFunc(k.standby, func(other *Member) bool { return other != m })
}
