package agent

import (
	"net"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/gossip"
)

// peerPublisher is a router that tells clients the addresses of other agents.
type peerPublisher interface {
	SetPeers(func(forestall.GroupID) []string)
}

// publishSentinelPeers lets the routers that need them find the other agents' Sentinel listeners.
func (a *Agent) publishSentinelPeers(router Router) {
	switch router := router.(type) {
	case Routers:
		for _, r := range router {
			a.publishSentinelPeers(r)
		}
	case peerPublisher:
		router.SetPeers(a.sentinelPeers)
	}
}

// sentinelPeers returns the Sentinel listeners on the other hosts of a group. Clients send their
// passwords to those addresses, and any agent can forge gossip, so only the port is taken from it.
func (a *Agent) sentinelPeers(group forestall.GroupID) (peers []string) {
	if a.gossip == nil {
		return nil
	}
	for _, c := range a.assignments.Current().Copies[group] {
		m, known := a.gossip.Member(gossipName(c.Node))
		if host, _, err := net.SplitHostPort(c.Address); err == nil && known && c.Node != a.cfg.Node {
			if address := net.JoinHostPort(host, m.Tags[gossip.TagSentinelPort]); hostPort(address) {
				peers = append(peers, address)
			}
		}
	}
	slices.Sort(peers)
	return slices.Compact(peers)
}
