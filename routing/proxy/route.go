package proxy

import (
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/routing/balance"
)

// relisten is the pace at which an address that another process has is tried
// again: no faster than a person frees it, no slower than one waits to see it.
var relisten = backoff.Policy{Min: 500 * time.Millisecond, Max: 5 * time.Second}

// route is one group's listener, endpoints and connections.
type route struct {
	p         *Proxy
	group     forestall.GroupID
	waiting   atomic.Int64
	poll      chan struct{} // holds one: the right to try endpoints while connections are held
	weighed   atomic.Int64  // when the balance was asked last, unix nanoseconds
	adapts    atomic.Bool   // who does worse gets less than the route says
	acceptors atomic.Int64  // running accept loops
	carried   atomic.Int64  // open non-HTTP clients, including those without an endpoint yet
	asked     atomic.Uint64 // connections of clients, or requests by HTTP
	warnedTLS atomic.Uint64 // route version of the last TLS warning

	mu        sync.Mutex // guards what follows; never held across I/O
	now       forestall.Route
	changed   chan struct{}         // closed and replaced when endpoints may accept again
	talks     map[*session]struct{} // of protocol postgres
	http      *web                  // of protocol http; nil: nobody came yet
	endpoints []*endpoint           // as in now, then those that left it and still have connections
	balance   balance.Balance       // of now.Endpoints, same order
	listener  net.Listener          // nil: none
	bound     string                // the address that listener was asked for
	err       error                 // why there is no listener; nil: there is, or none is wanted
	tries     int                   // in vain, since err
	reads     uint64                // of which some are copied
	again     time.Time             // when to try to listen again
	abandoned []*link               // to be closed by Run

	tls routeTLS
}

// endpoint is one target. It outlives its place in the route while it has
// connections.
type endpoint struct {
	forestall.Endpoint // as the route last said; guarded by route.mu
	total, failed      atomic.Uint64
	bytes              atomic.Uint64
	takes              atomic.Bool // it is in the route with a weight, and does not drain
	seen               tally
	copies             mirror
	logins             gate
	full               atomic.Bool            // it has no room for logins ahead of a move
	turn               time.Time              // of the next connection in its first minute; guarded by route.mu
	queue              []chan struct{}        // who waits for a turn; closed when it has come. guarded by route.mu
	calls              bool                   // a timer is set for the next turn; as above
	began, ended       time.Time              // its work, last; zero: with the route, not yet. guarded by route.mu
	links              map[*link]struct{}     // guarded by route.mu
	dials              map[*dialling]struct{} // as above
	listedAsFailed     bool                   // in the last call of SetFailed; guarded by route.mu
}

// take says whether e takes work from now on; route.mu is held.
func (e *endpoint) take(may bool) {
	if e.takes.Store(may); !may {
		for d := range e.dials {
			d.end()
		}
	}
}

// link is one connection to an endpoint.
type link struct {
	net.Conn
	e       *endpoint
	address string
	dialled time.Duration // it took so long to connect
	epoch   uint64        // of the route that chose e
	turn    *turn         // to log in; nil: that needs none
	held    atomic.Bool   // what it carries waits at a boundary, and outlives it
	spare   atomic.Bool   // it carries nothing yet, and its epoch is not known
	// drop ends what it carries, for one of the reasons in ended. It may be
	// called at any time, and again; what it waits for is done elsewhere.
	drop func(why string)
}

func (l *link) Close() error {
	l.turn.end(false)
	return l.Conn.Close()
}

// conn is one client's connection by one link, its bytes not looked at.
type conn struct {
	client net.Conn
	*link
	stands func() bool // the endpoint may still answer; nil: always
	meter  *meter
	asking atomic.Int32 // 0 while the client may say more, 1 when it said all, 2 when it broke off
}

func (c *conn) close() {
	c.client.Close() //nolint:errcheck // closing is all that is wanted
	c.Close()        //nolint:errcheck // as above
}

func newRoute(p *Proxy, r forestall.Route) *route {
	rt := &route{p: p, group: r.Group, poll: make(chan struct{}, 1), changed: make(chan struct{}), talks: map[*session]struct{}{}}
	rt.put(r, time.Now())
	return rt
}

// set replaces the route, unless it has that one already (false) or a newer.
func (rt *route) set(r forestall.Route) (bool, error) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	news, err := routing.Supersedes(r, rt.now)
	if news {
		rt.put(r, time.Now())
	}
	return news, err
}

// put makes r the route; rt.mu is held. Counters and connections of an endpoint
// stay with it. One that joins others, or rises from weight 0, starts slowly.
func (rt *route) put(r forestall.Route, now time.Time) {
	old := map[forestall.ResourceID]*endpoint{}
	was := map[forestall.ResourceID]balance.Endpoint{}
	for i, e := range rt.endpoints {
		old[e.Resource] = e
		if i < len(rt.balance.Ends) {
			was[e.Resource] = rt.balance.Ends[i]
		}
	}
	rt.abandonReplaced(r)
	rt.now, rt.again = r, time.Time{}
	rt.endpoints, rt.balance.Ends = make([]*endpoint, len(r.Endpoints)), make([]balance.Endpoint, len(r.Endpoints))
	for i, e := range r.Endpoints {
		ep, s := old[e.Resource], was[e.Resource]
		if ep == nil {
			ep = &endpoint{links: map[*link]struct{}{}, dials: map[*dialling]struct{}{}}
		}
		delete(old, e.Resource)
		if ep.Address != e.Address {
			s = balance.Endpoint{}
			ep.seen.move()
			ep.take(false) // who connects does so to the old one
			ep.ended = time.Time{}
		}
		weight := e.Weight
		if e.Draining {
			weight = 0
		}
		if s.Weight == 0 && len(was) > 0 {
			s.Since, ep.turn = now, time.Time{}
			if now.Sub(ep.ended) > starting { // else it is warm still, as when a move is taken back
				ep.began = now
			}
		}
		if s.Weight > 0 && weight == 0 {
			ep.ended = now
		}
		s.Reset(weight)
		ep.Endpoint = e
		ep.take(weight > 0)
		rt.endpoints[i], rt.balance.Ends[i] = ep, s
	}
	for _, e := range old {
		e.take(false)
		if len(e.links) > 0 {
			e.Weight = 0
			rt.endpoints = append(rt.endpoints, e)
		}
	}
	rt.awake()
}

// awake tells held connections to try again; rt.mu is held.
func (rt *route) awake() {
	close(rt.changed)
	rt.changed = make(chan struct{})
}

func (rt *route) spec() forestall.Route {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return rt.now
}

func (rt *route) fault() error {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.err == nil {
		return nil
	}
	return fmt.Errorf("route of %s: %w", rt.now.Group, rt.err)
}

func (rt *route) address() string {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.listener == nil {
		return ""
	}
	return rt.listener.Addr().String()
}

func (rt *route) status() forestall.RouterStatus {
	rt.weigh()
	rt.mu.Lock()
	defer rt.mu.Unlock()
	s := forestall.RouterStatus{Group: rt.now.Group, Version: rt.now.Version, Waiting: int(rt.waiting.Load()), Asked: rt.asked.Load()}
	if rt.err != nil {
		s.Error = rt.err.Error()
	}
	for i, e := range rt.endpoints {
		held := 0
		for l := range e.links {
			if l.held.Load() {
				held++
			}
		}
		part, why := 1.0, ""
		if i < len(rt.balance.Ends) {
			part, why = rt.balance.Ends[i].Part()
		}
		s.Endpoints = append(s.Endpoints, forestall.EndpointStatus{
			Resource: e.Resource, Open: len(e.links) - held, Held: held, Total: e.total.Load(), Failed: e.failed.Load(), Errors: e.seen.failures(), Bytes: e.bytes.Load(),
			Lost: 100 * (1 - part), Why: why, Copies: e.copies.status(),
		})
	}
	return s
}
