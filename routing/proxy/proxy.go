// Package proxy implements the agent's built-in router. It listens on the address of each
// route, which routes with listen.hosts can share, and
// distributes traffic by the route's weights. Routes are stored on disk, so
// the router keeps working without the servers, even after a restart.
//
// The route's listen.protocol selects the mode. With tcp, each connection is relayed
// to one endpoint, and only the start of the response is inspected, for an HTTP error
// status. With http, each request or gRPC call is balanced separately, and read-only requests may
// be retried, hedged or mirrored. With postgres, the router tracks the wire protocol
// so that it can pause sessions between transactions and migrate them to a new primary
// (docs/adr/0042).
//
// In a multi-writer group, the router reduces the weight of an endpoint that performs
// worse than its peers.
package proxy

import (
	"cmp"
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

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/net/listeners"
	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/routing/internal/accesslog"
	"github.com/forestall/forestall/routing/internal/lastaddr"
	"github.com/forestall/forestall/routing/internal/quota"
)

// Config configures a Proxy. Log is required; the other fields are optional.
type Config struct {
	Node forestall.NodeID // a route whose listen.nodes excludes this node gets no listener
	File string           // where routes are stored; empty disables storage
	// DialTimeout limits one connection attempt to one endpoint. The default is 1 s, the
	// time after which a lost SYN would be retransmitted.
	DialTimeout time.Duration
	// Advise, if set, returns balancing hints for a route, such as scores and locality
	// shares. It must not block.
	Advise func(r forestall.Route) routing.Advice
	// MaxConns limits the open and queued connections of all routes together. An HTTP/2
	// connection counts once for each concurrent request. Further connections and requests
	// are refused and counted. A route can take four fifths of what the others leave. The default
	// is 20480, or less if the limit on open files requires that.
	MaxConns int
	// Authority, if set, reports whether an epoch of the group is still valid: no later
	// epoch is known and its lease has not expired. It must return true for multi-writer
	// groups. The router calls it before it forwards each part of a response, so it must
	// not block. It is also called on every route change, to close the connections of
	// invalid epochs.
	Authority func(group forestall.GroupID, epoch uint64) bool
	Log       *slog.Logger
	Metrics   prometheus.Registerer // nil disables metrics
	// Listen and Dial replace the network in simulations. The default is TCP.
	Listen func(address string) (net.Listener, error)
	Dial   func(ctx context.Context, address string) (net.Conn, error)
	// CertFile holds the certificate and key for routes without listen.cert_file. CAFile
	// holds the CAs for routes without listen.backend_ca_file.
	CertFile, CAFile string
	// Addresses restricts listeners and, with the default Dial, endpoints. PermitFile, if
	// set, returns an error for a file that routes must not use. Status reports refusals.
	Addresses  netallow.Policy
	PermitFile func(field, path string) error
	// CurrentPassword, if set, returns the successor of a PostgreSQL password whose rotation is not finished, and otherwise presented.
	CurrentPassword func(group forestall.GroupID, user, presented string) string
	// ReadOnly makes PostgreSQL sessions read-only by default, and lets them migrate to standbys.
	ReadOnly bool
	// AccessLog is the file that gets a line for each request. Empty disables it.
	AccessLog string
	// AddressFile keeps the last known addresses of host names across restarts. Only a router with a File writes it.
	AddressFile string
}

// suspectFor is how long an endpoint is tried last after a failed connection attempt.
const suspectFor = time.Second

// Proxy is the router. It implements routing.Sink and is safe for concurrent use. Run
// must be called only once.
type Proxy struct {
	cfg      Config
	clients  routing.Clients // may be nil
	refused  *prometheus.CounterVec
	ended    *prometheus.CounterVec // PostgreSQL sessions
	migrated *prometheus.CounterVec // PostgreSQL sessions
	wake     chan chan struct{}     // signals a route change to Run, which closes the received channel once it is applied
	closed   chan struct{}          // closed when Run stops accepting route changes
	conns    sync.WaitGroup
	work     chan func() // hands a function to an idle goroutine; see spawn
	idle     atomic.Int64

	slots     quota.Pool       // see Config.MaxConns
	idleConns quota.Pool       // unused HTTP/1 connections to endpoints
	stalled   quota.Pool       // see maxStalledStreams
	names     *lastaddr.Dialer // nil with Config.Dial
	accessLog *accesslog.Log   // may be nil

	ports     map[string]*port // by requested address; used only by Run
	accepting atomic.Int64     // running accept loops
	relaying  atomic.Int64     // open clients of protocol tcp, including those without an endpoint yet

	abandoned chan struct{} // tells Run that SetFailed has marked connections

	file durable.Saver // writes the routes file

	mu      sync.Mutex // guards the fields below
	running bool
	routes  map[forestall.GroupID]*route
	removed []*route // routes that Run must shut down

	restrictions map[forestall.GroupID]restriction
}

// New returns a Proxy with the routes stored in cfg.File, which take effect when Run
// starts. A corrupt file is logged and ignored.
func New(cfg Config) (*Proxy, error) {
	if cfg.DialTimeout <= 0 {
		cfg.DialTimeout = time.Second
	}
	if cfg.MaxConns <= 0 {
		cfg.MaxConns = defaultMaxConns()
	}
	if cfg.Listen == nil {
		cfg.Listen = listeners.TCP
	}
	var names *lastaddr.Dialer
	if cfg.Dial == nil {
		if names = newDialer(); cfg.AddressFile != "" {
			keepAddresses(names, &cfg)
		}
		cfg.Dial = names.Dial
	}
	p := &Proxy{
		cfg: cfg, wake: make(chan chan struct{}), work: make(chan func()), closed: make(chan struct{}), routes: map[forestall.GroupID]*route{},
		restrictions: map[forestall.GroupID]restriction{}, abandoned: make(chan struct{}, 1), ports: map[string]*port{},
		refused: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "forestall_router_refused_connections_total",
			Help: "Client connections or requests that the router refused, by group and reason (limit, hold_full, no_endpoint, protocol, tls, late, unknown_host, unknown_path). The group is empty if none was selected on a shared address.",
		}, []string{"group", "reason"}),
		ended: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "forestall_router_ended_sessions_total",
			Help: "PostgreSQL sessions that the router closed, by group and by the reason they could not be migrated.",
		}, []string{"group", "reason"}),
		migrated: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "forestall_router_carried_sessions_total",
			Help: "PostgreSQL sessions that the router migrated to another server, by group.",
		}, []string{"group"}),
	}
	p.names, p.slots.Size, p.idleConns.Size, p.stalled.Size = names, cfg.MaxConns, cfg.MaxConns/8+1, maxStalledStreams
	if cfg.AccessLog != "" {
		p.accessLog = &accesslog.Log{Path: cfg.AccessLog, Errors: cfg.Log}
	}
	p.file.OnLateError = func(err error) { p.cfg.Log.Warn("the routes are in effect but could not be saved", "err", err) }
	if cfg.Metrics != nil {
		cfg.Metrics.MustRegister(p.refused, p.ended, p.migrated, (*collector)(p))
	}
	saved, err := p.load()
	if err != nil {
		cfg.Log.Error("cannot read the stored routes; waiting for routes from a server", "err", err)
	}
	for _, r := range saved {
		r, p.restrictions[r.Group] = p.restrict(r)
		p.routes[r.Group] = newRoute(p, r)
		p.resolveAhead(r)
	}
	return p, nil
}

// Run serves the routes until ctx is done. It then closes all connections and waits
// for their goroutines.
func (p *Proxy) Run(ctx context.Context) error {
	defer p.file.Flush()
	p.mu.Lock()
	p.running = true
	p.mu.Unlock()
	work, end := context.WithCancel(context.WithoutCancel(ctx)) // for connections; outlives ctx by at most shutdownGrace
	defer end()
	var done chan struct{}
	for {
		next := p.reconcile(work, time.Now())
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
		case <-p.abandoned:
			done = nil
		case <-due:
			done = nil
		}
	}
}

// reconcile updates listeners and sessions to match their routes, and closes connections whose
// drain deadline has passed. It returns when to run again, or zero if only a route change
// requires that.
func (p *Proxy) reconcile(ctx context.Context, now time.Time) (next time.Time) {
	p.mu.Lock()
	routes, removed := slices.Collect(maps.Values(p.routes)), p.removed
	p.removed = nil
	p.mu.Unlock()
	for _, r := range removed {
		r.setPort(nil)
		r.shut()
	}
	for _, r := range routes {
		r.fence()
		r.settle(ctx)
		r.closeAbandoned()
		for _, t := range []time.Time{r.listen(ctx, now), r.listenForRedirects(ctx, now), r.drain(now)} {
			if !t.IsZero() && (next.IsZero() || t.Before(next)) {
				next = t
			}
		}
	}
	return next
}

// shutdownGrace is how long requests in flight may continue when the router stops. It is
// short, because the next agent process must renew this host's leases.
const shutdownGrace = 500 * time.Millisecond

// shut stops accepting connections, waits up to shutdownGrace for the open ones to finish, and
// closes the rest.
func (p *Proxy) shut(end func()) {
	p.mu.Lock()
	routes := append(slices.Collect(maps.Values(p.routes)), p.removed...)
	p.mu.Unlock()
	for until := time.Now().Add(shutdownGrace); time.Now().Before(until); time.Sleep(5 * time.Millisecond) {
		for _, r := range routes {
			r.closeIdleListener()
		}
		if p.accepting.Load() == 0 && p.relaying.Load() == 0 && !slices.ContainsFunc(routes, (*route).hasActiveClients) {
			break
		}
	}
	close(p.closed)
	end()
	for _, r := range routes {
		if r.port != nil {
			r.port.closeListener()
		}
		r.shut()
	}
	if p.conns.Wait(); p.accessLog != nil {
		p.accessLog.Close()
	}
}

// Status returns the counters and any listener error of each route, sorted by group.
func (p *Proxy) Status() []forestall.RouterStatus {
	p.mu.Lock()
	routes := slices.Collect(maps.Values(p.routes))
	p.mu.Unlock()
	out := make([]forestall.RouterStatus, len(routes))
	for i, r := range routes {
		out[i] = p.withRefusal(r.status())
	}
	slices.SortFunc(out, func(a, b forestall.RouterStatus) int {
		if a.Group < b.Group {
			return -1
		}
		return 1
	})
	return out
}

// Addresses returns the bound address of each group's listener. For a route with port
// 0, it has the port that the kernel chose.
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

// Routes returns the current route of each group, sorted by group.
func (p *Proxy) Routes() []forestall.Route {
	p.mu.Lock()
	defer p.mu.Unlock()
	var all []forestall.Route
	for _, id := range slices.Sorted(maps.Keys(p.routes)) {
		all = append(all, p.routes[id].spec())
	}
	return all
}

// storedRoute is an entry of the routes file.
type storedRoute struct {
	forestall.Route
	// The files of releases up to 0.5.0 have one of these in place of Listen.Address for a shared or HTTP/2 listener.
	Address  string `json:"gated_address,omitempty"`
	Address7 string `json:"gated_address_7,omitempty"`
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
	var stored []storedRoute
	if data, err = durable.Unseal(data); err == nil {
		err = json.Unmarshal(data, &stored)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", p.cfg.File, err)
	}
	var out []forestall.Route
	for _, r := range stored {
		r.Listen.Address = cmp.Or(r.Address7, r.Address, r.Listen.Address)
		out = append(out, r.Route)
		if err := check(r.Route); err != nil {
			return nil, fmt.Errorf("%s: %w", p.cfg.File, err)
		}
	}
	return out, nil
}

// store writes all routes to disk. A hung disk does not keep later routes from taking effect.
func (p *Proxy) store() error {
	if p.cfg.File == "" {
		return nil
	}
	return p.file.Save(p.writeRoutes)
}

func (p *Proxy) writeRoutes() error {
	data, err := json.Marshal(p.declaredRoutes())
	if err != nil {
		return err
	}
	return durable.WriteFile(p.cfg.File, durable.Seal(data), 0o600) // p.file excludes other writers
}

// collector exports the counters of Status as Prometheus metrics.
type collector Proxy

var (
	openDesc    = prometheus.NewDesc("forestall_router_connections", "Open connections from this router to each endpoint, or open requests with protocol http.", []string{"group", "resource"}, nil)
	totalDesc   = prometheus.NewDesc("forestall_router_connections_total", "Connections that this router has opened to each endpoint, or requests with protocol http.", []string{"group", "resource"}, nil)
	failedDesc  = prometheus.NewDesc("forestall_router_failed_connections_total", "Failed connection attempts to each endpoint, and requests without a complete response.", []string{"group", "resource"}, nil)
	bytesDesc   = prometheus.NewDesc("forestall_router_bytes_total", "Bytes relayed to and from each endpoint.", []string{"group", "resource"}, nil)
	lostDesc    = prometheus.NewDesc("forestall_router_lost_weight_ratio", "Fraction of an endpoint's weight that adaptive load balancing has removed on this router.", []string{"group", "resource"}, nil)
	offersDesc  = prometheus.NewDesc("forestall_router_offers", "1 if this router serves the group's route, 0 if it cannot listen on the address.", []string{"group"}, nil)
	waitingDesc = prometheus.NewDesc("forestall_router_held_connections", "Client connections that are queued until an endpoint is available.", []string{"group"}, nil)
)

func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		openDesc, totalDesc, failedDesc, bytesDesc, lostDesc, waitingDesc, offersDesc, responsesDesc, latencyDesc,
		requestsDesc, durationDesc, stalledDesc, advancingDesc, droppedDesc,
	} {
		ch <- d
	}
}

func (c *collector) Collect(ch chan<- prometheus.Metric) {
	(*Proxy)(c).collectResponses(ch)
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
			if s.Asked > 0 {
				ch <- prometheus.MustNewConstMetric(stalledDesc, prometheus.GaugeValue, float64(e.Stalled), g, r)
				ch <- prometheus.MustNewConstMetric(advancingDesc, prometheus.GaugeValue, float64(e.Advancing), g, r)
			}
			ch <- prometheus.MustNewConstMetric(lostDesc, prometheus.GaugeValue, e.Lost/100, g, r)
		}
	}
}
