package server

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/internal/agentlink"
	"github.com/forestall/forestall/server/internal/ownership"
	"github.com/forestall/forestall/server/internal/peers"
	"github.com/forestall/forestall/server/reconcile"
)

// AgentStream hands a node's stream to the leader loop.
func (b backend) AgentStream(node forestall.NodeID, stream forestallpb.AgentLink_ConnectServer) error {
	if id, addr := b.node.Leader(); id != b.cfg.ID {
		return stream.Send(&forestallpb.ConnectResponse{Item: &forestallpb.ConnectResponse_Redirect{Redirect: &forestallpb.Redirect{Address: addr}}})
	}
	c := rpc.CallerOf(stream.Context())
	stream, end := b.federation.tap(node, &ownedStream{AgentLink_ConnectServer: stream, server: b.Server, caller: c})
	defer end()
	err := b.agents.Serve(node, c.Key, b.node.State, func(h *forestallpb.Hello) error {
		if err := b.admit(stream.Context(), node, c, h); err != nil {
			return err
		}
		b.updateNode(stream.Context(), node, h)
		return nil
	}, stream)
	if denied := errors.Is(err, forestall.ErrPermissionDenied) || status.Code(err) == codes.PermissionDenied; denied && b.agents.NoteRejection(node, err) {
		b.node.NoteRefusal(stream.Context(), "agent "+string(node), err.Error())
	}
	return err
}

// Renew handles a writer's lease renewal. It confirms leadership with a quorum after
// the request arrives (safety rule 2), then checks the epoch.
func (b backend) Renew(ctx context.Context, node forestall.NodeID, req *forestallpb.RenewRequest) (*forestallpb.RenewResponse, error) {
	s, err := b.node.Read(ctx, consensus.Linearizable)
	if err != nil {
		return nil, err
	}
	if renewedElsewhere(s, req) {
		return nil, errElsewhere
	}
	c := rpc.CallerOf(ctx)
	if _, known := s.Node(node); !known && agentlink.MayBeUnregistered(s, c) { // who writes there does as if nobody had answered
		return nil, fmt.Errorf("renew for %q: %w: its node is not registered yet", req.GetResource(), forestall.ErrUnavailable)
	}
	if _, err := agentlink.RegisteredNode(s, node, c.Key); err != nil {
		return nil, fmt.Errorf("renew for %q: %w", req.GetResource(), err)
	}
	if req.GetResource() != "" {
		if err := b.owners.Renew(ownership.NodeKey{Node: node, Key: c.Key}, req.GetBootId(), peers.Host(c.From), time.Now()); err != nil {
			return nil, fmt.Errorf("renew for %q: %w", req.GetResource(), err)
		}
	}
	clock := b.leases.Load()
	ask := reconcile.Renewal{
		Group: forestall.GroupID(req.GetGroup()), Resource: forestall.ResourceID(req.GetResource()), Epoch: req.GetEpoch(), Revision: req.GetRevision(), Holds: req.GetHolds(),
	}
	g, ok := s.Group(ask.Group)
	r, known := s.Resource(forestall.ResourceID(req.GetResource()))
	switch {
	case clock == nil:
		return nil, forestall.ErrNotLeader
	case mayBeAssumed(ctx, s, clock, req):
		return nil, errElsewhere
	case s.Recovers(ask.Group) && (!known || r.Node == node):
		grant := reconcile.Renew(s, clock, ask, time.Now())
		if grant.Unknown { // routers ask the writer's own agent then
			return nil, fmt.Errorf("renew for %q: %w: %s", ask.Resource, forestall.ErrUnavailable, grant.Reason)
		}
		return renewal(true, grant.TTL, ""), nil
	case !ok:
		return &forestallpb.RenewResponse{Released: true, Reason: "the group no longer exists"}, nil
	case req.GetResource() == "":
		return stands(g, req.GetEpoch(), clock.Left(g.Spec.ID, req.GetEpoch(), time.Now())), nil
	case !known || r.Group != g.Spec.ID || r.Node != node:
		return nil, fmt.Errorf("renew for %q on %q: %w", req.GetResource(), node, forestall.ErrPermissionDenied)
	}
	grant := reconcile.Renew(s, clock, ask, time.Now())
	if grant.Unknown {
		return nil, fmt.Errorf("renew for %q: %w: %s", ask.Resource, forestall.ErrUnavailable, grant.Reason)
	}
	if d, assumed := s.Assumed(ask.Group); assumed && ask.Holds && grant.TTL > 0 {
		b.federation.continuity.renewed.Store(d.Group, d.Index)
	}
	m := renewal(grant.TTL > 0, grant.TTL, grant.Reason)
	m.OnControlLoss, m.Revision, m.Members = grant.OnControlLoss, grant.Revision, agentlink.Members(s, grant.Members)
	return m, nil
}

// validEpochs returns the leases that are running, after a quorum has confirmed the leader.
// The agent calls Renew for the other groups.
func (s *Server) validEpochs(ctx context.Context, groups []forestall.GroupID) (valid []*forestallpb.ValidEpoch) {
	state, err := s.node.Read(ctx, consensus.Linearizable)
	clock := s.leases.Load()
	if err != nil || clock == nil {
		return nil
	}
	for g := range state.GroupsIn(groups) {
		id := g.Spec.ID
		if left := clock.Left(id, g.Epoch, time.Now()); left > 0 && !state.Shares(id) && !state.Recovers(id) {
			valid = append(valid, &forestallpb.ValidEpoch{Group: string(id), Epoch: g.Epoch, Ttl: durationpb.New(left)})
		}
	}
	return valid
}
