package server

import (
	"context"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/internal/access"
	"github.com/forestall/forestall/server/internal/approvals"
	"github.com/forestall/forestall/server/internal/auditor"
	"github.com/forestall/forestall/server/internal/backend"
	"github.com/forestall/forestall/server/internal/trust"
)

// api implements rpc.Backend and its optional extensions.
type api struct {
	*Server
	*backend.Backend
	rpc.FederationBackend
	*trust.Enrollment
	*trust.Rotation
	*auditor.Auditor
	*access.Authenticator
	*approvals.Store
}

var _ rpc.Backend = api{}

// AgentStream implements rpc.Backend.
func (b api) AgentStream(node forestall.NodeID, stream forestallpb.AgentLink_ConnectServer) error {
	return b.gate.AgentStream(node, stream)
}

func (s *Server) api() api {
	return api{s, backend.New(s.replica, backend.Config{Members: s.members, Revoked: s.access.IsRevoked, CrossSite: s.federation}), s.federation, s.enrollment, s.rotation, s.audit, s.access, s.approvals}
}

// RemoveServer implements rpc.Backend.
func (b api) RemoveServer(ctx context.Context, w rpc.Write, id forestall.ServerID) error {
	return b.members.RemoveServer(ctx, w, id)
}
