package situation

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// onlyMonitors reports whether p adopts a member without changing it, which is allowed under
// autonomy observe. That excludes a single writer with a standby, because adoption would put
// the writer under a lease.
func (k *Group) onlyMonitors(p Proposal) bool {
	s := k.In.Spec
	return k.Can.FixedMembers && p.Consented && (p.Place != nil || p.Kind == forestall.Deprovision && !s.Capabilities().RoleCommands) &&
		(s.Capabilities().Unmanaged || s.WriterPolicy == forestall.Multi || len(s.Members()) == 1)
}

// Autonomy returns the autonomy level that applies to p.
func (k *Group) Autonomy(p Proposal) forestall.Autonomy {
	if k.In.Asked != nil {
		return forestall.Auto
	}
	if p.Kind == forestall.RollingRestart || p.Kind == forestall.PreProvision && p.Elective { // these remove or replace working instances
		p.Kind = forestall.Rollout
	}
	a := k.Policy.Autonomy
	special, ok := k.Policy.AutonomyFor[p.Kind]
	switch {
	case ok && special != "":
		a = special
	case p.Kind == forestall.Restart && k.In.Status.RestartsCrashes && k.Exited(k.Source):
		return forestall.Auto
	case p.Kind == forestall.Drill && a == forestall.Approve: // a drill changes nothing that needs an operator's review
		return forestall.Auto
	}
	if p.Consented && a != forestall.Observe || k.onlyMonitors(p) {
		return forestall.Auto
	}
	return k.unitAutonomy(p, a)
}

// Rank orders autonomy, from least to most.
func Rank(a forestall.Autonomy) int {
	return slices.Index([]forestall.Autonomy{forestall.Observe, forestall.Recommend, forestall.Approve, forestall.Auto}, a)
}

func LowestAutonomy(a, b forestall.Autonomy) forestall.Autonomy {
	if Rank(b) < Rank(a) {
		return b
	}
	return a
}

// unitAutonomy returns the autonomy for a joint move of dependent groups. The first move gets
// the lowest autonomy of all those groups. If an operator has requested or approved that move,
// the others follow automatically, except under autonomy observe.
func (k *Group) unitAutonomy(p Proposal, own forestall.Autonomy) forestall.Autonomy {
	u := k.In.Unit
	switch {
	case !k.MovesUnit(p):
		return own
	case !StartsUnitMove(k, p) && u.Move.By != "" && own != forestall.Observe:
		return forestall.Auto
	case !StartsUnitMove(k, p):
		return own
	}
	for _, o := range slices.Concat(u.Before, u.After) {
		own = LowestAutonomy(own, o.Autonomy)
	}
	return own
}
