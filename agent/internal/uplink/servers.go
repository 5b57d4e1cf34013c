package uplink

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// Servers holds the connections to the servers, which reports and lease requests share. A
// slow response never closes one. TCP timeouts and keepalives detect a dead server.
type Servers struct {
	pool      conns.Pool[string]
	list      func() []string // never empty
	preferred atomic.Pointer[string]
	skip      atomic.Int32           // servers, from the preferred one on, that have failed an epoch check
	nodes     atomic.Uint32          // size of the cluster
	session   atomic.Pointer[string] // the server of the accepted report stream, or nil; each stream has its own pointer

	open  context.Context // until Close
	close context.CancelFunc
}

// NewServers returns connections to the servers that list returns. dial must not block.
func NewServers(list func() []string, dial func(server string) (*grpc.ClientConn, error)) *Servers {
	s := &Servers{list: list, pool: conns.Pool[string]{Dial: dial}}
	s.open, s.close = context.WithCancel(context.Background())
	return s
}

// Close closes all connections.
func (s *Servers) Close() {
	s.close()
	s.pool.Close()
}

// spread is the time over which the agents distribute their connection attempts, so that
// together they make about 700 per second while the servers elect a leader.
func (s *Servers) spread() time.Duration {
	return min(time.Duration(s.nodes.Load())*2*time.Millisecond, 3*time.Second)
}

// first returns the server to which a lease request goes first.
func (s *Servers) first(servers []string) string {
	if server := s.preferred.Load(); server != nil && slices.Contains(servers, *server) {
		return *server
	}
	return servers[0]
}

// leader returns the server that most likely leads. Unlike first, it ignores a follower that has
// forwarded a request while reports still reach the leader.
func (s *Servers) leader() string {
	if server := s.session.Load(); server != nil {
		return *server
	}
	return s.first(s.list())
}

// prefer records that a server has responded. Only the leader acknowledges reports, so
// followers rarely have to forward a lease request.
func (s *Servers) prefer(server string) {
	s.preferred.Store(&server)
	s.skip.Store(0)
	_, _ = s.pool.Get(server) // marks it as used, even if only a redirect named it
}

// maxGossipedServers bounds what forged gossip can add to the list of servers.
const maxGossipedServers = 16

// GossipedServers holds the addresses that servers announce by gossip. With them, an agent
// finds servers that have all moved. They are only hints: each connection verifies a server's
// certificate.
type GossipedServers struct {
	mu     sync.Mutex // guards byName
	byName map[string]string
}

// Note records a change of gossip membership.
func (g *GossipedServers) Note(e gossip.Event) {
	g.mu.Lock()
	defer g.mu.Unlock()
	m := e.Member
	delete(g.byName, m.Name)
	alive := !e.Gone && m.Status == gossip.Alive
	servesAPI := m.Tags[gossip.TagRole] == tlsx.RoleServer && m.Tags[gossip.TagAPI] != ""
	if !alive || !servesAPI || len(g.byName) >= maxGossipedServers {
		return
	}
	if g.byName == nil {
		g.byName = map[string]string{}
	}
	g.byName[m.Name] = m.Tags[gossip.TagAPI]
}

// List returns the addresses in sorted order.
func (g *GossipedServers) List() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Sorted(maps.Values(g.byName))
}
