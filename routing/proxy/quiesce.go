package proxy

import (
	"context"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// Quiesce prepares the router to stop behind a load balancer. It closes the listeners, and waits
// until their requests and streams have finished or ctx ends. It returns how many are left.
// Route changes and epoch checks continue meanwhile. The listeners are not opened again.
//
// It skips loopback listeners, whose clients have no other router, and PostgreSQL listeners,
// whose pooled sessions never finish.
func (p *Proxy) Quiesce(ctx context.Context) (left int) {
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for p.quiesceRoutes(); ; {
		<-tick.C // the last accepted clients need time to reach an endpoint
		if left = p.quiesceRoutes(); left == 0 || ctx.Err() != nil {
			return left
		}
	}
}

// quiesceRoutes closes the listeners for Quiesce, and counts their active and queued clients.
func (p *Proxy) quiesceRoutes() (clients int) {
	p.mu.Lock()
	routes := slices.Collect(maps.Values(p.routes))
	p.mu.Unlock()
	for _, rt := range routes {
		rt.mu.Lock()
		pt, protocol := rt.port, rt.now.Listen.Protocol
		rt.mu.Unlock()
		if pt == nil || protocol == forestall.ProtocolPostgres || isLoopback(pt.listener.Addr()) {
			continue
		}
		pt.quiescing.Store(true)
		if hasQueuedConnection(pt.listener) { // closing the listener would reset it
			clients++
		} else {
			pt.closeListener()
			pt.goAway()
		}
		clients += len(rt.links()) + int(rt.waiting.Load())
	}
	return clients
}

func isLoopback(a net.Addr) bool {
	tcp, ok := a.(*net.TCPAddr)
	return ok && tcp.IP.IsLoopback()
}
