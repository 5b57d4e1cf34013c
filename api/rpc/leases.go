package rpc

import (
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// LeaseBackend is an optional part of a Backend. Without it, agents call Renew for each lease.
type LeaseBackend interface {
	// KeepLeases applies the rules of Renew to each message of a node's stream.
	KeepLeases(node forestall.NodeID, stream forestallpb.AgentLink_KeepLeasesServer) error
}

func (a agentLink) KeepLeases(stream forestallpb.AgentLink_KeepLeasesServer) error {
	if b, ok := a.backend.(LeaseBackend); ok {
		return b.KeepLeases(forestall.NodeID(CallerOf(stream.Context()).Name), stream)
	}
	return a.UnimplementedAgentLinkServer.KeepLeases(stream)
}
