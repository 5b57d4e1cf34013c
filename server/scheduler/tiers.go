package scheduler

import (
	"slices"

	"github.com/forestall/forestall"
)

// A database's warm standby is stopped, so an automatic failover cannot use it. A group that
// fell back on a warm rule gets a hot standby again as soon as one has room.

// hotRules returns the rules that give a database a permanent hot standby.
func (k *situation) hotRules() []forestall.StandbyRule {
	if !k.in.Spec.Capabilities().HoldsData || k.in.Spec.Optimized() {
		return nil
	}
	return slices.DeleteFunc(k.permanentRules(), func(r forestall.StandbyRule) bool { return r.Tier != forestall.Hot })
}

func isHot(m *Member) bool { return m.Tier == forestall.Hot }

// lacksHotStandby reports whether a group with such a rule has only warm standbys, and expects no hot one.
func (k *situation) lacksHotStandby() bool {
	returning := func(m *Member) bool { return isHot(m) && k.recovering(m) }
	return len(k.standby) > 0 && !slices.ContainsFunc(k.standby, isHot) && !slices.ContainsFunc(k.provisioning, isHot) &&
		!slices.ContainsFunc(slices.Concat(k.unready, k.failedStandbys), returning) && len(k.hotRules()) > 0
}

// lastHot reports whether removing m would leave such a group without a hot standby.
func (k *situation) lastHot(m *Member) bool {
	return isHot(m) && len(k.hotRules()) > 0 && !slices.ContainsFunc(k.standby, func(other *Member) bool { return other != m && isHot(other) })
}
