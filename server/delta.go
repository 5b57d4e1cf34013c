package server

import (
	"maps"
	"slices"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/reconcile"
)

// commonDelta is the difference between two common assignments.
type commonDelta struct {
	changed map[forestall.GroupID]bool
	groups  map[forestall.GroupID]*reconcile.AssignedGroup // of the newer one
}

// encodeDelta returns a message with all entries of the groups that differ between last
// and next. It returns nil if no group differs.
func (e *assignmentEncoder) encodeDelta(last, next reconcile.Assignment, node forestall.NodeID) *forestallpb.Assignment {
	groupID := func(g *reconcile.AssignedGroup) forestall.GroupID { return g.ID }
	common, cached := e.deltas[last.Common]
	if !cached {
		common = commonDelta{map[forestall.GroupID]bool{}, map[forestall.GroupID]*reconcile.AssignedGroup{}}
		addDifferences(common.changed, last.Common.Groups, next.Common.Groups, groupID)
		for _, g := range next.Common.Groups {
			common.groups[g.ID] = g
		}
		if e.deltas == nil {
			e.deltas = map[*reconcile.CommonAssignment]commonDelta{}
		}
		e.deltas[last.Common] = common
	}
	changed := maps.Clone(common.changed)
	addDifferences(changed, last.Groups, next.Groups, groupID)
	addDifferences(changed, last.Resources, next.Resources, func(r *reconcile.AssignedResource) forestall.GroupID { return r.Resource.Group })
	if len(changed) == 0 {
		return nil
	}
	m := emptyAssignment(next.Common)
	groups := slices.DeleteFunc(slices.Clone(next.Groups), func(g *reconcile.AssignedGroup) bool { return !changed[g.ID] })
	for _, id := range slices.Sorted(maps.Keys(changed)) {
		m.ChangedGroups = append(m.ChangedGroups, string(id))
		if g := common.groups[id]; g != nil {
			groups = append(groups, g)
		}
	}
	addGroups(m, groups)
	e.addResources(m, slices.DeleteFunc(slices.Clone(next.Resources), func(r *reconcile.AssignedResource) bool { return !changed[r.Resource.Group] }), node)
	return m
}

// addDifferences marks the group of each item that is in only one of two lists.
func addDifferences[T comparable](changed map[forestall.GroupID]bool, a, b []T, groupOf func(T) forestall.GroupID) {
	if slices.Equal(a, b) {
		return
	}
	count := make(map[T]int, len(a))
	for _, item := range slices.Concat(a, b) {
		count[item]++
	}
	for item, n := range count {
		if n == 1 {
			changed[groupOf(item)] = true
		}
	}
}
