package scheduler

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// recoverGroup recovers a group that has no active instance. It activates a standby, or
// provisions one if the group can start without existing data. Otherwise an operator must
// choose which data to restore.
func (k *situation) recoverGroup() proposal {
	const why = "the group has no active instance"
	rules := k.standbyRules()
	replaceable := k.in.Status.Routed && k.in.Status.FreshStart && (k.stateless() || len(rules) > 0)
	switch {
	case len(k.standby) > 0 && (!replaceable || slices.ContainsFunc(k.standby, k.mayTakeOver)):
		return proposal{act: true, kind: forestall.Failover, dest: k.bestStandby(forestall.Failover, nil), why: why}
	case !replaceable || len(k.provisioning) > 0:
		return proposal{why: why + " and no standby; check the resources in quarantine, then restore from a backup or create the group again"}
	}
	p := proposal{act: true, kind: forestall.PreProvision, place: k.placeReplacement(rules), why: why + " and no usable standby"}
	useless := slices.Concat(k.standby, k.unready, k.failedStandbys)
	if k.stateless() { // a former single writer may have the only copy of its files
		useless = append(useless, k.quarantined...)
	}
	useless = slices.DeleteFunc(useless, k.unremovable)
	if len(useless) > 0 && (p.place.node == "" && p.place.size == "" || len(useless) > k.floor()+k.quarantineLimit()) {
		oldest := slices.MinFunc(useless, func(a, b *Member) int { return a.PhaseSince.Compare(b.PhaseSince) })
		return proposal{act: true, kind: forestall.Deprovision, dest: oldest, why: fmt.Sprintf("%s, and %s must make room for a replacement", p.why, oldest.ID)}
	}
	return p
}
