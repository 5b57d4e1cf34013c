package server

import (
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/internal/agentlink"
	"github.com/forestall/forestall/server/internal/ownership"
	"github.com/forestall/forestall/server/internal/peers"
)

// ownedStream is an agent's stream that fails at the hello message unless the agent owns its
// node. Nothing that a duplicate sends therefore reaches the cluster state.
type ownedStream struct {
	forestallpb.AgentLink_ConnectServer
	server   *Server
	caller   rpc.Caller
	claimant ownership.Claimant
	greeted  bool
}

func (s *ownedStream) Recv() (*forestallpb.ConnectRequest, error) {
	m, err := s.AgentLink_ConnectServer.Recv()
	id := ownership.NodeKey{Node: forestall.NodeID(s.caller.Name), Key: s.caller.Key}
	if m.GetReport() != nil {
		s.server.owners.Report(id, s.claimant, time.Now())
	}
	h := m.GetHello()
	if h == nil || s.greeted {
		return m, err
	}
	s.greeted = true
	state := s.server.node.State()
	n, known := state.Node(id.Node)
	switch {
	case !s.server.leases.Leading(): // this leader has not applied the log yet
		return nil, forestall.ErrNotLeader
	case known || !agentlink.MayBeUnregistered(state, s.caller):
		if err := agentlink.Admit(id.Node, id.Key, h, state); err != nil {
			return nil, err
		}
	}
	s.claimant = ownership.Claimant{Boot: fmt.Sprintf("%.64s", h.GetBootId()), Source: peers.Host(s.caller.From), Address: fmt.Sprintf("%.253s", h.GetAddress())}
	if err := s.server.owners.Claim(id, s.claimant, n.Address, h.GetCopy(), time.Now()); err != nil {
		if errors.Is(err, ownership.ErrDuplicate) {
			s.SetTrailer(metadata.Pairs(convert.DuplicateTrailer, "true"))
		}
		return nil, err
	}
	return m, nil
}
