package proxy

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/listeners"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/routing/internal/balance"
	"github.com/forestall/forestall/routing/internal/pace"
	"github.com/forestall/forestall/routing/internal/quota"
)

// relisten is the retry backoff for a listen address that another process uses. The delays are
// short, because an operator may free the address and wait for the result.
var relisten = backoff.Policy{Min: 500 * time.Millisecond, Max: 5 * time.Second}

// route is one group's listener, endpoints and connections.
type route struct {
	p           *Proxy
	group       forestall.GroupID
	waiting     atomic.Int64
	poll        chan struct{}         // semaphore: one queued connection at a time polls the endpoints
	weighed     atomic.Int64          // time of the last weight update, in Unix nanoseconds
	adapts      atomic.Bool           // adaptive load balancing is on
	requests    atomic.Uint64         // client connections, or requests with protocol http
	speaksHTTP2 atomic.Bool           // the endpoints get all requests over HTTP/2
	redirects   atomic.Pointer[route] // serves listen.redirect_from; only Run changes it
	warnedTLS   atomic.Uint64         // route version of the last TLS warning

	lifetime    context.Context // ends when the route is removed or the router stops
	end         context.CancelFunc
	redirectsTo *route // set if it serves that route's listen.redirect_from

	slots, idleConns, stalled quota.Account // in the pools of the same names in Proxy
	refused, limited          atomic.Uint64 // see forestall.RouterStatus
	finite                    atomic.Int64  // open HTTP requests that should end by themselves
	retries                   retryBudget
	usual                     pace.Table
	results                   results

	mu          sync.Mutex // guards the fields below; never held across I/O
	now         forestall.Route
	changed     chan struct{}         // closed and replaced when endpoints may accept again
	pgSessions  map[*session]struct{} // with protocol postgres
	endpoints   []*endpoint           // those of now, followed by removed ones that still have connections
	balance     balance.Balance       // in the order of now.Endpoints
	port        *port                 // nil if not listening; only Run changes it, and Run reads it without the lock
	portCurrent bool                  // Run has seen now
	err         error                 // the last listen error; nil if listening or if no listener is wanted
	tries       int                   // consecutive failed attempts to listen
	reads       uint64                // counts reads, to select those that are mirrored
	again       time.Time             // when to try to listen again
	handOvers   []handOver            // oldest first
	abandoned   []*link               // to be closed by Run
	standby     *endpoint             // takes new connections during a diversion; it is in endpoints, but not in now
	sharesLoad  bool                  // standby takes only a part of them

	tls routeTLS
}

// endpoint is one target of a route. After its removal from the route, it is kept while it has
// connections.
type endpoint struct {
	forestall.Endpoint // from the latest route; guarded by route.mu
	id                 forestall.ResourceID
	tag                uint64 // hash of the resource ID, for affinity
	cut                int    // connections closed at the current drain deadline; guarded by route.mu
	total              atomic.Uint64
	bytes              atomic.Uint64
	active             atomic.Bool // it has a weight in the route and is not draining
	seen               tally
	mirror             mirror
	pool               pool
	idle               idlePool
	logins             loginLimiter
	full               atomic.Bool            // the server has no connection slots for early logins
	turn               time.Time              // earliest time of the next connection during slow start; guarded by route.mu
	queue              []chan struct{}        // clients waiting during slow start, closed on admission; guarded by route.mu
	timerSet           bool                   // a timer will admit the next client; guarded by route.mu
	began, ended       time.Time              // when it last gained and lost its weight, or zero; guarded by route.mu
	links              map[*link]struct{}     // guarded by route.mu
	dials              map[*dialling]struct{} // guarded by route.mu
	listedAsFailed     bool                   // in the last call of SetFailed; guarded by route.mu
	diverted           bool                   // see routing.Diversion.From; guarded by route.mu
	finishing          bool                   // it has failed, but its requests were left open; guarded by route.mu
}

func newEndpoint(id forestall.ResourceID) *endpoint {
	return &endpoint{id: id, tag: hash64([]byte(id)), links: map[*link]struct{}{}, dials: map[*dialling]struct{}{}}
}

// setActive sets whether e accepts traffic, and cancels its dials if not. The caller holds
// route.mu.
func (e *endpoint) setActive(may bool) {
	if e.active.Store(may); !may {
		for d := range e.dials {
			d.end()
		}
		e.pool.retire()
	}
	e.idle.setOpen(may)
}

// link is one connection to an endpoint, or one HTTP request on such a connection.
type link struct {
	net.Conn               // nil if the connection is reused
	http1     *backendConn // nil without HTTP/1
	http2     *sharedConn  // nil without HTTP/2
	window    int          // see request.window
	resent    bool         // it continues a request or connection that has been counted
	e         *endpoint
	address   string
	meter     *meter        // nil for a PostgreSQL session
	dialled   time.Duration // connect time; negative if the connection is reused
	epoch     uint64        // epoch of the route that chose e
	loginSlot *loginSlot    // nil if the link needs no login slot
	held      atomic.Bool   // its session is paused between transactions and can outlive the link
	spare     atomic.Bool   // an early login that has no session or epoch yet
	queried   atomic.Int64  // when its session sent the oldest open statement, relative to clockBase; 0 if none is open
	cut       bool          // it was in use at the drain deadline; guarded by route.mu
	// drop closes the connection; why is a key of endReasons. It may be called repeatedly and at
	// any time, and does not wait for the cleanup.
	drop func(why string)
	// detach passes a relayed connection on soon. It is nil if that is not possible.
	detach func(pass func(listeners.Pair) error)
}

func (l *link) Close() error {
	l.loginSlot.end(false)
	return l.Conn.Close()
}

// conn is a client connection that is relayed over one link without parsing.
type conn struct {
	client net.Conn
	*link
	meter       *relayMeter
	pass        atomic.Pointer[func(listeners.Pair) error] // set by detach
	epochValid  func() bool                                // checked before a response is forwarded; nil means always valid
	clientState atomic.Int32                               // 0 while the client may send more, 1 after EOF, 2 after an error
}

func (c *conn) close() {
	c.client.Close()
	c.Close()
}

func newRoute(p *Proxy, r forestall.Route) *route {
	rt := &route{p: p, group: r.Group, poll: make(chan struct{}, 1), changed: make(chan struct{}), pgSessions: map[*session]struct{}{}}
	rt.lifetime, rt.end = context.WithCancel(context.Background())
	rt.put(r, time.Now())
	return rt
}

// sameVersion reports whether two routes have the same epoch and version.
func sameVersion(a, b forestall.Route) bool { return a.Epoch == b.Epoch && a.Version == b.Version }

// set replaces the route. It returns false if r is the current version, and an error if r is
// older.
func (rt *route) set(r forestall.Route) (bool, error) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	news, err := routing.Supersedes(r, rt.now)
	if sameVersion(r, rt.now) { // a stored route lacks the settings that its release did not know
		news = !reflect.DeepEqual(r.Listen, rt.now.Listen)
	}
	if news {
		rt.put(r, time.Now())
	}
	return news, err
}

// put installs r. The caller holds rt.mu. Endpoints keep their counters and connections. An
// endpoint that joins others, or rises from weight 0, enters slow start.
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
	rt.noteHandOvers(r)
	if r.Listen.IsHTTP() || r.Listen.Protocol == forestall.ProtocolDetect { // otherwise open connections keep their protocol
		rt.speaksHTTP2.Store(r.Listen.Protocol != forestall.ProtocolHTTP)
	}
	sameShares := slices.EqualFunc(r.Endpoints, rt.now.Endpoints, func(a, b forestall.Endpoint) bool {
		return a.Resource == b.Resource && a.Address == b.Address && a.Weight == b.Weight && a.Draining == b.Draining
	}) && !slices.ContainsFunc(rt.balance.Ends, func(s balance.Endpoint) bool { return s.Near > 0 })
	rt.now, rt.again, rt.portCurrent, rt.standby = r, time.Time{}, false, nil
	rt.endpoints, rt.balance.Ends = make([]*endpoint, len(r.Endpoints)), make([]balance.Endpoint, len(r.Endpoints))
	for i, e := range r.Endpoints {
		ep, s := old[e.Resource], was[e.Resource]
		if ep == nil {
			ep = newEndpoint(e.Resource)
		}
		delete(old, e.Resource)
		if ep.Address != e.Address {
			s = balance.Endpoint{}
			ep.seen.resetRTT()
			ep.setActive(false) // cancel the dials to the old address
			ep.ended = time.Time{}
		}
		weight := e.Weight
		if e.Draining {
			weight = 0
		}
		if s.Weight == 0 && len(was) > 0 {
			s.Since, ep.turn = now, time.Time{}
			if now.Sub(ep.ended) > slowStartPeriod { // otherwise it is still warm, as after a rollback
				ep.began = now
			}
		}
		if s.Weight > 0 && weight == 0 {
			ep.ended = now
		}
		if !sameShares || s.Weight != weight { // restarting the round robin favors the first endpoint
			s.Reset(weight)
		}
		if !ep.DrainBy.Equal(e.DrainBy) {
			ep.cut = 0
		}
		ep.Endpoint = e
		ep.setActive(weight > 0)
		rt.endpoints[i], rt.balance.Ends[i] = ep, s
	}
	for _, e := range old {
		e.setActive(false)
		if len(e.links) > 0 {
			e.Weight = 0
			rt.endpoints = append(rt.endpoints, e)
		}
	}
	rt.wakeQueued()
}

// wakeQueued makes the queued connections retry. The caller holds rt.mu.
func (rt *route) wakeQueued() {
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
	if err := rt.listenError(); err != nil {
		return fmt.Errorf("route of %s: %w", rt.now.Group, err)
	}
	return nil
}

func (rt *route) address() string {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.port == nil {
		return ""
	}
	return rt.port.listener.Addr().String()
}

func (rt *route) status() forestall.RouterStatus {
	rt.weigh()
	tlsErr := rt.tlsFileError()
	rt.mu.Lock()
	defer rt.mu.Unlock()
	s := forestall.RouterStatus{Group: rt.now.Group, Version: rt.now.Version, Waiting: int(rt.waiting.Load()), Asked: rt.requests.Load()}
	s.Refused, s.Limited = rt.refused.Load(), rt.limited.Load()
	for i, e := range rt.endpoints {
		status := e.status(time.Now())
		if i < len(rt.balance.Ends) {
			part, why := rt.balance.Ends[i].Part()
			status.Lost, status.Why = 100*(1-part), why
		}
		s.Endpoints = append(s.Endpoints, status)
	}
	if err := cmp.Or(rt.listenError(), tlsErr, rt.rejection(rt.now.Listen, s.Endpoints)); err != nil {
		s.Error = err.Error()
	}
	return s
}
