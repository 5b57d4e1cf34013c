package proxy

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing/internal/quota"
)

// port is a listener and the routes that it serves: one, or several with listen.hosts. Only
// Run changes its routes.
type port struct {
	p             *Proxy
	address       string // as requested
	listener      net.Listener
	closeListener func() error
	sites         atomic.Pointer[siteTable] // never empty: open connections keep using the last route
	http2         func() *http2Server       // starts the server on first use
	serving       context.Context           // ends with the HTTP connections
	slots         quota.Account             // of the clients whose site is not known yet
	clients       atomic.Int64              // open connections
	goAway        context.CancelFunc        // makes HTTP/2 clients open no more streams
	end           context.CancelFunc        // closes the HTTP connections
	quiescing     atomic.Bool               // see Proxy.Quiesce
}

// openPort listens on address for a first site.
func (p *Proxy) openPort(ctx context.Context, address string, first site) (*port, error) {
	l, err := p.listen(ctx, address)
	if err != nil {
		return nil, err
	}
	serving, end := context.WithCancel(ctx)
	pt := &port{p: p, address: address, listener: l, closeListener: sync.OnceValue(l.Close), serving: serving, end: end}
	var welcome context.Context
	welcome, pt.goAway = context.WithCancel(serving)
	pt.http2 = sync.OnceValue(func() *http2Server { return newHTTP2Server(pt, welcome.Done()) })
	pt.sites.Store(newSiteTable([]site{first}, nil))
	p.ports[address] = pt
	p.accepting.Add(1)
	p.conns.Go(func() {
		defer p.accepting.Add(-1)
		pt.accept(ctx)
	})
	return pt, nil
}

// put adds or updates a site. It returns false if s cannot share the port with the others.
func (pt *port) put(s site) bool {
	old := pt.sites.Load()
	others := old.without(s.rt)
	if len(others) > 0 && !s.canShareWith(others[0]) {
		return false
	}
	pt.sites.Store(newSiteTable(append(others, s), old.byName))
	return true
}

// remove stops serving rt. If it was the last route, the listener is closed, and the open
// connections last as long as rt.
func (pt *port) remove(rt *route) {
	old := pt.sites.Load()
	if others := old.without(rt); len(others) > 0 {
		pt.sites.Store(newSiteTable(others, old.byName))
		return
	}
	if pt.p.ports[pt.address] == pt {
		delete(pt.p.ports, pt.address)
	}
	pt.closeListener()
	context.AfterFunc(rt.lifetime, pt.end)
}

// accept accepts connections until the listener is closed.
func (pt *port) accept(ctx context.Context) {
	p := pt.p
	for wait := time.Duration(0); ; {
		c, err := pt.listener.Accept()
		switch {
		case err == nil:
			wait = 0
		case ctx.Err() != nil || errors.Is(err, net.ErrClosed):
			return
		default: // out of file descriptors, most likely
			wait = min(max(2*wait, 5*time.Millisecond), time.Second)
			p.cfg.Log.Warn("failed to accept a connection", "group", pt.sites.Load().group(), "err", err)
			select {
			case <-time.After(wait):
			case <-ctx.Done():
			}
			continue
		}
		sites := pt.sites.Load()
		own := pt.admit(c, sites)
		if own == nil {
			continue
		}
		pt.clients.Add(1)
		relayed := !sites.all[0].listen.IsHTTP() && !sites.all[0].listen.HoldsSessions()
		if relayed {
			p.relaying.Add(1)
		}
		p.spawn(func() {
			pt.serve(ctx, c, own, sites)
			own.free()
			pt.clients.Add(-1)
			if relayed {
				p.relaying.Add(-1)
			}
		})
	}
}

// admit returns the slot of a new client, or refuses it and returns nil.
func (pt *port) admit(c net.Conn, sites *siteTable) *slot {
	own, only := &slot{pool: &pt.p.slots, account: &pt.slots}, sites.all[0].rt
	if len(sites.all) == 1 {
		own.account = &only.slots
	}
	switch {
	case own.pool.Take(own.account):
		return own
	case len(sites.all) == 1:
		only.requests.Add(1)
		only.refuse(c, atLimit, time.Now())
	default:
		pt.refuse(c, atLimit)
	}
	return nil
}

// serve handles one client until its connection is closed.
func (pt *port) serve(ctx context.Context, c net.Conn, own *slot, sites *siteTable) {
	first := sites.all[0] // all sites have the same protocol and TLS mode
	if first.listen.Protocol == forestall.ProtocolPostgres {
		first.rt.requests.Add(1)
		first.rt.beginClient(ctx)
		defer first.rt.endClient()
		first.rt.servePostgres(ctx, c)
		return
	}
	start, err := readPreface(ctx, c, sites)
	switch {
	case errors.Is(err, errNoData): // such as a TCP health check
		c.Close()
	case err != nil:
		pt.refuse(c, "protocol")
	case first.listen.IsHTTP(), first.listen.Protocol == forestall.ProtocolDetect:
		start.encrypted = first.listen.TLS == forestall.TLSTerminate
		pt.serveHTTP(ctx, c, own, &start, !first.listen.IsHTTP())
	default:
		pt.relay(ctx, c, own, &start)
	}
}

// relay passes a connection to the site that its TLS server name selects.
func (pt *port) relay(ctx context.Context, c net.Conn, own *slot, start *preface) {
	s, found := pt.sites.Load().find(start.serverName, anyPath)
	switch {
	case !found:
		pt.refuse(c, "unknown_host")
	case s.listen.Trusts(start.peer.Source.Addr()) && !start.hasHeader:
		s.rt.countRefusal("protocol")
		reset(c)
	default:
		from := origin{Header: start.addressesFor(s.listen)}
		if s.listen.Affinity == forestall.AffinitySource {
			from.affinity = sourceAffinity(from.Source.Addr())
		}
		s.rt.requests.Add(1)
		if _, ok := own.enter(s.rt); !ok {
			s.rt.refuse(c, atLimit, time.Now())
			return
		}
		s.rt.beginClient(ctx)
		defer s.rt.endClient()
		s.rt.relay(withOrigin(ctx, from), c, start.unread)
	}
}

func (pt *port) countRefusal(reason string) {
	pt.p.refused.WithLabelValues(string(pt.sites.Load().group()), reason).Inc()
}

// refuse counts and resets a connection for which no site was selected.
func (pt *port) refuse(c net.Conn, reason string) {
	pt.countRefusal(reason)
	reset(c)
}
