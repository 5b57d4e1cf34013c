// Package proxy is the agent's own router: TCP in, TCP out, one listener a
// route, connections spread by the route's explicit weights. It goes on with
// the last routes it was given, from memory and over a restart from disk,
// whether or not a server can be reached. It never sends one client's bytes to two
// endpoints. Of a group with many writers an endpoint that does worse than the others
// gets less than its weight (docs/adr/0200). It looks at no payload, but for the first
// words of an answer, whether they are an error of HTTP, but for groups with
// listen.protocol http, whose requests go each its own way (docs/adr/0275), and postgres: there it follows the messages, so that sessions can wait
// between two transactions and go on elsewhere (docs/adr/0042).
package proxy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/durable"
	"github.com/forestall/forestall/routing"
)

// Config is what a Proxy needs; zero fields mean the defaults that they name.
type Config struct {
	Node forestall.NodeID // routes that name nodes, and not this one, get no listener
	File string           // the last routes; empty: not kept
	// DialTimeout bounds one connection attempt to one endpoint. Default 1 s: a
	// lost SYN is sent again after 1 s, and another endpoint is then the better try.
	DialTimeout time.Duration
	// Advise says what there is to know of a route besides its weights. It must be quick.
	// nil: nothing.
	Advise func(r forestall.Route) routing.Advice
	// MaxConns bounds the open and held connections of all routes together.
	// Default 16384; past it a connection is refused, and counted.
	MaxConns int
	// Authority reports whether what was chosen in that epoch of the group may
	// still answer: no later epoch is known, and its lease, as this agent knows
	// it, has not ended. It is asked before each part of an answer is passed on,
	// so it must be quick; and at each change of a route, when links that stand no
	// more are dropped. A group with many writers: always true. nil: not asked.
	Authority func(group forestall.GroupID, epoch uint64) bool
	Log       *slog.Logger
	Metrics   prometheus.Registerer // nil: none
	// Listen and Dial replace the network, for simulations; nil: TCP.
	Listen func(address string) (net.Listener, error)
	Dial   func(ctx context.Context, address string) (net.Conn, error)
}

// suspectFor is how long an endpoint that refused is tried after the others.
const suspectFor = time.Second

// Proxy is a routing.Sink. Its methods may be called concurrently; Run once.
type Proxy struct {
	cfg     Config
	open    atomic.Int64 // connections, held ones too
	refused *prometheus.CounterVec
	ended   *prometheus.CounterVec // sessions of protocol postgres
	carried *prometheus.CounterVec // as above
	wake    chan chan struct{}     // to Run: routes changed; it closes what it gets when they are in force
	closed  chan struct{}          // closed when Run takes no more
	conns   sync.WaitGroup

	file sync.Mutex // guards the file; taken after mu is let go

	mu      sync.Mutex // guards what follows
	running bool
	routes  map[forestall.GroupID]*route
	removed []*route // to be shut by Run
}

// New reads the last routes from cfg.File; they are applied when Run begins. A
// damaged file is an error of the log, not a reason not to start.
func New(cfg Config) (*Proxy, error) {
	if cfg.DialTimeout <= 0 {
		cfg.DialTimeout = time.Second
	}
	if cfg.MaxConns <= 0 {
		cfg.MaxConns = 16384
	}
	if cfg.Listen == nil {
		cfg.Listen = func(address string) (net.Listener, error) { return net.Listen("tcp", address) }
	}
	if cfg.Dial == nil {
		d := net.Dialer{KeepAlive: 15 * time.Second}
		cfg.Dial = func(ctx context.Context, address string) (net.Conn, error) { return d.DialContext(ctx, "tcp", address) }
	}
	p := &Proxy{
		cfg: cfg, wake: make(chan chan struct{}), closed: make(chan struct{}), routes: map[forestall.GroupID]*route{},
		refused: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "forestall_router_refused_connections_total",
			Help: "How many client connections did the router refuse, by group and reason (limit, hold_full, no_endpoint, protocol, late)?",
		}, []string{"group", "reason"}),
		ended: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "forestall_router_ended_sessions_total",
			Help: "How many PostgreSQL sessions did the router end, by group and what kept them from being carried over?",
		}, []string{"group", "reason"}),
		carried: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "forestall_router_carried_sessions_total",
			Help: "How many PostgreSQL sessions went on with another server without their client's noticing, by group?",
		}, []string{"group"}),
	}
	if cfg.Metrics != nil {
		cfg.Metrics.MustRegister(p.refused, p.ended, p.carried, (*collector)(p))
	}
	saved, err := p.load()
	if err != nil {
		cfg.Log.Error("last routes not readable; waiting for a server", "err", err)
	}
	for _, r := range saved {
		p.routes[r.Group] = newRoute(p, r)
	}
	return p, nil
}

// Run listens, connects and copies until ctx ends; then it closes what is open
// and returns after the last connection's goroutine.
func (p *Proxy) Run(ctx context.Context) error {
	p.mu.Lock()
	p.running = true
	p.mu.Unlock()
	work, end := context.WithCancel(context.WithoutCancel(ctx)) // of connections: it outlives ctx by their last words
	defer end()
	var done chan struct{}
	for {
		next := p.tend(work, time.Now())
		if done != nil {
			close(done)
		}
		var due <-chan time.Time
		if !next.IsZero() {
			due = time.After(time.Until(next))
		}
		select {
		case <-ctx.Done():
			p.shut(end)
			return nil
		case done = <-p.wake:
		case <-due:
			done = nil
		}
	}
}

// tend makes listeners fit their routes and closes connections whose drain is
// over. It returns when to do so again; zero: when woken.
func (p *Proxy) tend(ctx context.Context, now time.Time) (next time.Time) {
	p.mu.Lock()
	routes, removed := slices.Collect(maps.Values(p.routes)), p.removed
	p.removed = nil
	p.mu.Unlock()
	for _, r := range removed {
		r.shut()
	}
	for _, r := range routes {
		r.fence()
		r.settle(ctx)
		for _, t := range []time.Time{r.listen(ctx, now), r.drain(now)} {
			if !t.IsZero() && (next.IsZero() || t.Before(next)) {
				next = t
			}
		}
	}
	return next
}

// lastWords is for how long requests that are under way may end when the router does.
// It is short: the agent that is to follow renews the leases of this host.
const lastWords = 500 * time.Millisecond

// shut takes no more connections, lets those end that do so by themselves, and ends
// the others.
func (p *Proxy) shut(end func()) {
	p.mu.Lock()
	routes := slices.Collect(maps.Values(p.routes))
	p.mu.Unlock()
	for _, r := range routes {
		r.deafen()
	}
	for until := time.Now().Add(lastWords); time.Now().Before(until) && slices.ContainsFunc(routes, (*route).underway); {
		time.Sleep(5 * time.Millisecond)
	}
	close(p.closed)
	end()
	for _, r := range routes {
		r.shut()
	}
	p.conns.Wait()
}

// Apply makes r the route of its group and returns when it is in force and on
// disk. A version that is in force already is no error; an older one is
// forestall.ErrConflict. A route without a listen address stops listening and
// leaves its connections alone. An address that cannot be listened on is an
// error, stays in Status, and is tried again until it works; other routes are
// not affected. Before Run it only takes note.
func (p *Proxy) Apply(ctx context.Context, r forestall.Route) error {
	if err := check(r); err != nil {
		return fmt.Errorf("route of %s: %w", r.Group, err)
	}
	p.mu.Lock()
	rt, known := p.routes[r.Group]
	if !known {
		rt = newRoute(p, r)
		p.routes[r.Group] = rt
	}
	running := p.running
	p.mu.Unlock()
	news := true
	if known {
		var err error
		if news, err = rt.set(r); err != nil {
			return err
		}
	}
	if running {
		if err := p.inForce(ctx); err != nil {
			return fmt.Errorf("route of %s: %w", r.Group, err)
		}
	}
	if news {
		if file := r.Listen.PassFile; file != "" {
			if _, err := os.ReadFile(file); err != nil {
				p.cfg.Log.Warn("cannot read listen.pass_file; sessions that need a password will not be migrated", "group", r.Group, "err", err)
			}
		}
		if err := p.store(); err != nil {
			return fmt.Errorf("route of %s is in force, but not on disk: %w", r.Group, err)
		}
	}
	return rt.fault()
}

// inForce waits until Run has made everything fit the routes.
func (p *Proxy) inForce(ctx context.Context) error {
	done := make(chan struct{})
	select {
	case p.wake <- done:
		<-done
	case <-p.closed:
	case <-ctx.Done():
		return ctx.Err()
	}
	return nil
}

// Remove forgets the route of a group that is no more: its listener and its
// connections are closed. A group without a route is no error.
func (p *Proxy) Remove(ctx context.Context, g forestall.GroupID) error {
	p.mu.Lock()
	rt, known := p.routes[g]
	delete(p.routes, g)
	if known {
		p.removed = append(p.removed, rt)
	}
	running := p.running
	p.mu.Unlock()
	if !known {
		return nil
	}
	if running {
		if err := p.inForce(ctx); err != nil {
			return fmt.Errorf("remove the route of %s: %w", g, err)
		}
	}
	return p.store()
}

// check refuses what cannot be carried out. Weights may all be 0: then
// connections are held.
func check(r forestall.Route) error {
	if r.Listen.Address != "" {
		if _, _, err := net.SplitHostPort(r.Listen.Address); err != nil {
			return fmt.Errorf("listen address: %w: %w", forestall.ErrInvalid, err)
		}
	}
	for _, e := range r.Endpoints {
		if _, _, err := net.SplitHostPort(e.Address); err != nil {
			return fmt.Errorf("endpoint %s: %w: %w", e.Resource, forestall.ErrInvalid, err)
		}
		if e.Weight < 0 || e.Weight > 100 {
			return fmt.Errorf("endpoint %s: weight %d is not in [0, 100]: %w", e.Resource, e.Weight, forestall.ErrInvalid)
		}
	}
	return nil
}

// Status gives every route's counters, by group, and why a route is not offered.
func (p *Proxy) Status() []forestall.RouterStatus {
	p.mu.Lock()
	routes := slices.Collect(maps.Values(p.routes))
	p.mu.Unlock()
	out := make([]forestall.RouterStatus, len(routes))
	for i, r := range routes {
		out[i] = r.status()
	}
	slices.SortFunc(out, func(a, b forestall.RouterStatus) int {
		if a.Group < b.Group {
			return -1
		}
		return 1
	})
	return out
}

// Addresses gives where each group is listened on now; a port 0 in the route is
// shown as the one that was chosen.
func (p *Proxy) Addresses() map[forestall.GroupID]string {
	p.mu.Lock()
	defer p.mu.Unlock()
	out := map[forestall.GroupID]string{}
	for id, r := range p.routes {
		if a := r.address(); a != "" {
			out[id] = a
		}
	}
	return out
}

// Routes gives the newest route of every group, by group.
func (p *Proxy) Routes() []forestall.Route {
	p.mu.Lock()
	defer p.mu.Unlock()
	var all []forestall.Route
	for _, id := range slices.Sorted(maps.Keys(p.routes)) {
		all = append(all, p.routes[id].spec())
	}
	return all
}

func (p *Proxy) load() ([]forestall.Route, error) {
	if p.cfg.File == "" {
		return nil, nil
	}
	data, err := os.ReadFile(p.cfg.File)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var out []forestall.Route
	if data, err = durable.Unseal(data); err == nil {
		err = json.Unmarshal(data, &out)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", p.cfg.File, err)
	}
	for _, r := range out {
		if err := check(r); err != nil {
			return nil, fmt.Errorf("%s: %w", p.cfg.File, err)
		}
	}
	return out, nil
}

// store keeps all routes on disk.
func (p *Proxy) store() error {
	if p.cfg.File == "" {
		return nil
	}
	p.file.Lock()
	defer p.file.Unlock()
	data, err := json.Marshal(p.Routes())
	if err != nil {
		return err
	}
	return durable.WriteFile(p.cfg.File, durable.Seal(data), 0o600) // p.file is held: nobody else writes it
}

// collector shows the counters of Status as metrics.
type collector Proxy

var (
	openDesc    = prometheus.NewDesc("forestall_router_connections", "How many connections does each endpoint have through this router?", []string{"group", "resource"}, nil)
	totalDesc   = prometheus.NewDesc("forestall_router_connections_total", "How many connections were made to each endpoint?", []string{"group", "resource"}, nil)
	failedDesc  = prometheus.NewDesc("forestall_router_failed_connections_total", "How many connections could not be made, or were cut by the endpoint before any byte?", []string{"group", "resource"}, nil)
	bytesDesc   = prometheus.NewDesc("forestall_router_bytes_total", "How much was carried, both ways, by connections that ended?", []string{"group", "resource"}, nil)
	lostDesc    = prometheus.NewDesc("forestall_router_lost_weight_ratio", "Which part of its weight does an endpoint not get from this router, because it does worse than the others?", []string{"group", "resource"}, nil)
	offersDesc  = prometheus.NewDesc("forestall_router_offers", "Does this router offer the group's route (1), or can it not listen on its address (0)?", []string{"group"}, nil)
	waitingDesc = prometheus.NewDesc("forestall_router_held_connections", "How many connections wait for an endpoint?", []string{"group"}, nil)
)

func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{openDesc, totalDesc, failedDesc, bytesDesc, lostDesc, waitingDesc, offersDesc} {
		ch <- d
	}
}

func (c *collector) Collect(ch chan<- prometheus.Metric) {
	for _, s := range (*Proxy)(c).Status() {
		g := string(s.Group)
		offers := 1.0
		if s.Error != "" {
			offers = 0
		}
		ch <- prometheus.MustNewConstMetric(offersDesc, prometheus.GaugeValue, offers, g)
		ch <- prometheus.MustNewConstMetric(waitingDesc, prometheus.GaugeValue, float64(s.Waiting), g)
		for _, e := range s.Endpoints {
			r := string(e.Resource)
			ch <- prometheus.MustNewConstMetric(openDesc, prometheus.GaugeValue, float64(e.Open), g, r)
			ch <- prometheus.MustNewConstMetric(totalDesc, prometheus.CounterValue, float64(e.Total), g, r)
			ch <- prometheus.MustNewConstMetric(failedDesc, prometheus.CounterValue, float64(e.Failed), g, r)
			ch <- prometheus.MustNewConstMetric(bytesDesc, prometheus.CounterValue, float64(e.Bytes), g, r)
			ch <- prometheus.MustNewConstMetric(lostDesc, prometheus.GaugeValue, e.Lost/100, g, r)
		}
	}
}
