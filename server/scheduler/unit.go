package scheduler

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall"
)

// Groups of which one depends on another move as a unit. Each is
// decided about by itself, with what the planner finds about the others in its
// snapshot; that one goes at a time, and in which order, follows from where each
// of them is, so that no leader has to remember anything.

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

// apart reports that its work is carried elsewhere than in env: fsm.State.Apart.
func (o RelatedGroup) apart(env forestall.EnvironmentID) bool { return o.At != "" && o.At != env }

// unit is nil for a group that moves by itself.
func (c *census) unit(g forestall.Group) *Unit {
	all := c.units[g.Spec.ID]
	if all == nil {
		return nil
	}
	u := &Unit{Move: g.UnitMove}
	for _, id := range all {
		switch i := slices.Index(all, g.Spec.ID); {
		case id == g.Spec.ID:
		case slices.Index(all, id) < i:
			u.Before = append(u.Before, *c.kin(id))
		default:
			u.After = append(u.After, *c.kin(id))
		}
	}
	return u
}

// kin is looked at once for all groups of its unit.
func (c *census) kin(id forestall.GroupID) *RelatedGroup {
	if c.kins[id] != nil {
		return c.kins[id]
	}
	g, _ := c.state.Group(id)
	k := look(c.alone(g))
	out := &RelatedGroup{Group: id, At: c.state.ActiveEnvironment(id), FailingOver: k.failingOver(), Autonomy: k.autonomy(proposal{kind: forestall.Switchover})}
	if op := k.in.Status.Operation; op != nil && op.State != forestall.AwaitingApproval && moves(op.Kind) {
		out.Moves = string(op.ID)
	}
	switch {
	case k.source == nil:
	case k.failed():
		out.Risk, out.Failed = k.failure(), true
	case k.pol.Prediction != "off" && k.scored(k.source) && k.cause() == forestall.CauseHost && k.suspect(k.source, k.pol.PreProvision):
		out.Risk = fmt.Sprintf("%s of %s: %s", k.source.Resource.ID, id, k.score("preprovision", k.pol.PreProvision))
		if d := k.choose(); d.Operation == forestall.Switchover || d.Class == "recommend-"+string(forestall.Switchover) {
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
		out.Ways[m.Environment] = k.way(m.Environment, c.asked)
	}
	c.kins[id] = out
	return out
}

func moves(k forestall.OperationKind) bool {
	return k == forestall.Switchover || k == forestall.Failover || k == forestall.Failback
}

// way is what keeps a group from following its unit to env; empty: nothing. What
// only keeps the planner from beginning a move keeps no person from it.
func (k *situation) way(env forestall.EnvironmentID, asked bool) string {
	checks := append([]check{operation}, following()...)
	if !asked {
		checks = append(checks, prediction, coolDown, drilled)
	}
	p := proposal{act: true, kind: forestall.Switchover, source: k.source, dest: k.best(forestall.Switchover, k.source, env), predictive: true}
	for _, ask := range checks {
		if g := ask(k, p); !g.OK {
			return g.Name + ": " + g.Value
		}
	}
	return ""
}

// following are the guards of a move for the sake of others: nothing is asked
// about its own score, and the destination is well by itself.
func following() []check {
	return []check{retry, hold, storm, budgetDomain, budgetFleet, writers, ready, room, rested, quiet, minimum}
}

// called: the unit meets elsewhere than where this group is.
func (k *situation) called() bool {
	u := k.in.Unit
	return u != nil && u.Move != nil && k.source.Environment != u.Move.To
}

func (k *situation) follow() proposal {
	m := k.in.Unit.Move
	return k.toward(m.To, m.Group, fmt.Sprintf("its dependent groups are moving to %s: %s", m.To, m.Reason))
}

// leaver is a group of the unit that would move elsewhere by itself, for whose
// sake this one has something to do: to go before it, or to have a standby there.
func (k *situation) leaver() *RelatedGroup {
	u := k.in.Unit
	if u == nil || u.Move != nil || k.urgent() {
		return nil
	}
	return k.kin(func(o RelatedGroup) bool {
		first := !slices.ContainsFunc(u.Before, func(b RelatedGroup) bool { return b.apart(o.Leaves) })
		return o.Leaves != "" && o.Leaves != k.source.Environment && (first || len(k.at(o.Leaves)) == 0)
	})
}

func (k *situation) goAlong() proposal {
	o := k.leaver()
	return k.toward(o.Leaves, o.Group, "moving together with "+o.Risk)
}

// toward moves the group to env for the sake of another of its unit, or first has
// a standby provisioned there.
func (k *situation) toward(env forestall.EnvironmentID, sake forestall.GroupID, why string) proposal {
	p := proposal{act: true, kind: forestall.Switchover, source: k.source, dest: k.best(forestall.Switchover, k.source, env), predictive: true, sake: sake, why: why}
	if p.dest != nil {
		return p
	}
	there := func(m *Member) bool { return m.Environment == env }
	named, tier := env == k.in.Spec.Home, forestall.Hot
	for _, r := range k.in.Spec.Standbys {
		if r.Environment == env {
			named, tier = true, r.Tier
			break
		}
	}
	switch {
	case k.stray() != nil || slices.ContainsFunc(slices.Concat(k.coming, k.lost, k.broken), there):
		return proposal{why: fmt.Sprintf("%s; its standby in %s is not ready yet", why, env)}
	case !named:
		return proposal{why: fmt.Sprintf("%s; it has no standby in %s and no standby rule for that environment", why, env)}
	}
	p.kind, p.predictive, p.source, p.place = forestall.PreProvision, false, k.donor(), k.try(env, tier)
	p.place.checks = append(p.place.checks, k.otherDomain(env), k.spend(p.place.hourly))
	return p
}

// endangered is a group of the unit that may have to leave soon.
func (k *situation) endangered() *RelatedGroup {
	if k.in.Unit == nil {
		return nil
	}
	return k.kin(func(o RelatedGroup) bool { return o.Risk != "" && !o.Failed })
}

// unprepared: another of the unit may have to leave, and this one has no standby
// to go along with.
func (k *situation) unprepared() bool { return k.endangered() != nil && k.scoreRules() != nil }

func (k *situation) scoreRules() []forestall.StandbyRule {
	return k.unmet(func(r forestall.StandbyRule) bool { return !r.When.Always })
}

func (k *situation) prepareAlong() proposal {
	return proposal{
		act: true, kind: forestall.PreProvision, source: k.donor(), place: k.placeBy(k.scoreRules(), false), sake: k.endangered().Group,
		why: "the group may have to move together with " + k.endangered().Risk,
	}
}

func (k *situation) kin(is func(RelatedGroup) bool) *RelatedGroup {
	for _, all := range [][]RelatedGroup{k.in.Unit.Before, k.in.Unit.After} {
		if i := slices.IndexFunc(all, is); i >= 0 {
			return &all[i]
		}
	}
	return nil
}

// begins: p would be the first move of a unit that is together.
func (k *situation) begins(p proposal) bool {
	u := k.in.Unit
	return k.joint(p) && (u.Move == nil || u.Move.To != target(p))
}

// joint: p moves a group that does not move by itself.
func (k *situation) joint(p proposal) bool {
	return k.in.Unit != nil && !p.handOver && (p.kind == forestall.Switchover || p.kind == forestall.Failback) && !(k.in.Asked != nil && k.in.Asked.Alone)
}

// together: the groups of a unit move one at a time and in their order, and none
// begins before all of them can go. On the way back the last returns first, and
// not to where another is in danger.
func together(k *situation, p proposal) forestall.Guard {
	const limit = "all dependent groups can move, one at a time and dependencies first"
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
	if o := k.kin(func(o RelatedGroup) bool { return o.Moves != "" }); o != nil {
		return veto("wait for the end of "+o.Moves, "%s is moving", o.Group)
	}
	for _, o := range before {
		lifts := "wait until that group has moved"
		if k.begins(p) {
			lifts = fmt.Sprintf("run forestall group switchover %s to move all of them, or pass --alone to move only this group", o.Group)
		}
		if o.apart(to) {
			return veto(lifts, "%s must move to %s first", o.Group, to)
		}
	}
	if o := k.kin(func(o RelatedGroup) bool { return o.At == to && o.Risk != "" }); back && o != nil {
		return veto("wait until it recovers", "%s is at risk in that environment: %s", o.Group, o.Risk)
	}
	if !k.begins(p) {
		return guard("unit", true, "the dependent groups are moving to "+string(to), limit, "")
	}
	for _, o := range after {
		way, ok := o.Ways[to]
		switch {
		case !o.apart(to):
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

// agreed is how far the planner may go with a move of the unit: as far as it may
// with each of the groups when it begins, and then as far as it takes.
func (k *situation) agreed(p proposal, own forestall.Autonomy) forestall.Autonomy {
	u := k.in.Unit
	switch {
	case !k.joint(p):
		return own
	case !k.begins(p) && u.Move.By != "" && own != forestall.Observe:
		return forestall.Auto
	case !k.begins(p):
		return own
	}
	for _, o := range slices.Concat(u.Before, u.After) {
		if rank(o.Autonomy) < rank(own) {
			own = o.Autonomy
		}
	}
	return own
}

// retinue names who follows the first move of a unit, for its reason.
func (k *situation) retinue(p proposal) string {
	var all []forestall.GroupID
	if p.act && k.begins(p) {
		for _, o := range k.in.Unit.After {
			if o.apart(target(p)) {
				all = append(all, o.Group)
			}
		}
	}
	if all == nil {
		return ""
	}
	return "; moving next: " + names(all)
}
