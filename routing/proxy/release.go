package proxy

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

const (
	// reconnectWithin is how long clients get to notice that they should connect again. A busy connection gets
	// "Connection: close" in that time, so that it is not closed just when a request arrives.
	reconnectWithin = time.Second
	// goAwayAfter lets the last accepted HTTP/2 clients finish their handshake.
	goAwayAfter = reconnectWithin / 2
)

// Release stops accepting the clients of the chosen groups, whose listeners another process shares. It waits
// until their HTTP requests have finished or ctx ends, and returns how many are left. It does not wait for
// WebSockets, idle event streams or other protocols.
func (p *Proxy) Release(ctx context.Context, chosen func(forestall.GroupID) bool) (left int) {
	p.mu.Lock()
	routes := slices.DeleteFunc(slices.Collect(maps.Values(p.routes)), func(rt *route) bool { return !chosen(rt.group) })
	p.mu.Unlock()
	ports := portsOf(routes)
	for _, pt := range ports {
		pt.quiescing.Store(true)
		_ = pt.closeListener() // the other process accepts the queued connections
		time.AfterFunc(goAwayAfter, pt.goAway)
	}
	for began := time.Now(); ; {
		time.Sleep(20 * time.Millisecond)
		if !slices.ContainsFunc(ports, func(pt *port) bool { return pt.clients.Load() > 0 }) {
			return 0
		}
		left = 0
		for _, rt := range routes {
			left += rt.unfinished(began.Add(reconnectWithin))
		}
		if left == 0 && time.Since(began) >= reconnectWithin || ctx.Err() != nil {
			return left
		}
	}
}

// portsOf includes the ports for redirects.
func portsOf(routes []*route) (all []*port) {
	for _, rt := range routes {
		for ; rt != nil; rt = rt.redirects.Load() {
			rt.mu.Lock()
			if rt.port != nil {
				all = append(all, rt.port)
			}
			rt.mu.Unlock()
		}
	}
	return all
}

// unfinished counts the HTTP requests that may still finish. A relayed connection cannot be asked to end, so
// its requests count only if they began before the given time.
func (rt *route) unfinished(before time.Time) int {
	if n := rt.finite.Load(); n > 0 {
		return int(n)
	}
	n := 0
	for _, l := range rt.links() {
		if m := l.meter; m != nil {
			m.update(func(now time.Time) {
				isHTTP := l.http1 != nil || l.http2 != nil || m.sawHTTP && m.began.Before(before)
				if isHTTP && !m.streams && (!m.asked.IsZero() || now.Sub(m.heard) <= advancingFor) {
					n++
				}
			})
		}
	}
	return n
}
