package protection

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/scheduler/internal/guards"
	"github.com/forestall/forestall/server/scheduler/internal/policy"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// LossOutcome is what the loss of an environment does to a group. Lower values are worse.
type LossOutcome int

// Values of LossOutcome.
const (
	LossDown          LossOutcome = iota // it stops serving, and no failover would help
	LossNeedsOperator                    // it is down until an operator approves or starts a failover
	LossFailsOver                        // it recovers automatically
	LossDegraded                         // it keeps serving with fewer instances or standbys
	LossUnaffected
)

func (o LossOutcome) String() string {
	return [...]string{"down", "needs_operator", "fails_over", "degraded", "unaffected"}[o]
}

// GroupLoss is the effect of an environment's loss on one group.
type GroupLoss struct {
	Group                 forestall.GroupID
	Outcome               LossOutcome
	Guard, Reason, Remedy string
	Environment           forestall.EnvironmentID // destination of the failover
	Node                  forestall.NodeID        // empty if a provider must create it
	DataLoss              string                  // none or possible; empty without a failover of data
}

// EnvironmentLoss is the effect of losing all hosts of an environment at once.
type EnvironmentLoss struct {
	Groups       []GroupLoss // worst first
	Quorum       string      // kept, lost or unknown
	QuorumReason string
}

const moveServers = "run a majority of the servers elsewhere; see forestall doctor"

// EnvironmentLoss reports what would happen if e were lost now. Unlike Protection, it also covers
// groups that are active elsewhere, replacements without a standby, manual failovers and dependencies.
func (s Survey) EnvironmentLoss(e forestall.EnvironmentID) EnvironmentLoss {
	l := loss{env: e}
	out := EnvironmentLoss{Quorum: "kept", QuorumReason: fmt.Sprintf("a majority of the servers runs outside %s", e)}
	switch lost, unlocated := s.quorumAfter(l); {
	case lost != "":
		out.Quorum, out.QuorumReason = "lost", lost
	case unlocated:
		out.Quorum, out.QuorumReason = "unknown", "the outcomes assume that a majority of the servers survives; set failure_domain in each server's configuration to check this"
	}
	for g := range s.c.State.Groups() {
		if !g.Deleting && !g.Spec.Stopped() {
			r := s.groupLoss(g, l)
			r.Group = g.Spec.ID
			out.Groups = append(out.Groups, r)
		}
	}
	s.applyDependencies(out.Groups)
	slices.SortStableFunc(out.Groups, func(a, b GroupLoss) int { return cmp.Compare(a.Outcome, b.Outcome) })
	return out
}

func lossFrom(o LossOutcome, p forestall.Protection) GroupLoss {
	return GroupLoss{Outcome: o, Guard: p.Guard, Reason: p.Reason, Remedy: p.Remedy}
}

func (s Survey) groupLoss(g forestall.Group, l loss) (r GroupLoss) {
	k := situation.New(s.snapshot(g))
	inside := func(m *situation.Member) bool { return l.covers(m.Environment, m.Node) }
	survivor := slices.IndexFunc(k.Active, func(m *situation.Member) bool { return !inside(m) && m.Health != forestall.HealthFailed })
	switch {
	case survivor >= 0:
		r = s.lossBeside(k, g, k.Active[survivor], l)
	case slices.ContainsFunc(k.Active, inside):
		r = s.lossOfActive(k, l)
	case k.FollowsExternal():
		r = lossOfCopies(k, l)
		r.Reason += "; the location of its external primary is unknown"
	default:
		return GroupLoss{Outcome: LossDown, Reason: "the group has no working active instance even now", Remedy: "see forestall explain " + string(g.Spec.ID)}
	}
	if p, missing := s.withoutRouter(&g.Spec, l); missing && r.Outcome != LossDown {
		return lossFrom(LossDown, p)
	}
	return r
}

// lossOfCopies returns the outcome for a group that keeps serving.
func lossOfCopies(k *situation.Group, l loss) GroupLoss {
	var lost []forestall.ResourceID
	for _, m := range slices.Concat(k.Active, k.Standbys, k.Unpromotable) {
		if l.covers(m.Environment, m.Node) {
			lost = append(lost, m.ID)
		}
	}
	if lost == nil {
		return GroupLoss{Outcome: LossUnaffected, Reason: fmt.Sprintf("the group has no active instance or ready standby in %s", l)}
	}
	return GroupLoss{Outcome: LossDegraded, Reason: "the group keeps serving, but loses " + facts.Names(lost)}
}

// lossBeside returns the outcome for a group whose instance active survives l. A primary can still
// lose its lease or its synchronous standbys.
func (s Survey) lossBeside(k *situation.Group, g forestall.Group, active *situation.Member, l loss) GroupLoss {
	noQuorum, _ := s.quorumAfter(l)
	if noQuorum != "" && g.Spec.Leased() && active.Fenceable != "" {
		losesPeer := slices.ContainsFunc(k.In.Members, func(m situation.Member) bool { return l.covers(m.Environment, m.Node) || !k.Node(&m).Connected })
		if s.c.State.CheckStopsWithoutGrants(active.Resource, "") == nil || losesPeer && g.ControlLoss.Policy == forestall.Failsafe {
			return GroupLoss{Outcome: LossDown, Reason: fmt.Sprintf("%s would stop when its lease expires (policy.on_control_loss), because %s", active.ID, noQuorum), Remedy: moveServers}
		}
	}
	r, sync, left := lossOfCopies(k, l), k.Can.Sync, 0
	for _, m := range slices.Concat(k.Standbys, k.Unpromotable) {
		if !m.Standby.NoSync && !l.covers(m.Environment, m.Node) {
			left++
		}
	}
	switch {
	case r.Outcome == LossUnaffected || left >= sync.Standbys:
	case noQuorum != "":
		return GroupLoss{Outcome: LossDown, Reason: "commits would keep waiting for the lost standbys, because " + noQuorum, Remedy: moveServers}
	case sync.Degrades:
		r.Reason += fmt.Sprintf("; commits first wait %s for a synchronous standby (sync_policy)", sync.DegradeAfter)
	default:
		return lossFrom(LossDown, blockedBySync(k, "commits on "+string(active.ID)))
	}
	return r
}

// lossOfActive returns the outcome for a group that loses all its working active instances.
func (s Survey) lossOfActive(k *situation.Group, l loss) GroupLoss {
	if noQuorum, _ := s.quorumAfter(l); noQuorum != "" {
		return GroupLoss{Outcome: LossDown, Reason: noQuorum, Remedy: moveServers}
	}
	after, _ := l.detect(k.In)
	o := afterLoss(k.In, l)
	if o.State == forestall.Unprotected {
		o = byOperator(after, o)
	}
	p := s.verify(&k.In, o)
	// Most services run takeover checks only on their standbys; see TakeoverTargets.
	unchecked := o.replaced && p.Guard == situation.GuardNodeCheck && p.CheckedAt.IsZero()
	if p.State == forestall.Unprotected && !unchecked {
		return lossFrom(LossDown, p)
	}
	r := lossFrom(LossNeedsOperator, o.Protection)
	r.Environment, r.Node = o.env, o.target.Node
	if o.placed {
		if at := s.displaced(l).placed[k.In.Spec.ID]; at != nil {
			r.Environment, r.Node = at.Environment, at.Node
		}
	}
	if o.State == forestall.Protected {
		r.Outcome, r.Reason = LossFailsOver, fmt.Sprintf("standby %s takes over automatically", o.target.Resource)
		if o.placed {
			r.Reason = "there is no standby, so the group is down until it has started again automatically"
		}
	}
	if unchecked {
		r.Reason += "; the destination has run no takeover check"
	}
	if m := after.Member(o.target.Resource); m != nil && k.Can.HoldsData {
		return withData(after, r, m)
	}
	return r
}

// withData adds to r what a failover to standby means for acknowledged and new writes.
func withData(k *situation.Group, r GroupLoss, standby *situation.Member) GroupLoss {
	if !guards.SyncStandbysRemain(k, situation.Proposal{Destination: standby}).OK {
		return lossFrom(LossDown, blockedBySync(k, "commits on "+string(standby.ID)))
	}
	r.DataLoss = "none"
	if loss := k.LossIfPromoted(standby); loss.Kind != facts.LossNone {
		if r.DataLoss = "possible"; r.Guard != guards.NameWrites {
			r.Reason += "; " + loss.Why
		}
	}
	return r
}

// byOperator asks the planner whether an operator could do what is blocked, by accepting data loss and
// confirming that the hosts are off. If not, it returns blocked.
func byOperator(k *situation.Group, blocked outcome) outcome {
	in := k.In
	in.Asked = &situation.Request{Kind: forestall.Failover, AcceptDataLoss: true, PoweredOff: k.Source.Node}
	if blocked.replaced && blocked.target.Node != "" && !k.Can.FixedMembers && !k.SingleVM() {
		in.Asked = &situation.Request{Kind: forestall.PreProvision, Environment: blocked.env}
	}
	v := policy.Choose(situation.New(in))
	if v.Operation == "" {
		return blocked
	}
	o := outcomeOf(v, blocked.lost)
	o.Protection = blocked.Protection
	o.State = forestall.ProtectedManually
	return o
}

// applyDependencies passes an outage on to the groups that depend on the affected one.
func (s Survey) applyDependencies(all []GroupLoss) {
	byID := map[forestall.GroupID]*GroupLoss{}
	for i := range all {
		byID[all[i].Group] = &all[i]
	}
	for changed := true; changed; {
		changed = false
		for i := range all {
			r := &all[i]
			g, _ := s.c.State.Group(r.Group)
			for _, id := range g.Spec.DependsOn {
				on := byID[id]
				if on == nil || on.Outcome >= min(r.Outcome, LossFailsOver) {
					continue
				}
				effect := "needs an operator"
				if on.Outcome == LossDown {
					*r, effect = GroupLoss{Group: r.Group}, "goes down"
				}
				r.Outcome, r.Reason, r.Remedy = on.Outcome, fmt.Sprintf("the group depends on %s, which %s", id, effect), "see the remedy for "+string(id)
				changed = true
			}
		}
	}
}
