package membership

import (
	"context"
	"sync"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/internal/peers"
)

// Only a leader can change an address in Raft's member list, and electing one needs the
// addresses. Each server therefore finds the members that have moved without a quorum.

const locateEvery = 500 * time.Millisecond

// Locate implements consensus.Config.Locate.
func (s *Members) Locate(id forestall.ServerID) string {
	if id == s.ID {
		return s.Address
	}
	found, _ := s.located.Load(id)
	address, _ := found.(string)
	return address
}

// LocateServers keeps the addresses of moved members current until ctx ends.
func (s *Members) LocateServers(ctx context.Context) {
	for backoff.Sleep(ctx, locateEvery) {
		var checks sync.WaitGroup
		announced := s.announced()
		for _, m := range s.Raft.Servers() {
			if m.ID != s.ID {
				checks.Go(func() { s.locateServer(ctx, m, announced[m.ID]) })
			}
		}
		checks.Wait()
	}
}

// announced returns the servers that gossip lists as alive.
func (s *Members) announced() map[forestall.ServerID]gossip.Member {
	all := map[forestall.ServerID]gossip.Member{}
	for _, m := range s.Gossip.Members() {
		if id := forestall.ServerID(m.Tags[gossip.TagID]); m.Status == gossip.Alive && m.Tags[gossip.TagRole] == tlsx.RoleServer && m.Name == peers.ServerName(id) {
			all[id] = m
		}
	}
	return all
}

// locateServer accepts the address that gossip announces for m if m's certificate is there.
func (s *Members) locateServer(ctx context.Context, m consensus.Server, announced gossip.Member) {
	address := announced.Tags[gossip.TagAPI]
	switch {
	case m.Previous == "" && (address == "" || address == m.Address):
		s.located.Delete(m.ID) // the member list is current
	case address == m.Address:
	case address == "":
		if s.proves(ctx, m) != nil {
			s.located.Delete(m.ID)
		}
	case announced.Ambiguous && s.proves(ctx, m) == nil:
		// A copy of the server is running. The two must not alternate as one Raft member.
	case s.proves(ctx, consensus.Server{ID: m.ID, Address: address}) == nil:
		s.Log.Info("a server has a new address", "peer", m.ID, "from", m.Address, "to", address)
		s.located.Store(m.ID, address)
	}
}

// recordAddresses writes the addresses of moved members to the member list. Only the leader
// calls it.
func (s *Members) recordAddresses(ctx context.Context) {
	for _, m := range s.Raft.Servers() {
		if m.Previous == "" || s.proves(ctx, m) != nil {
			continue
		}
		if err := s.Raft.AddServer(ctx, m.ID, m.Address); err != nil && ctx.Err() == nil {
			s.Log.Warn("the new address of a server was not recorded yet", "peer", m.ID, "err", err)
		}
	}
}
