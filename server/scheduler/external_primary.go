package scheduler

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// followExternal keeps all copies of a group replicating from its external primary. It never
// promotes one, because Forestall cannot fence that primary (docs/adr/0315).
func (k *situation) followExternal() proposal {
	from := k.in.externalPrimary()
	p := proposal{act: true, kind: forestall.PreProvision, consented: true}
	missing := k.missingCopies()
	if len(missing) > 0 {
		p.place, p.why = k.placeMissing(missing), fmt.Sprintf("%d of %d copies of the external primary %s exist", len(k.copies)-len(missing), len(k.copies), from)
		if p.place.feasible() {
			return p
		}
	}
	for _, m := range slices.Concat(k.failedStandbys, k.unready, k.standby, k.unpromotable) {
		if k.agentAvailable(m) && !m.Seen.Ready && (k.exited(m) || k.in.Now.Sub(m.Seen.ReadyAt) > k.pol.HoldDown.D()) {
			p.place, p.dest, p.why = nil, m, fmt.Sprintf("%s is not replicating from the external primary %s", m.ID, from)
			return p
		}
	}
	if len(missing) > 0 {
		return p
	}
	return proposal{why: fmt.Sprintf("the group is a standby of the external primary %s; %s", from, k.cutoverAdvice())}
}

func (k *situation) followsExternal() bool {
	return k.in.externalPrimary() != "" && k.source == nil
}

func (k *situation) cutoverAdvice() string {
	return "to cut over, shut that server down and run forestall group failover " + string(k.in.Spec.ID)
}

// externalPrimary is like forestall.Group.ExternalPrimary.
func (in *Snapshot) externalPrimary() string {
	if in.Status.Routed {
		return ""
	}
	return forestall.Group{Spec: in.Spec}.ExternalPrimary()
}
