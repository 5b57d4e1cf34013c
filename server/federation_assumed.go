package server

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/fsm"
)

// omitAssumed removes the groups that local has assumed from a response of the federation log,
// whose records of them are outdated. The datacenter's own response lists them.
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
		extract(&r.Groups, func(g *forestallpb.Group) bool { return assumed(g.GetSpec().GetId()) })
	case *forestallpb.ListGroupSummariesResponse:
		r.Total -= int32(len(extract(&r.Groups, func(g *forestallpb.GroupSummary) bool { return assumed(g.GetId()) }))) //nolint:gosec // at most Total
	case *forestallpb.ListResourcesResponse:
		extract(&r.Resources, ofAssumed)
	case *forestallpb.GetNodeResponse:
		extract(&r.Resources, ofAssumed)
	case *forestallpb.ListHoldsResponse:
		extract(&r.Holds, onAssumed)
	case *forestallpb.GetStatusResponse:
		extract(&r.Holds, onAssumed)
		for _, d := range local.Delegations() {
			r.Groups = max(r.Groups-1, 0)
			for _, counts := range []*[]*forestallpb.GroupsInState{&r.GroupStates, &r.ConfigStates, &r.ProtectionStates} {
				uncount(counts, string(d.Group))
			}
		}
	}
}

// uncount removes a group from the state that names it, or else from one that has unnamed groups.
func uncount(counts *[]*forestallpb.GroupsInState, group string) {
	i := slices.IndexFunc(*counts, func(in *forestallpb.GroupsInState) bool { return slices.Contains(in.GetGroups(), group) })
	if i < 0 {
		i = slices.IndexFunc(*counts, func(in *forestallpb.GroupsInState) bool { return int(in.GetCount()) > len(in.GetGroups()) })
	}
	if i >= 0 {
		(*counts)[i].Count--
		extract(&(*counts)[i].Groups, func(id string) bool { return id == group })
		extract(counts, func(in *forestallpb.GroupsInState) bool { return in.GetCount() == 0 })
	}
}
