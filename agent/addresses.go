package agent

import (
	"context"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// maxGossipedServers bounds what forged gossip can add to the list of servers.
const maxGossipedServers = 16

// gossipedServers holds the addresses that servers announce by gossip. With them, an agent
// finds servers that have all moved. They are only hints: each connection verifies a server's
// certificate.
type gossipedServers struct {
	mu     sync.Mutex // guards byName
	byName map[string]string
}

func (g *gossipedServers) note(e gossip.Event) {
	g.mu.Lock()
	defer g.mu.Unlock()
	m := e.Member
	delete(g.byName, m.Name)
	if e.Gone || m.Status != gossip.Alive || m.Tags[gossip.TagRole] != tlsx.RoleServer || m.Tags[gossip.TagAPI] == "" || len(g.byName) >= maxGossipedServers {
		return
	}
	if g.byName == nil {
		g.byName = map[string]string{}
	}
	g.byName[m.Name] = m.Tags[gossip.TagAPI]
}

func (g *gossipedServers) list() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Sorted(maps.Values(g.byName))
}

// gossipAddress returns where this agent gossips, or "".
func (a *Agent) gossipAddress() string {
	if a.gossip == nil {
		return ""
	}
	return a.gossip.Address()
}

// staysAtOldAddress reports whether a running resource has not followed a change of the node's
// address. Drivers derive a resource's address from the node's, but a process that was started
// before the change may listen only on the old one.
func (w *watcher) staysAtOldAddress(ctx context.Context, r forestall.Resource, seen forestall.Observed) bool {
	was, _, _ := net.SplitHostPort(r.Address)
	now, _, _ := net.SplitHostPort(seen.Address)
	if was == "" || was == now || now != w.a.cfg.Address || seen.Running != "yes" || r.Phase != forestall.Steady {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	conn, err := conns.Dialer(w.a.parts.Dial).Connect(ctx, seen.Address)
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return err != nil
}
