package fsm

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
)

// Groups linked by depends_on form a unit. They run in one environment and move one at
// a time, dependencies first. Each move is a separate operation with its own guards.
// The groups share a target environment. The order is enforced only for automatic
// operations.

// planned are the kinds by which the planner moves what has not failed.
var planned = []forestall.OperationKind{forestall.Switchover, forestall.Failback}

// Units maps each group to all groups linked to it by depends_on, including itself, in
// the order in which they move. Independent groups are omitted.
func (s State) Units() map[forestall.GroupID][]forestall.GroupID {
	joined := map[forestall.GroupID][]forestall.GroupID{}
	for g := range s.groupsHaving(hasDependencies) {
		for _, on := range g.Spec.DependsOn {
			joined[g.Spec.ID] = append(joined[g.Spec.ID], on)
			joined[on] = append(joined[on], g.Spec.ID)
		}
	}
	units := map[forestall.GroupID][]forestall.GroupID{}
	for g := range s.groupsHaving(hasDependencies) {
		if joined[g.Spec.ID] == nil || units[g.Spec.ID] != nil {
			continue
		}
		all := []forestall.GroupID{g.Spec.ID}
		for i := 0; i < len(all); i++ {
			for _, next := range joined[all[i]] {
				if !slices.Contains(all, next) {
					all = append(all, next)
				}
			}
		}
		all = s.inOrder(all)
		for _, member := range all {
			units[member] = all
		}
	}
	return units
}

// inOrder sorts groups so that each comes after what it depends on, then by id.
// Those in a circle are left out.
func (s State) inOrder(all []forestall.GroupID) []forestall.GroupID {
	left := slices.Sorted(slices.Values(all))
	var order []forestall.GroupID
	for {
		i := slices.IndexFunc(left, func(id forestall.GroupID) bool {
			g, _ := s.Group(id)
			return !slices.ContainsFunc(g.Spec.DependsOn, func(on forestall.GroupID) bool { return slices.Contains(left, on) })
		})
		if i < 0 {
			return order
		}
		order, left = append(order, left[i]), slices.Delete(left, i, i+1)
	}
}

// ActiveEnvironment returns the environment of a group's active instances, or "" if there are
// none or they span several environments.
func (s State) ActiveEnvironment(g forestall.GroupID) forestall.EnvironmentID {
	var at forestall.EnvironmentID
	for _, r := range s.ResourcesOf(g) {
		switch {
		case !r.IsActive():
		case at != "" && at != r.Environment:
			return ""
		default:
			at = r.Environment
		}
	}
	return at
}

// ActiveOutside reports whether the group is active outside env. It returns false for a group
// with no active instance, so that a failed group neither waits for nor blocks the
// groups linked to it.
func (s State) ActiveOutside(g forestall.GroupID, env forestall.EnvironmentID) bool {
	at := s.ActiveEnvironment(g)
	return at != "" && at != env
}

// joins checks a group's place in its unit, with its new spec in the state.
func (t *tx) joins(spec forestall.GroupSpec) error {
	for i, on := range spec.DependsOn {
		if g, ok := t.Group(on); !ok || g.Deleting {
			return badField(fmt.Sprintf("depends_on[%d]", i), string(on), "use an existing group; apply the dependency first")
		}
	}
	joined := t.Units()
	for _, on := range spec.DependsOn {
		if !slices.Contains(joined[on], spec.ID) {
			return badField("depends_on", groupNames(spec.DependsOn), fmt.Sprintf("remove the circular dependency on %s", spec.ID))
		}
	}
	for _, id := range joined[spec.ID] {
		other, _ := t.Group(id)
		switch {
		case len(joined[spec.ID]) > forestall.MaxUnit:
			return badField("depends_on", groupNames(spec.DependsOn), fmt.Sprintf("at most %d groups can be linked by dependencies; this would link %d", forestall.MaxUnit, len(joined[spec.ID])))
		case other.Spec.Home != spec.Home:
			return badField("home", string(spec.Home), fmt.Sprintf("use %s, the home of %s; dependent groups must share a home", other.Spec.Home, id))
		case other.Spec.WithDefaults().Instances > 1:
			return badField("depends_on", groupNames(spec.DependsOn), fmt.Sprintf("set instances to 1 for %s; groups with several instances cannot be linked by dependencies", id))
		}
	}
	return nil
}

func groupNames(ids []forestall.GroupID) string {
	all := make([]string, len(ids))
	for i, id := range ids {
		all[i] = string(id)
	}
	return strings.Join(all, ", ")
}

// neededBy refuses to delete what another group depends on.
func (t *tx) neededBy(id forestall.GroupID) error {
	for g := range t.groupsHaving(hasDependencies) {
		if slices.Contains(g.Spec.DependsOn, id) {
			return no("delete group %s: guard unit: group %s depends on it; delete that first, or apply it without %s in depends_on", id, g.Spec.ID, id)
		}
	}
	return nil
}

// inTurn holds the planner's moves of a unit to one at a time and to their order:
// forward what others depend on goes first, on the way back last.
func (t *tx) inTurn(g forestall.Group, o forestall.Operation) error {
	if !slices.Contains(planned, o.Kind) || t.HandsOver(o) {
		return nil
	}
	unit := t.Units()[g.Spec.ID]
	if unit == nil {
		return nil
	}
	d, _ := t.Resource(o.Destination)
	for _, id := range unit {
		other, _ := t.Group(id)
		if running, ok := t.Operation(other.Operation); ok && id != g.Spec.ID && running.State != forestall.AwaitingApproval && slices.Contains(hops, running.Kind) {
			return no("guard unit: %s of %s is running, and dependent groups move one at a time", running.ID, id)
		}
	}
	if m := g.UnitMove; m != nil && m.Back && m.To == d.Environment {
		unit = slices.Clone(unit)
		slices.Reverse(unit)
	}
	for _, id := range unit[:slices.Index(unit, g.Spec.ID)] {
		if t.ActiveOutside(id, d.Environment) {
			return no("guard unit: %s must move to %s before %s", id, d.Environment, g.Spec.ID)
		}
	}
	return nil
}

// rejoins reports that o takes its group to where its unit meets: part of a hop
// that has begun, or of its way back, and so no new one for the cool-down.
func (t *tx) rejoins(g forestall.Group, o forestall.Operation) bool {
	d, _ := t.Resource(o.Destination)
	return g.UnitMove != nil && !g.UnitMove.Failover && g.UnitMove.To == d.Environment
}

// unitMoved says what the end of o means for the others of its group's unit:
// they are to follow, or those that had moved are to return.
func (t *tx) unitMoved(id forestall.GroupID, o forestall.Operation, moved bool) {
	if !slices.Contains(hops, o.Kind) {
		return
	}
	unit, at := t.Units()[id], t.ActiveEnvironment(id)
	if unit == nil || at == "" {
		return
	}
	g, _ := t.Group(id)
	next := g.UnitMove
	switch {
	case moved && o.Alone:
		next = nil
	case moved && (next == nil || next.To != at):
		next = t.meeting(g, o, at)
	case !moved && !o.Alone && o.GaveWayTo == "" && slices.Contains(planned, o.Kind) && t.rejoins(g, o) && !next.Back:
		back := *next
		back.To, back.From, back.Group, back.Back = next.From, next.To, id, true
		back.Reason = fmt.Sprintf("%s could not follow to %s (%s of %s: %s)", id, next.To, o.State, o.ID, o.Error)
		next = &back
	}
	t.meet(unit, next)
}

// meeting is where the unit meets after g moved by o: there, unless what it
// depends on is elsewhere; a service that failed over alone returns to its
// database, not the database to it.
func (t *tx) meeting(g forestall.Group, o forestall.Operation, at forestall.EnvironmentID) *forestall.UnitMove {
	s, _ := t.Resource(o.Source)
	m := &forestall.UnitMove{
		To: at, From: s.Environment, Group: g.Spec.ID, By: o.ApprovedBy, Failover: o.Kind == forestall.Failover,
		Reason: fmt.Sprintf("%s moved to %s (%s)", g.Spec.ID, at, o.ID),
	}
	if o.RequestedBy != ActorPlanner {
		m.By = o.RequestedBy
	}
	for _, on := range g.Spec.DependsOn {
		if t.ActiveOutside(on, at) {
			m.To, m.From, m.Reason = t.ActiveEnvironment(on), at, m.Reason+", away from "+string(on)
			break
		}
	}
	return m
}

// meet gives all groups of a unit the same move, or, where they are all there,
// none: then the cool-down begins for each of them.
func (t *tx) meet(unit []forestall.GroupID, m *forestall.UnitMove) {
	met := m != nil && !slices.ContainsFunc(unit, func(id forestall.GroupID) bool { return t.ActiveOutside(id, m.To) })
	for _, id := range unit {
		g, _ := t.Group(id)
		was := g.UnitMove
		g.UnitMove = m
		if met {
			g.UnitMove = nil
			g.CoolDownUntil = later(g.CoolDownUntil, t.now.Add(policy(g).CoolDown.D()))
		}
		if was != nil || g.UnitMove != nil {
			t.putGroupRecord(g)
		}
	}
}

// regroup is for units that changed while they may have been on their way: who
// joins one that moves moves with it, and who has left is free.
func (t *tx) regroup(ids []forestall.GroupID) {
	joined := t.Units()
	for _, id := range ids {
		g, ok := t.Group(id)
		switch unit := joined[id]; {
		case !ok:
		case unit == nil && g.UnitMove != nil:
			g.UnitMove = nil
			t.putGroupRecord(g)
		default:
			for _, member := range unit {
				if other, _ := t.Group(member); other.UnitMove != nil {
					t.meet(unit, other.UnitMove)
					break
				}
			}
		}
	}
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
