package scheduler

import (
	"cmp"

	"github.com/forestall/forestall/api/forestall"
)

// restorable checks that a backup can be restored on the primary's node.
func restorable(k *situation, p proposal) forestall.Guard {
	const name, limit = "source", "a primary with backups and a connected agent"
	failOver := "first run forestall group failover " + string(k.in.Spec.ID)
	switch m := p.source; {
	case !k.can.Backups:
		return guard(name, false, "the group has no backup repository", limit, "set "+cmp.Or(k.can.Keys.Backups, "a driver that has backups")+" in the group spec")
	case m == nil || !k.node(m).Connected:
		return guard(name, false, "the group has no reachable primary", limit, failOver+", or create a new group with "+k.can.Keys.Restore)
	case k.failed() && len(k.standby) > 0: // only the primary's former data is kept
		return guard(name, false, string(m.ID)+" has failed, so a standby may have the only intact data", limit, failOver)
	default:
		return guard(name, true, string(m.ID)+" is "+string(m.State()), limit, "")
	}
}
