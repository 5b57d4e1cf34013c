package scheduler

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// A database's warm standby is stopped, so an automatic failover cannot use it. A group that
// had to fall back to a warm standby gets a hot one again as soon as there is capacity.

// hotRules returns the rules that give a database a permanent hot standby.
func (k *situation) hotRules() []forestall.StandbyRule {
	if !k.can.HoldsData || k.in.Spec.Optimized() {
		return nil
	}
	return slices.DeleteFunc(k.permanentRules(), func(r forestall.StandbyRule) bool { return r.Tier != forestall.Hot })
}

func isHot(m *Member) bool { return m.Tier == forestall.Hot }

// lacksHotStandby reports whether a group that should have a permanent hot standby has only
// warm ones, and no hot one is being provisioned or recovering.
func (k *situation) lacksHotStandby() bool {
	return len(k.standby) > 0 && !slices.ContainsFunc(slices.Concat(k.standby, k.provisioning, k.returning()), isHot) && len(k.hotRules()) > 0
}

// lastHot reports whether m is the only hot standby of a group that should have a permanent
// one.
func (k *situation) lastHot(m *Member) bool {
	return isHot(m) && len(k.hotRules()) > 0 && !slices.ContainsFunc(k.standby, func(other *Member) bool { return other != m && isHot(other) })
}
