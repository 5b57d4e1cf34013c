package server

import (
	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/reconcile"
)

// What agents need for when no server answers (docs/adr/0090): where to ask each
// other, and for a single writer what it may do then and who must promise.

// members lists the nodes that host the given resources, without duplicates.
func members(s fsm.State, of []forestall.Resource) []*forestallpb.Member {
	return memberMessages(reconcile.Members(s, of))
}

// Peers returns the peer address reported by each connected agent.
func (a *agents) Peers() map[forestall.NodeID]string {
	a.mu.Lock()
	defer a.mu.Unlock()
	all := make(map[forestall.NodeID]string, len(a.sessions))
	for n, s := range a.sessions {
		all[n] = s.peer
	}
	return all
}
