package server

import (
	"slices"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/reconcile"
)

// Assign sends each connected node its assignment, if that has changed. Only the
// leader loop calls it.
func (a *agents) Assign(s fsm.State) {
	servers := a.servers()
	a.mu.Lock()
	// During recovery, a node that has not reported may host groups that the state
	// lacks. Until all have reported, every node keeps its assignment.
	if s.Index() == a.assigned && slices.Equal(servers, a.named) || len(s.Awaited()) > 0 {
		a.mu.Unlock()
		return
	}
	a.assigned, a.named = s.Index(), servers
	sessions := make([]*session, 0, len(a.sessions))
	for _, me := range a.sessions {
		sessions = append(sessions, me)
	}
	a.mu.Unlock()
	all := a.assigner.Assign(s)
	var enc assignmentEncoder
	for _, me := range sessions {
		if _, err := speaksFor(s, me.node, me.key); err != nil { // the node was removed or replaced
			a.log.Info("disconnecting agent", "node", me.node, "reason", err.Error())
			a.mu.Lock()
			a.drop(me)
			a.mu.Unlock()
			continue
		}
		next := all[me.node]
		if len(next.Common.Keep) > 0 && !me.keeps {
			continue // an older agent would drop the groups that it must keep
		}
		if next.Equal(me.last) && slices.Equal(servers, me.servers) {
			continue
		}
		me.last, me.servers = next, servers
		m := enc.encode(next, me.node)
		m.Servers, m.Revision = servers, s.Index()
		a.send(me, &forestallpb.ConnectResponse{Item: &forestallpb.ConnectResponse_Assignment{Assignment: m}})
	}
}

// assignmentEncoder converts the assignments of one pass to messages. It converts
// their common part, and the spec of each resource, only once.
type assignmentEncoder struct {
	common *forestallpb.Assignment
	specs  map[forestall.ResourceID][]byte
}

func (e *assignmentEncoder) encode(as reconcile.Assignment, node forestall.NodeID) *forestallpb.Assignment {
	if e.common == nil {
		e.common, e.specs = &forestallpb.Assignment{}, map[forestall.ResourceID][]byte{}
		addGroups(e.common, as.Common.Groups)
		for _, g := range as.Common.Keep {
			e.common.Keep = append(e.common.Keep, string(g))
		}
	}
	c := e.common
	m := &forestallpb.Assignment{ // clipped, so that appending copies the shared lists
		EvidenceTtl: durationpb.New(evidence.TTL), Keep: c.GetKeep(),
		Routes: slices.Clip(c.GetRoutes()), Adaptive: slices.Clip(c.GetAdaptive()), Leased: slices.Clip(c.GetLeased()), Members: slices.Clip(c.GetMembers()),
	}
	addGroups(m, as.Groups)
	for _, assigned := range as.Resources {
		r := assigned.Resource
		if e.specs[r.ID] == nil {
			e.specs[r.ID] = specJSON(assigned.Spec.For(r))
		}
		m.Resources = append(m.Resources, &forestallpb.AssignedResource{Resource: convert.Resource(r), Spec: e.specs[r.ID], Own: r.Node == node})
	}
	return m
}

func addGroups(m *forestallpb.Assignment, groups []*reconcile.AssignedGroup) {
	for _, g := range groups {
		m.Members = append(m.Members, memberMessages(g.Members)...)
		if g.Route == nil {
			continue
		}
		m.Routes = append(m.Routes, convert.Route(*g.Route))
		if g.Adaptive {
			m.Adaptive = append(m.Adaptive, string(g.ID))
		}
		if g.Leased {
			m.Leased = append(m.Leased, string(g.ID))
		}
	}
}

func memberMessages(members []reconcile.Member) []*forestallpb.Member {
	var all []*forestallpb.Member
	for _, m := range members {
		all = append(all, &forestallpb.Member{Group: string(m.Group), Node: string(m.Node), Peer: m.Peer, Key: m.Key})
	}
	return all
}
