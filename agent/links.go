package agent

import (
	"slices"
	"sync/atomic"

	"github.com/forestall/forestall/agent/internal/conns"
)

// links holds the connections to the servers, which reports and lease requests share. A
// slow response never closes one. TCP timeouts and keepalives detect a dead server.
type links struct {
	conns.Pool[string]
	servers   func() []string // never empty
	preferred atomic.Pointer[string]
	skip      atomic.Int32 // servers, from the preferred one on, that have failed an epoch check
}

// first returns the server to which a lease request goes first.
func (l *links) first(servers []string) string {
	if s := l.preferred.Load(); s != nil && slices.Contains(servers, *s) {
		return *s
	}
	return servers[0]
}

// prefer records that a server has responded. Only the leader acknowledges reports, so
// followers rarely have to forward a lease request.
func (l *links) prefer(server string) {
	l.preferred.Store(&server)
	l.skip.Store(0)
	_, _ = l.Get(server) // marks it as used, even if only a redirect named it
}
