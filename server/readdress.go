package server

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/ownership"
	"github.com/forestall/forestall/server/internal/peers"
)

// updateNode stores what an admitted agent's configuration has changed since the node joined.
// A failure does not reject the agent.
func (s *Server) updateNode(ctx context.Context, id forestall.NodeID, h *forestallpb.Hello) {
	if h.GetGossip() != "" {
		s.gossipAt.Store(id, h.GetGossip())
	} else {
		s.gossipAt.Delete(id)
	}
	state := s.node.State()
	old, known := state.Node(id)
	if !known || h.GetAddress() == "" { // the earliest releases do not send it
		return
	}
	n := old
	n.Address = h.GetAddress()
	if _, provided := state.Host(id); !provided && h.GetSlots() > 0 {
		n.Slots = max(int(h.GetSlots()), state.UsedSlots(id))
	}
	if n == old {
		return
	}
	n.Peer = h.GetPeer()
	if err := s.node.Commit(ctx, fsm.ActorLeader, fsm.PutNode{Node: n}); err != nil {
		s.log.Warn("the node's record was not updated; restart its agent to retry", "node", id, "err", err)
	}
}

// followResources records the new addresses of resources whose node has moved, until ctx ends.
// This concerns workloads that Forestall did not restart, such as a systemd unit after a boot.
func (s *Server) followResources(ctx context.Context) {
	for backoff.Sleep(ctx, time.Second) {
		state := s.node.State()
		if !state.Has(fsm.AddressChanges) {
			continue
		}
		for r := range state.Resources() {
			n, _ := state.Node(r.Node)
			if r.Address == "" || peers.Host(r.Address) == n.Address {
				continue
			}
			// Earlier releases report the new address even if nothing listens there.
			o, ok := s.seen.Observed(r.ID)
			if !ok || o.Running != "yes" || peers.Host(o.Address) != n.Address || time.Since(o.At) > evidence.TTL || !s.owners.HasBootID(ownership.NodeKey{Node: n.ID, Key: n.Key}) {
				continue
			}
			if g, _ := state.Group(r.Group); g.Operation != "" || g.Recovery != nil || r.Phase != forestall.Steady {
				continue
			}
			if err := s.node.Commit(ctx, fsm.ActorLeader, fsm.SetAddress{Resource: r.ID, Address: o.Address}); err != nil && ctx.Err() == nil {
				s.log.Warn("the new address of a resource was not recorded yet", "group", r.Group, "resource", r.ID, "err", err)
			}
		}
	}
}

// inviteAgents brings connected agents back into gossip until ctx ends. If an agent and all the
// members that it knew have moved, neither side can find the other.
func (s *Server) inviteAgents(ctx context.Context) {
	for backoff.Sleep(ctx, 2*time.Second) {
		alive := map[string]bool{}
		for _, m := range s.gossip.Members() {
			alive[m.Name] = m.Status == gossip.Alive
		}
		var missing []string
		for id, address := range s.gossipAt.Range {
			if id := id.(forestall.NodeID); !alive[peers.AgentName(id)] && s.agents.Connected(id) {
				missing = append(missing, address.(string))
			}
		}
		if len(missing) > 0 {
			s.gossip.Contact(missing[rand.IntN(len(missing))])
		}
	}
}
