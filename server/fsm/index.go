package fsm

import (
	"iter"

	"github.com/forestall/forestall/api/forestall"
)

// indexes lets common queries avoid scanning the fleet. They are derived from the
// other tables, and are not stored in snapshots.
type indexes struct {
	resourcesOn   table[forestall.ResourceID]  // node, resource
	resourceCount table[int]                   // see countKeys
	occupancy     table[[]NodeSlots]           // by environment
	awaited       table[forestall.NodeID]      // see State.Awaited
	groupsWith    table[forestall.GroupID]     // trait, group
	unlabelled    table[forestall.OperationID] // ended predictive operations without an outcome
}

// Traits by which groups are indexed.
const (
	hasDependencies = "depends_on"
	hasMaintenance  = "maintenance"
	inRecovery      = "recovery"
)

func listensOn(address string) string {
	_, port := splitAddress(address)
	return "port " + port
}

func traits(g forestall.Group) (all []string) {
	if len(g.Spec.DependsOn) > 0 {
		all = append(all, hasDependencies)
	}
	if len(g.Spec.Policy.Maintenance) > 0 {
		all = append(all, hasMaintenance)
	}
	if g.Recovery != nil {
		all = append(all, inRecovery)
	}
	if l := g.Spec.Libvirt; l != nil && l.AntiAffinity != "" {
		all = append(all, antiAffinityTrait(l.AntiAffinity))
	}
	for _, l := range g.Spec.Listeners() {
		all = append(all, listensOn(l.Address))
	}
	return all
}

func (s *State) putGroupRecord(g forestall.Group) {
	s.unindexGroup(g.Spec.ID)
	s.groups.put(string(g.Spec.ID), g)
	for _, trait := range traits(g) {
		s.groupsWith.put(keyPrefix(trait)+string(g.Spec.ID), g.Spec.ID)
	}
}

func (s *State) unindexGroup(id forestall.GroupID) {
	old, _ := s.groups.get(string(id))
	for _, trait := range traits(old) {
		s.groupsWith.del(keyPrefix(trait) + string(id))
	}
}

// groupsHaving yields the groups that have a trait.
func (s State) groupsHaving(trait string) iter.Seq[forestall.Group] {
	return scanIndex(s.groupsWith, s.groups, keyPrefix(trait))
}

// indexResource must be called before r is stored.
func (s *State) indexResource(r forestall.Resource) {
	if old, known := s.resources.get(string(r.ID)); known && old.Node == r.Node && old.Environment == r.Environment {
		if (old.Health == forestall.Healthy) != (r.Health == forestall.Healthy) {
			s.addToCounts(old, -1)
			s.addToCounts(r, 1)
		}
		return
	}
	s.unindexResource(r.ID)
	s.resourcesOn.put(keyPrefix(r.Node)+string(r.ID), r.ID)
	s.addToCounts(r, 1)
	s.indexNode(r.Node)
}

func (s *State) unindexResource(id forestall.ResourceID) {
	if old, known := s.resources.get(string(id)); known {
		s.resourcesOn.del(keyPrefix(old.Node) + string(id))
		s.addToCounts(old, -1)
		s.indexNode(old.Node)
	}
}

func countKeys(r forestall.Resource) []string {
	keys := []string{"n" + string(r.Node), "e" + string(r.Environment)}
	if r.Health != forestall.Healthy {
		keys = append(keys, "u"+string(r.Environment))
	}
	return keys
}

func (s *State) addToCounts(r forestall.Resource, delta int) {
	for _, key := range countKeys(r) {
		if n, _ := s.resourceCount.get(key); n+delta > 0 {
			s.resourceCount.put(key, n+delta)
		} else {
			s.resourceCount.del(key)
		}
	}
}

// ResourcesOn lists the resources on a node.
func (s State) ResourcesOn(n forestall.NodeID) []forestall.Resource {
	return lookUp(s.resourcesOn, s.resources, keyPrefix(n))
}

// UsedSlots returns the number of resources on a node.
func (s State) UsedSlots(n forestall.NodeID) int {
	count, _ := s.resourceCount.get("n" + string(n))
	return count
}

// ResourceCount returns the number of resources in an environment.
func (s State) ResourceCount(e forestall.EnvironmentID) int {
	count, _ := s.resourceCount.get("e" + string(e))
	return count
}

// UnhealthyCount returns the number of resources in an environment that are not known to
// be healthy.
func (s State) UnhealthyCount(e forestall.EnvironmentID) int {
	count, _ := s.resourceCount.get("u" + string(e))
	return count
}

// FleetSize returns the number of resources.
func (s State) FleetSize() int { return s.resources.len() }

// RunningCount returns the length of RunningOperations.
func (s State) RunningCount() int { return s.unfinished.len() }

// GroupCount returns the number of groups.
func (s State) GroupCount() int { return s.groups.len() }

// GroupIDs lists the IDs of all groups.
func (s State) GroupIDs() []forestall.GroupID {
	ids := make([]forestall.GroupID, 0, s.groups.len())
	s.groups.root().Walk(func(_ []byte, g any) bool { // without a copy of each record
		ids = append(ids, g.(*forestall.Group).Spec.ID)
		return false
	})
	return ids
}

// GroupsIn yields those of the given groups that exist, in the given order.
func (s State) GroupsIn(ids []forestall.GroupID) iter.Seq[forestall.Group] {
	return func(yield func(forestall.Group) bool) {
		for _, id := range ids {
			if g, ok := s.Group(id); ok && !yield(g) {
				return
			}
		}
	}
}

// ResourcesIn yields the resources of the given groups.
func (s State) ResourcesIn(ids []forestall.GroupID) iter.Seq[forestall.Resource] {
	return func(yield func(forestall.Resource) bool) {
		for _, id := range ids {
			for r := range scanIndex(s.resourcesOf, s.resources, keyPrefix(id)) {
				if !yield(r) {
					return
				}
			}
		}
	}
}

func (s *State) indexOutcome(o forestall.Operation) {
	if o.SourceWasPredicted() && o.Source != "" && o.Outcome == nil && o.State.Final() {
		s.unlabelled.put(string(o.ID), o.ID)
	} else {
		s.unlabelled.del(string(o.ID))
	}
}

// Unlabelled yields the ended predictive operations that have no outcome yet.
func (s State) Unlabelled() iter.Seq[forestall.Operation] {
	return scanIndex(s.unlabelled, s.operations, "")
}
