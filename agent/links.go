package agent

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
)

// preconnectEvery is the mean interval at which missing connections are opened.
const preconnectEvery = 10 * time.Second

// links holds one connection to each server, which reports and lease renewals share. The
// connections stay open, so a leader change needs no TLS handshakes.
type links struct {
	servers func() []string // never empty
	dial    func(address string) (*grpc.ClientConn, error)
	conns   connections[string]

	mu        sync.Mutex // guards the following
	preferred string
	renewedBy string // the last server that responded to a lease request
	renewedAt time.Time
}

func (l *links) to(server string) (*grpc.ClientConn, error) {
	return l.conns.to(server, func() (*grpc.ClientConn, error) { return l.dial(server) })
}

// first returns the server to which a lease request goes first.
func (l *links) first(servers []string) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !slices.Contains(servers, l.preferred) {
		return servers[0]
	}
	return l.preferred
}

// leads records that server acknowledged a report. Sending lease requests there saves
// the followers from forwarding them.
func (l *links) leads(server string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.preferred = server
}

// renewed records that server responded to a lease request.
func (l *links) renewed(server string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.preferred, l.renewedBy, l.renewedAt = server, server, time.Now()
}

// reset closes the connection to a server after a failure, unless lease requests still
// succeed on it. That is the case when an overloaded leader delays only reports.
func (l *links) reset(server string) {
	l.mu.Lock()
	works := l.renewedBy == server && time.Since(l.renewedAt) < silentFor
	l.mu.Unlock()
	if !works {
		l.conns.drop(func(s string) bool { return s == server })
	}
}

// preconnect keeps a connection open to each current server until ctx ends.
func (l *links) preconnect(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(preconnectEvery/2 + rand.N(preconnectEvery)):
		}
		servers := l.servers()
		l.mu.Lock()
		inUse := l.preferred // a redirect may name a server that is not listed yet
		l.mu.Unlock()
		l.conns.drop(func(s string) bool { return s != inUse && !slices.Contains(servers, s) })
		for _, server := range servers {
			if conn, err := l.to(server); err == nil {
				conn.Connect()
			}
		}
	}
}
