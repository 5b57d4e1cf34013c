package server

import (
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/internal/backend"
	"github.com/forestall/forestall/server/internal/peers"
	"github.com/forestall/forestall/server/internal/trust"
)

// api implements rpc.Backend and its optional extensions.
type api struct {
	*Server
	*backend.Backend
	rpc.FederationBackend
	*trust.Enrollment
	*trust.Rotation
}

// members implements backend.Members.
type members struct{ *Server }

func (m members) Serves() error { return m.serves() }

func (m members) Version(id forestall.ServerID) string { return m.versionOf(id) }

func (m members) InGossip(id forestall.ServerID) bool { return m.gossiping(id) }

func (m members) ClockOffset(id forestall.ServerID) time.Duration { return m.skews.of(id) }

func (m members) InitialMembers() string { return m.agreedMembers() }

func (m members) AgentAlive(id forestall.NodeID) bool { return m.gossip.Alive(peers.AgentName(id)) }

var _ rpc.Backend = api{}

// AgentStream implements rpc.Backend.
func (b api) AgentStream(node forestall.NodeID, stream forestallpb.AgentLink_ConnectServer) error {
	return b.gate.AgentStream(node, stream)
}

func (s *Server) api() api {
	return api{s, backend.New(s.replica, backend.Config{Members: members{s}, Revoked: s.revoked, CrossSite: s.federation}), s.federation, s.enrollment, s.rotation}
}
