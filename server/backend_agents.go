package server

import (
	"context"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// Renew implements rpc.Backend.
func (b backend) Renew(ctx context.Context, node forestall.NodeID, req *forestallpb.RenewRequest) (*forestallpb.RenewResponse, error) {
	return b.replica.Leases.Renew(ctx, node, req)
}

// AgentStream implements rpc.Backend.
func (b backend) AgentStream(node forestall.NodeID, stream forestallpb.AgentLink_ConnectServer) error {
	return b.gate.AgentStream(node, stream)
}
