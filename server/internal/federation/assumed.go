package federation

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/fsm"
)

// omitAssumed removes from a federation log response the groups that this datacenter has taken
// over during its isolation, because those records are outdated. The datacenter's own response
// lists these groups.
func omitAssumed(local fsm.State, response proto.Message) {
	if len(local.Delegations()) == 0 {
		return
	}
	assumed := func(id string) bool { _, ok := local.Assumed(forestall.GroupID(id)); return ok }
	ofAssumed := func(r *forestallpb.Resource) bool { return assumed(r.GetGroup()) }
	onAssumed := func(h *forestallpb.Hold) bool {
		return h.GetScope() == string(forestall.ScopeGroup) && assumed(h.GetName())
	}
	switch r := response.(type) {
	case *forestallpb.ListGroupsResponse:
		removeMatching(&r.Groups, func(g *forestallpb.Group) bool { return assumed(g.GetSpec().GetId()) })
	case *forestallpb.ListGroupSummariesResponse:
		removeMatching(&r.Groups, func(g *forestallpb.GroupSummary) bool { return assumed(g.GetId()) })
	case *forestallpb.ListResourcesResponse:
		removeMatching(&r.Resources, ofAssumed)
	case *forestallpb.GetNodeResponse:
		removeMatching(&r.Resources, ofAssumed)
	case *forestallpb.ListHoldsResponse:
		removeMatching(&r.Holds, onAssumed)
	case *forestallpb.GetStatusResponse:
		removeMatching(&r.Holds, onAssumed)
		for _, d := range local.Delegations() {
			r.Groups = max(r.Groups-1, 0)
			for _, counts := range []*[]*forestallpb.GroupsInState{&r.GroupStates, &r.ConfigStates, &r.ProtectionStates} {
				uncount(counts, string(d.Group))
			}
		}
	}
}

// uncount removes a group from the per-state group counts. It decrements the state that lists
// the group by name, or else one whose list of names is truncated.
func uncount(counts *[]*forestallpb.GroupsInState, group string) {
	i := slices.IndexFunc(*counts, func(in *forestallpb.GroupsInState) bool { return slices.Contains(in.GetGroups(), group) })
	if i < 0 {
		i = slices.IndexFunc(*counts, func(in *forestallpb.GroupsInState) bool { return int(in.GetCount()) > len(in.GetGroups()) })
	}
	if i >= 0 {
		(*counts)[i].Count--
		removeMatching(&(*counts)[i].Groups, func(id string) bool { return id == group })
		removeMatching(counts, func(in *forestallpb.GroupsInState) bool { return in.GetCount() == 0 })
	}
}

// removeMatching removes the matching items from list.
func removeMatching[T any](list *[]T, matches func(T) bool) {
	*list = slices.DeleteFunc(*list, matches)
}
