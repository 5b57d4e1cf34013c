package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// This file recovers a failed group that has no usable standby. It provisions a replacement
// wherever one fits.

// stateless reports whether a new instance may replace an active one without a standby rule.
func (k *situation) stateless() bool {
	return k.in.Status.FreshStart && k.multiWriter()
}

// rebuildable reports whether a newly provisioned instance could replace a standby without
// losing data.
func (k *situation) rebuildable() bool {
	return k.in.Status.FreshStart || k.multiWriter() && !k.can.FixedMembers && k.copySource().Health != forestall.HealthFailed
}

// standbysUnusable reports whether no standby can take over, but a newly provisioned instance
// could. A standby on a reporting node first gets facts.EvidenceTTL to pass its checks.
func (k *situation) standbysUnusable() bool {
	return k.rebuildable() && !slices.ContainsFunc(k.standby, func(m *Member) bool {
		settling := k.reporting(m) && k.in.Now.Sub(later(m.PhaseSince, k.source.HealthSince)) < facts.EvidenceTTL
		return m.Claim != "" || settling || k.usable(m) || k.failsAlike(m)
	})
}

// hasSuccessor reports whether the failed source should be replaced by an existing standby.
func (k *situation) hasSuccessor() bool {
	return k.failed() && len(k.standby) > 0 && !k.standbysUnusable()
}

// failsAlike reports whether both m and the source run but fail their probes. They probably
// share the cause, and so would a replacement.
func (k *situation) failsAlike(m *Member) bool {
	fails := func(is facts.Condition) bool { return is.Runs() && !is.Silent && is.Failing() }
	return fails(k.condition(k.source)) && fails(k.condition(m)) && k.source.Seen.FailingSince.Sub(m.Seen.FailingSince) < 2*facts.EvidenceTTL
}

// reporting reports whether the agent of m is reporting on time.
func (k *situation) reporting(m *Member) bool {
	n := k.node(m)
	return n.Connected && !n.Late
}

// absent reports whether m is a standby on a node that has stopped reporting, and should no
// longer count. No node probes a stopped standby, so it never becomes Failed.
func (k *situation) absent(m *Member) bool {
	return m.Health == forestall.Unknown && !k.node(m).Connected && !k.can.HoldsData && !k.can.FixedMembers &&
		k.in.Now.Sub(m.HealthSince) >= k.pol.HoldDown.D()
}

// replace provisions an instance to which the failed source can fail over.
func (k *situation) replace() proposal {
	p := proposal{kind: forestall.PreProvision, source: k.copySource(), why: k.failure() + "; no standby is ready"}
	pending := append(k.returning(), k.provisioning...)
	rules := k.standbyRules()
	switch {
	case k.can.FixedMembers:
		return proposal{why: p.why + "; repair it, or list a working standby in the group spec"}
	case k.can.HoldsData:
		return proposal{why: p.why + k.databaseRemedy()}
	case len(pending) > 0:
		return proposal{why: p.why + " yet: " + facts.Names(ids(pending))}
	case len(rules) == 0 && !k.stateless() && p.source.Health == forestall.HealthFailed:
		return proposal{why: p.why + ", and a new instance would lack its data; add a standby rule, or run forestall group standby add"}
	case len(rules) == 0 && k.hung() && k.source.Restarts < k.pol.OnFailure.Restarts:
		return proposal{why: fmt.Sprintf("%s; it will be restarted if it has not recovered %s after its failure", k.failure(), k.restartDelay())}
	}
	p.act, p.place = true, k.placeReplacement(rules)
	if p.source.Health != forestall.HealthFailed {
		p.why += ", and another instance has the data"
	}
	// Remove unusable replacements, so that they do not use up all slots.
	useless := slices.DeleteFunc(slices.Concat(k.standby, k.unready, k.failedStandbys), k.unremovable)
	if p.place.node == "" && k.stateless() {
		useless = append(useless, slices.DeleteFunc(slices.Clone(k.quarantined), func(m *Member) bool { return !k.reporting(m) || m.Node == k.source.Node })...)
	}
	if full := p.place.node == "" && p.place.size == ""; k.rebuildable() && (len(useless) > max(1, k.floor()) || len(useless) > 0 && full) {
		oldest := slices.MinFunc(useless, func(a, b *Member) int { return a.PhaseSince.Compare(b.PhaseSince) })
		old := k.in.Now.Sub(oldest.PhaseSince) >= outageDelayMax || oldest.Phase == forestall.Quarantine
		return proposal{act: old, kind: forestall.Deprovision, dest: oldest, why: fmt.Sprintf("%s, and %s must make room for a replacement", p.why, oldest.ID)}
	}
	return p
}

// unremovable reports whether m cannot be removed now, because its agent is not reporting, an
// operation uses it, or it is under a pause, maintenance or kill switch.
func (k *situation) unremovable(m *Member) bool {
	return !k.reporting(m) || m.Claim != "" || k.holdOn(m) != nil
}

// ReplacementNode returns a node other than lost on which the planner could provision or repair
// a successor for the failed writer of g, or "".
func ReplacementNode(s fsm.State, v View, g forestall.Group, lost forestall.NodeID, now time.Time) forestall.NodeID {
	k := newSituation(NewSnapshot(s, v, g, now))
	if !k.can.FixedMembers {
		if p := k.placeReplacement(k.standbyRules()); p.node != "" && p.node != lost && !p.vetoed() {
			return p.node
		}
	}
	for i := range k.in.Members {
		if m := &k.in.Members[i]; m.Node != lost && k.reporting(m) {
			return m.Node
		}
	}
	return ""
}

// vetoed reports whether any guard of the placement fails.
func (p *placement) vetoed() bool {
	return slices.ContainsFunc(p.checks, func(g forestall.Guard) bool { return !g.OK })
}

// databaseRemedy explains how to recover a database that has no standby left.
func (k *situation) databaseRemedy() string {
	why := ", and a new one cannot be copied from a failed primary; "
	switch erased := k.erasedByRestart(); {
	case !k.node(k.source).Connected:
		why += "bring " + string(k.source.Node) + " back" + k.absentSyncStandbys()
	case erased != nil:
		why += "a restart would erase the data on " + facts.Names(ids(erased)) + "; discard that data with forestall group standby remove"
	default:
		why += "check its probes and network, or run forestall group restart " + string(k.in.Spec.ID)
	}
	if len(k.unready)+len(k.failedStandbys)+len(k.quarantined) > 0 {
		why += ", or promote another copy with forestall group failover " + string(k.in.Spec.ID) + " --accept-data-loss"
	}
	if len(k.unpromotable) > 0 {
		why += "; to use " + facts.Names(ids(k.unpromotable)) + ", first remove no_promotion and delay from the standby rule"
	}
	return why
}

// standbyRules returns the rules for the group's kind.
func (k *situation) standbyRules() []forestall.StandbyRule {
	return slices.DeleteFunc(slices.Clone(k.in.Spec.Standbys), func(r forestall.StandbyRule) bool { return !k.matchesKind(r) })
}

// placeReplacement prefers the placement that the rules give a standby. If that has no node
// yet, it takes a free slot in any environment of the spec, whatever its failure domain.
func (k *situation) placeReplacement(rules []forestall.StandbyRule) *placement {
	var options []*placement
	if len(rules) > 0 {
		options = append(options, k.placeBy(rules, false))
	}
	for _, r := range append([]forestall.StandbyRule{{Environment: k.in.Spec.Home}}, rules...) {
		p := k.placeIn(r.Environment, forestall.Hot)
		p.checks = append(append(p.checks, k.spend(p.hourly)), k.environmentSpend(p)...)
		options = append(options, p)
	}
	return k.mostPromising(options)
}

// mostPromising returns the first of the placements that are likely to succeed soonest.
func (k *situation) mostPromising(options []*placement) *placement {
	failed := k.attempt(forestall.PreProvision).Nodes
	rank := func(p *placement) int {
		switch {
		case !p.feasible():
			return 3
		case p.node == "": // a provider must create a host
			return 2
		case slices.Contains(failed, p.node), k.takeoverRank(forestall.PreProvision, p.node, "") == checkFailed:
			return 1
		}
		return 0
	}
	return slices.MinFunc(options, func(a, b *placement) int { return cmp.Compare(rank(a), rank(b)) })
}
