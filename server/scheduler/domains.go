package scheduler

import (
	"slices"

	"github.com/forestall/forestall"
)

// The failure domain of a standby is a preference. It yields while commits wait for a standby,
// and the group gets a standby in another domain again as soon as one has room.

// commitsBlocked reports whether the primary has fewer standbys than its commits wait for. A
// new group's commits wait only for the standbys that it has had.
func (k *situation) commitsBlocked() bool {
	sync, status := k.in.Spec.Capabilities().Sync, k.in.Status
	needed := status.Held.K
	if needed == 0 && !status.MovedAt.IsZero() {
		needed = sync.Standbys
	}
	return !sync.Degrades && k.source != nil && !k.failed() && len(k.standby) < min(needed, sync.Standbys)
}

// remote returns the active instances and standbys outside the source's failure domain,
// including those that are being provisioned or are expected to recover.
func (k *situation) remote() []*Member {
	returning := slices.DeleteFunc(slices.Concat(k.unready, k.failedStandbys), func(m *Member) bool { return !k.recovering(m) })
	return slices.DeleteFunc(slices.Concat(k.active, k.standby, k.provisioning, returning), func(m *Member) bool { return k.inSourceDomain(m.Environment) })
}

// permanentRules returns the rules that keep standbys whatever the score.
func (k *situation) permanentRules() []forestall.StandbyRule {
	return slices.DeleteFunc(k.standbyRules(), func(r forestall.StandbyRule) bool { return !r.When.Always })
}

// inOneDomain reports whether a group with permanent standbys would be lost entirely with the
// failure domain of its source.
func (k *situation) inOneDomain() bool {
	return len(k.standby) > 0 && !k.countsPerSite() && !slices.ContainsFunc(k.standby, func(m *Member) bool { return !k.inSourceDomain(m.Environment) }) &&
		len(k.remote()) == 0 && len(k.permanentRules()) > 0
}

// lastRemote reports whether removing m would leave such a group in one failure domain.
func (k *situation) lastRemote(m *Member) bool {
	return len(k.permanentRules()) > 0 && slices.Equal(k.remote(), []*Member{m}) &&
		slices.ContainsFunc(k.standby, func(other *Member) bool { return other != m })
}
