package proxy

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/listeners"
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
// WebSockets or idle event streams. pass, if not nil, takes over the relayed connections.
func (p *Proxy) Release(ctx context.Context, chosen func(forestall.GroupID) bool, pass func(listeners.Pair) error) (left int) {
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
		left = 0
		for _, rt := range routes {
			left += rt.unfinished(began.Add(reconnectWithin), pass)
		}
		connected := slices.ContainsFunc(ports, func(pt *port) bool { return pt.clients.Load() > 0 })
		if left == 0 && (!connected || time.Since(began) >= reconnectWithin) || ctx.Err() != nil {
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

// unfinished counts the HTTP requests that may still finish, and the connections that it is passing on. Another
// relayed connection cannot be asked to end, so its requests count only if they began before the given time.
func (rt *route) unfinished(before time.Time, pass func(listeners.Pair) error) int {
	n := 0
	for _, l := range rt.links() {
		if pass != nil && l.detach != nil {
			l.detach(pass)
			n++
		} else if m := l.meter; m != nil {
			m.update(func(now time.Time) {
				isHTTP := l.http1 != nil || l.http2 != nil || m.sawHTTP && m.began.Before(before)
				if isHTTP && !m.streams && (!m.asked.IsZero() || now.Sub(m.heard) <= advancingFor) {
					n++
				}
			})
		}
	}
	return max(n+int(rt.waiting.Load()), int(rt.finite.Load()))
}
