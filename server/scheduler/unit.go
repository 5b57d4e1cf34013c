package scheduler

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

// Groups that depend on each other move as a unit. The planner decides for each group
// separately, using a summary of the others in its snapshot. The order of the moves, one at a
// time, is derived from each group's current location, so the leader keeps no state about it.

// Unit describes the other groups that move together with a group because of
// depends_on.
type Unit struct {
	Move   *forestall.UnitMove `json:"move,omitempty"`   // the joint move in progress, or nil
	Before []RelatedGroup      `json:"before,omitempty"` // groups that move before this one, in order
	After  []RelatedGroup      `json:"after,omitempty"`  // groups that move after this one, in order
}

// RelatedGroup describes another group of a Unit, evaluated without regard to its dependencies.
type RelatedGroup struct {
	Group  forestall.GroupID       `json:"group"`
	At     forestall.EnvironmentID `json:"at,omitempty"`     // environment in which it is active
	Moves  string                  `json:"moves,omitempty"`  // description of the operation that is moving it
	Risk   string                  `json:"risk,omitempty"`   // why it may have to move
	Failed bool                    `json:"failed,omitempty"` // it has failed and is repaired independently
	Leaves forestall.EnvironmentID `json:"leaves,omitempty"` // environment that it would move to now
	// FailingOver is true if an automatic failover of the group is running or imminent.
	FailingOver bool `json:"failing_over,omitempty"`
	// Ways maps each environment in which the group has a standby to the reason why it
	// cannot move there now. The reason is empty if it can.
	Ways     map[forestall.EnvironmentID]string `json:"ways,omitempty"`
	Autonomy forestall.Autonomy                 `json:"autonomy"` // its autonomy for switchovers
}

// activeOutside reports whether the group is active in an environment other than env. See
// fsm.State.ActiveOutside.
func (o RelatedGroup) activeOutside(env forestall.EnvironmentID) bool {
	return o.At != "" && o.At != env
}

// unit returns the groups that move together with g, or nil if there are none.
func (c *fleetTotals) unit(g forestall.Group) *Unit {
	all := c.units[g.Spec.ID]
	if all == nil {
		return nil
	}
	u := &Unit{Move: g.UnitMove}
	for _, id := range all {
		switch i := slices.Index(all, g.Spec.ID); {
		case id == g.Spec.ID:
		case slices.Index(all, id) < i:
			u.Before = append(u.Before, *c.relatedGroup(id))
		default:
			u.After = append(u.After, *c.relatedGroup(id))
		}
	}
	return u
}

// relatedGroup returns the summary of a group, which is cached for all groups that move
// together with it.
func (c *fleetTotals) relatedGroup(id forestall.GroupID) *RelatedGroup {
	if c.related[id] != nil {
		return c.related[id]
	}
	g, _ := c.state.Group(id)
	k := newSituation(c.groupSnapshot(g))
	out := &RelatedGroup{Group: id, At: c.state.ActiveEnvironment(id), FailingOver: k.failingOver(), Autonomy: k.autonomy(proposal{kind: forestall.Switchover})}
	if op := k.in.Status.Operation; op != nil && op.State != forestall.AwaitingApproval && moves(op.Kind) {
		out.Moves = string(op.ID)
	}
	switch {
	case k.source == nil:
	case k.failed():
		out.Risk, out.Failed = k.failure(), true
	case k.pol.Prediction != "off" && k.scored(k.source) && k.cause() == forestall.CauseHost && k.suspect(k.source, k.pol.PreProvision):
		out.Risk = fmt.Sprintf("%s of %s: %s", k.source.ID, id, k.describeScore("preprovision", k.pol.PreProvision))
		if d := k.choose(); d.proposal.kind == forestall.Switchover && d.allowed {
			out.Leaves = d.Environment
		}
	}
	for _, m := range k.standby {
		if _, ok := out.Ways[m.Environment]; ok {
			continue
		}
		if out.Ways == nil {
			out.Ways = map[forestall.EnvironmentID]string{}
		}
		out.Ways[m.Environment] = k.moveBlocker(m.Environment, c.manual)
	}
	c.related[id] = out
	return out
}

func moves(k forestall.OperationKind) bool {
	return k == forestall.Switchover || k == forestall.Failover || k == forestall.Failback
}

// moveBlocker describes the guard that keeps the group from following its dependent groups to
// env, or returns "". For a manual request it skips the guards that restrict only automatic
// moves.
func (k *situation) moveBlocker(env forestall.EnvironmentID, manual bool) string {
	checks := append([]check{operation}, followerGuards...)
	if !manual {
		checks = append(checks, prediction, coolDown, recentlyDrilled)
	}
	p := proposal{act: true, kind: forestall.Switchover, source: k.source, dest: k.bestStandby(forestall.Switchover, k.source, env), predictive: true}
	for _, evaluate := range checks {
		if g := evaluate(k, p); !g.OK {
			return g.Name + ": " + g.Value
		}
	}
	return ""
}

// followerGuards are those of a move on behalf of a related group. The group's own score does not
// matter, and the destination must be healthy in absolute terms.
var followerGuards = []check{retry, hold, storm, budgetDomain, budgetFleet, writerPolicy, destinationReady, destinationCapacity, destinationHoldDown, destinationQuiet, destinationMinimum}

// awaitsCoolDown is false within a joint planned move, whose first step has checked every cool-down.
func awaitsCoolDown(k *situation, p proposal) bool {
	return startsUnitMove(k, p) || k.in.Unit.Move.Failover
}

// unitMovesElsewhere reports whether the group's dependent groups are moving to an environment
// other than its current one.
func (k *situation) unitMovesElsewhere() bool {
	u := k.in.Unit
	return u != nil && u.Move != nil && k.source.Environment != u.Move.To
}

func (k *situation) followUnit() proposal {
	m := k.in.Unit.Move
	return k.moveToward(m.To, m.Group, fmt.Sprintf("its dependent groups are moving to %s: %s", m.To, m.Reason))
}

// departingGroup returns a related group that is about to move to another environment and
// needs this group to act first, either by moving or by provisioning a standby there.
func (k *situation) departingGroup() *RelatedGroup {
	u := k.in.Unit
	if u == nil || u.Move != nil || k.moveDue() {
		return nil
	}
	return k.findRelated(func(o RelatedGroup) bool {
		first := !slices.ContainsFunc(u.Before, func(b RelatedGroup) bool { return b.activeOutside(o.Leaves) })
		return o.Leaves != "" && o.Leaves != k.source.Environment && (first || len(k.standbysIn(o.Leaves)) == 0)
	})
}

func (k *situation) moveWithUnit() proposal {
	o := k.departingGroup()
	return k.moveToward(o.Leaves, o.Group, "moving together with "+o.Risk)
}

// moveToward moves the group to env on behalf of a related group, or first provisions a
// standby there.
func (k *situation) moveToward(env forestall.EnvironmentID, related forestall.GroupID, why string) proposal {
	p := proposal{act: true, kind: forestall.Switchover, source: k.source, dest: k.bestStandby(forestall.Switchover, k.source, env), predictive: true, forGroup: related, why: why}
	if p.dest != nil {
		return p
	}
	there := func(m *Member) bool { return m.Environment == env }
	named, tier := env == k.in.Spec.Home, k.defaultTier()
	for _, r := range k.in.Spec.Standbys {
		if r.Environment == env {
			named, tier = true, r.Tier
			break
		}
	}
	switch {
	case k.rejoinCandidate() != nil || slices.ContainsFunc(slices.Concat(k.provisioning, k.unready, k.failedStandbys), there):
		return proposal{why: fmt.Sprintf("%s; its standby in %s is not ready yet", why, env)}
	case !named:
		return proposal{why: fmt.Sprintf("%s; it has no standby in %s and no standby rule for that environment", why, env)}
	}
	p.kind, p.predictive, p.source, p.place = forestall.PreProvision, false, k.copySource(), k.placeIn(env, tier)
	p.place.checks = append(p.place.checks, k.otherDomain(env), k.spend(p.place.hourly))
	return p
}

// relatedAtRisk returns a related group that may have to move soon, or nil.
func (k *situation) relatedAtRisk() *RelatedGroup {
	if k.in.Unit == nil {
		return nil
	}
	return k.findRelated(func(o RelatedGroup) bool { return o.Risk != "" && !o.Failed })
}

// lacksStandbyForUnit reports whether a related group may have to move, and this group lacks a
// standby with which to follow it.
func (k *situation) lacksStandbyForUnit() bool {
	return k.relatedAtRisk() != nil && k.scoreRules() != nil
}

func (k *situation) scoreRules() []forestall.StandbyRule {
	return k.unmetRules(func(r forestall.StandbyRule) bool { return !r.When.Always })
}

func (k *situation) provisionForUnit() proposal {
	return proposal{
		act: true, kind: forestall.PreProvision, source: k.copySource(), place: k.placeBy(k.scoreRules(), false), forGroup: k.relatedAtRisk().Group,
		why: "the group may have to move together with " + k.relatedAtRisk().Risk,
	}
}

func (k *situation) findRelated(is func(RelatedGroup) bool) *RelatedGroup {
	for _, all := range [][]RelatedGroup{k.in.Unit.Before, k.in.Unit.After} {
		if i := slices.IndexFunc(all, is); i >= 0 {
			return &all[i]
		}
	}
	return nil
}

// startsUnitMove reports whether p would be the first move of a set of dependent groups to
// their target environment.
func startsUnitMove(k *situation, p proposal) bool {
	u := k.in.Unit
	return k.movesUnit(p) && (u.Move == nil || u.Move.To != target(p))
}

// movesUnit reports whether p is a planned move that the group's dependent groups must follow.
func (k *situation) movesUnit(p proposal) bool {
	planned := p.kind == forestall.Switchover || p.kind == forestall.Failback
	alone := k.in.Asked != nil && k.in.Asked.Alone
	return k.in.Unit != nil && !p.handOver && planned && !alone
}

// unitOrder checks that dependent groups move one at a time and in dependency order, and that
// the first starts only if all of them can move. A rollback runs in reverse order, and not to
// an environment in which a related group is at risk.
func unitOrder(k *situation, p proposal) forestall.Guard {
	const limit = "all dependent groups can move, one at a time and dependencies first"
	if !k.movesUnit(p) {
		return forestall.Guard{}
	}
	u, to := k.in.Unit, target(p)
	veto := func(lifts, format string, args ...any) forestall.Guard {
		return guard("unit", false, fmt.Sprintf(format, args...), limit, lifts)
	}
	before, after := u.Before, u.After
	back := u.Move != nil && u.Move.Back && u.Move.To == to
	if back {
		before, after = slices.Clone(after), before
		slices.Reverse(before)
	}
	if o := k.findRelated(func(o RelatedGroup) bool { return o.Moves != "" }); o != nil {
		return veto("wait for the end of "+o.Moves, "%s is moving", o.Group)
	}
	for _, o := range before {
		lifts := "wait until that group has moved"
		if startsUnitMove(k, p) {
			lifts = fmt.Sprintf("run forestall group switchover %s to move all of them, or pass --alone to move only this group", o.Group)
		}
		if o.activeOutside(to) {
			return veto(lifts, "%s must move to %s first", o.Group, to)
		}
	}
	if o := k.findRelated(func(o RelatedGroup) bool { return o.At == to && o.Risk != "" }); back && o != nil {
		return veto("wait until it recovers", "%s is at risk in that environment: %s", o.Group, o.Risk)
	}
	if !startsUnitMove(k, p) {
		return guard("unit", true, "the dependent groups are moving to "+string(to), limit, "")
	}
	for _, o := range after {
		way, ok := o.Ways[to]
		switch {
		case !o.activeOutside(to):
		case o.Autonomy == forestall.Observe:
			return veto("raise the autonomy of "+string(o.Group)+", or pass --alone to move only this group", "%s has autonomy observe and would not move", o.Group)
		case !ok:
			return veto(fmt.Sprintf("run forestall group standby add %s --environment %s, or pass --alone to move only this group", o.Group, to), "%s has no standby in %s", o.Group, to)
		case way != "":
			return veto("unblock that group, or pass --alone to move only this group", "%s cannot move to %s: %s", o.Group, to, way)
		}
	}
	return guard("unit", true, "all dependent groups can move to "+string(to), limit, "")
}

// unitAutonomy returns the autonomy for a joint move of dependent groups. The first move gets
// the lowest autonomy of all those groups. If an operator has requested or approved that move,
// the others follow automatically, except under autonomy observe.
func (k *situation) unitAutonomy(p proposal, own forestall.Autonomy) forestall.Autonomy {
	u := k.in.Unit
	switch {
	case !k.movesUnit(p):
		return own
	case !startsUnitMove(k, p) && u.Move.By != "" && own != forestall.Observe:
		return forestall.Auto
	case !startsUnitMove(k, p):
		return own
	}
	for _, o := range slices.Concat(u.Before, u.After) {
		own = lowestAutonomy(own, o.Autonomy)
	}
	return own
}

// describeFollowers lists the dependent groups that will move after the first one, as a suffix
// for the decision's reason.
func (k *situation) describeFollowers(p proposal) string {
	var all []forestall.GroupID
	if p.act && startsUnitMove(k, p) {
		for _, o := range k.in.Unit.After {
			if o.activeOutside(target(p)) {
				all = append(all, o.Group)
			}
		}
	}
	if all == nil {
		return ""
	}
	return "; moving next: " + facts.Names(all)
}
