package server

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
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

// Renew implements rpc.Backend.
func (b backend) Renew(ctx context.Context, node forestall.NodeID, req *forestallpb.RenewRequest) (*forestallpb.RenewResponse, error) {
	return b.leases.Renew(ctx, node, req)
}
