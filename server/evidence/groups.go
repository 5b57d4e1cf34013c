package evidence

import (
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/internal/verdict"
	"github.com/forestall/forestall/server/scheduler"
)

// group is the store's state for one group. It records which entries to drop when the group is
// removed.
type group struct {
	members []forestall.ResourceID
	primary forestall.ResourceID            // empty if the group has no writer
	former  map[string]forestall.ResourceID // members that no standby should replicate from, by address
	shadows []string                        // models with a shadow score gauge

	stamp      Stamp
	observedAt time.Time
	due        []facts.Certificate
	verdict    verdict.Verdict
	judged     bool

	// probesWork is true once the probes of a member have passed on its own node.
	probesWork bool
	lostAt     map[forestall.ResourceID]period // see othersLose
	overflowAt time.Time                       // see NoteOverflow
	overload   string                          // see NoteOverload

	utilization   float64 // see NoteLoad
	utilizationAt time.Time

	written    forestall.Position // as last reported by the primary
	offsetSize forestall.Bytes
	writtenAt  time.Time
	awaitedAt  time.Time // its commits were last seen to wait for a synchronous standby
	confirmed  map[forestall.ResourceID]confirmation
	recent     []primaryReport                   // of the last recentWrites before writtenAt, oldest first
	progress   map[forestall.ResourceID]progress // of the standbys, under this primary
	positions  positions
}

// Tick updates resource ownership from state, drops deleted resources, and scores and observes the
// rest. The k-of-m window keeps the last score of each second that had fresh evidence.
func (s *Store) Tick(state State, now time.Time) {
	s.mu.Lock()
	known := slices.Collect(maps.Keys(s.groups))
	s.mu.Unlock()
	s.tick(state, state.Groups(), known, now)
}

// TickGroups is like Tick for the given groups only, which may have been deleted.
func (s *Store) TickGroups(state fsm.State, groups []forestall.GroupID, now time.Time) {
	s.tick(state, state.GroupsIn(groups), groups, now)
}

// View returns a copy of the planner's inputs as of each group's last tick, converted to integers. Resources
// without data have no entry.
func (s *Store) View(state State, now time.Time) scheduler.View {
	s.mu.Lock()
	groups := slices.Collect(maps.Keys(s.groups))
	s.mu.Unlock()
	nodes := s.ViewNodes(now)
	v := s.ViewGroups(groups, now)
	v.Nodes = make(map[forestall.NodeID]scheduler.NodeObservation, len(nodes))
	for n := range state.Nodes() {
		if seen, known := nodes[n.ID]; known {
			v.Nodes[n.ID] = seen
		}
	}
	return v
}

// ViewGroups is like View for the resources of the given groups. It leaves Nodes empty.
func (s *Store) ViewGroups(groups []forestall.GroupID, now time.Time) scheduler.View {
	v := s.emptyView(2 * len(groups))
	s.Extend(v, groups, now)
	return v
}

// ViewOf is like View, but covers only what the planner needs for one group.
func (s *Store) ViewOf(state fsm.State, id forestall.GroupID, now time.Time) scheduler.View {
	nodes := s.ViewNodes(now)
	v := s.ViewGroups(state.UnitOf(id), now)
	v.Nodes = nodes
	return v
}

// Extend adds the resources of more groups to a view.
func (s *Store) Extend(v scheduler.View, groups []forestall.GroupID, now time.Time) {
	for _, id := range groups { // one lock each, so that reports do not wait for the whole fleet
		s.ExtendStamped(v, id, now)
	}
}

// ExtendStamped adds the resources of one group to a view, and returns their stamp.
func (s *Store) ExtendStamped(v scheduler.View, id forestall.GroupID, now time.Time) Stamp {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.viewGroup(&v, id, now); s.groups[id] == nil {
		return 0
	}
	return s.groups[id].stamp
}

// MarkUrgent marks groups for the next call of Urgent.
func (s *Store) MarkUrgent(groups ...forestall.GroupID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range groups {
		s.urgent[id] = true
	}
}

// Urgent returns the groups that should not wait for their next periodic score, because of a
// hard fault, a new risk, a changed probe verdict or a call of MarkUrgent. It clears the marks.
func (s *Store) Urgent() []forestall.GroupID {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.urgent) == 0 {
		return nil
	}
	groups := slices.Sorted(maps.Keys(s.urgent))
	s.urgent = map[forestall.GroupID]bool{}
	return groups
}

// setMembers drops the resources that have left a group. It also records the addresses of
// members other than the primary. When a former primary rejoins or is started outside
// Forestall, standbys that still replicate from it consider themselves ready.
func (s *Store) setMembers(id forestall.GroupID, members []forestall.Resource) {
	g := s.groups[id]
	if g == nil {
		g = &group{former: map[string]forestall.ResourceID{}, lostAt: map[forestall.ResourceID]period{}}
		s.groups[id] = g
	}
	for _, old := range g.members {
		if s.groupOf[old] == id && !slices.ContainsFunc(members, func(m forestall.Resource) bool { return m.ID == old }) {
			s.dropResource(old)
			delete(s.trails, old)
			delete(g.progress, old)
			delete(g.confirmed, old)
			delete(g.positions.standbys, old)
			delete(s.groupOf, old)
		}
	}
	g.members = g.members[:0]
	clear(g.former)
	var primary forestall.Resource
	if i := slices.IndexFunc(members, func(m forestall.Resource) bool { return m.Role == forestall.RoleWriter }); i >= 0 {
		primary = members[i]
	}
	if g.primary != primary.ID {
		g.primary, g.writtenAt, g.recent, g.progress, g.confirmed = primary.ID, time.Time{}, nil, nil, nil
	}
	g.positions.track(primary, members)
	for _, m := range members {
		g.members, s.groupOf[m.ID] = append(g.members, m.ID), id
		cascades := m.Role == forestall.RoleStandby && primary.ID != ""
		if (m.Role == forestall.RoleNone || cascades) && m.Address != "" && m.Address != primary.Address {
			g.former[m.Address] = m.ID
		}
	}
}

func (s *Store) dropGroup(id forestall.GroupID) {
	s.setMembers(id, nil)
	s.publish(slices.Values([]forestall.GroupID{id}), nil, nil)
	delete(s.groups, id)
	delete(s.falsePositives, id)
	delete(s.repeats, id)
	delete(s.routers, id)
	delete(s.traffic, id)
}

// publish replaces the score gauges of some groups. shadow is keyed by group and model.
func (s *Store) publish(groups iter.Seq[forestall.GroupID], worst map[forestall.GroupID]float64, shadow map[[2]string]float64) {
	for id := range groups {
		g := s.groups[id]
		if g == nil {
			continue
		}
		if p, known := worst[id]; known {
			s.metrics.score.WithLabelValues(string(id)).Set(p)
		} else {
			s.metrics.score.DeleteLabelValues(string(id))
		}
		for _, model := range g.shadows {
			if _, known := shadow[[2]string{string(id), model}]; !known {
				s.metrics.shadow.DeleteLabelValues(string(id), model)
			}
		}
		g.shadows = g.shadows[:0]
	}
	for of, p := range shadow {
		if g := s.groups[forestall.GroupID(of[0])]; g != nil {
			g.shadows = append(g.shadows, of[1])
			s.metrics.shadow.WithLabelValues(of[:]...).Set(p)
		}
	}
}
