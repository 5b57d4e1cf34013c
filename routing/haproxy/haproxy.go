// Package haproxy applies routes to HAProxy through its runtime API. It changes only
// the configured server slots and verifies each write. External changes are reported
// or reverted.
//
// HAProxy provides no fencing. It does not check epochs or pause sessions between
// transactions, and after a reload the old process keeps its sessions.
package haproxy

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/routing/follow"
)

// Backend maps a group to an HAProxy backend.
type Backend struct {
	Group   forestall.GroupID
	Backend string
	// Slots is the name prefix of the managed servers. Each name ends in a number.
	Slots string
	// Reassert reverts external changes. Otherwise they are reported and kept until the
	// route changes or HAProxy restarts.
	Reassert bool
}

func (b Backend) String() string { return "HAProxy backend " + b.Backend }

// Config contains the parameters for [New].
type Config struct {
	Socket   string // HAProxy's stats socket, of level admin
	Backends []Backend
	// Last are the routes known before a restart: older ones are refused.
	Last    []forestall.Route
	Log     *slog.Logger
	Metrics prometheus.Registerer // optional
	// Dial replaces the socket, in tests.
	Dial func(ctx context.Context) (net.Conn, error)
}

// backend is one that follows a route. Its zero value, but for the first two, knows
// nothing of what it was.
type backend struct {
	Backend
	*api
	memory
}

// api is what all backends of one HAProxy share.
type api struct {
	dial    func(ctx context.Context) (net.Conn, error)
	log     *slog.Logger
	written *prometheus.CounterVec
}

// memory is what was in force last, by HAProxy's process.
type memory struct {
	want    []target
	process string
	given   map[string]tenant // by slot
}

// tenant is the endpoint that a slot was given to, and what the slot had counted
// until then.
type tenant struct {
	resource forestall.ResourceID
	before   counts
}

// New returns a sink that applies routes to HAProxy.
func New(cfg Config) *follow.Sink {
	places := map[forestall.GroupID]follow.Place{}
	for _, b := range backends(cfg) {
		places[b.Group] = b
	}
	return follow.New(follow.Config{Places: places, Last: cfg.Last, ExcludeFailed: true, Log: cfg.Log})
}

func backends(cfg Config) (all []*backend) {
	h := &api{
		dial: cfg.Dial, log: cfg.Log,
		written: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "forestall_haproxy_writes_total",
			Help: "Number of HAProxy backend updates, by group and reason: route (new route), restart (HAProxy restarted) or drift (external change).",
		}, []string{"group", "reason"}),
	}
	if h.dial == nil {
		var d net.Dialer
		h.dial = func(ctx context.Context) (net.Conn, error) { return d.DialContext(ctx, "unix", cfg.Socket) }
	}
	if cfg.Metrics != nil {
		cfg.Metrics.MustRegister(h.written)
	}
	for _, b := range cfg.Backends {
		all = append(all, &backend{Backend: b, api: h})
	}
	return all
}

// Forget leaves the backend unchanged, so that a released group keeps serving.
func (b *backend) Forget(context.Context) error {
	b.memory = memory{}
	return nil
}

// Fit updates the backend to match r. It reverts external changes only if Reassert is
// set.
func (b *backend) Fit(ctx context.Context, r forestall.Route) ([]forestall.EndpointStatus, error) {
	want, err := targets(ctx, r)
	if err != nil {
		return nil, err
	}
	seen, err := b.look(ctx, b.Backend)
	if err != nil {
		return nil, err
	}
	placed, err := place(seen.slots, want)
	if err != nil {
		return nil, err
	}
	lines, differences := orders(b.Backend.Backend, seen.slots, placed)
	if len(lines) > 0 {
		reason := "drift"
		switch {
		case !slices.Equal(want, b.want):
			reason = "route"
		case seen.process != b.process:
			reason = "restart"
		case !b.Reassert:
			return b.count(r, seen, placed), fmt.Errorf("changed externally and not reverted (on_drift: report): %s", strings.Join(differences, "; "))
		}
		if seen, err = b.write(ctx, lines, placed); err != nil {
			return nil, err
		}
		b.written.WithLabelValues(string(b.Group), reason).Inc()
		b.log.Info("HAProxy backend updated", "group", b.Group, "reason", reason+": "+strings.Join(differences, "; "))
	}
	ends := b.count(r, seen, placed)
	b.want, b.process = want, seen.process
	return ends, nil
}

// write sends the orders and looks whether they took effect.
func (b *backend) write(ctx context.Context, lines []string, placed map[string]target) (sight, error) {
	var answers strings.Builder
	for _, line := range lines {
		answer, err := b.ask(ctx, line)
		if err != nil {
			return sight{}, err
		}
		answers.WriteString(answer)
	}
	seen, err := b.look(ctx, b.Backend)
	if err != nil {
		return sight{}, err
	}
	if _, still := orders(b.Backend.Backend, seen.slots, placed); len(still) > 0 {
		return sight{}, fmt.Errorf("the update had no effect: %s; %s", strings.Join(still, "; "), said(answers.String()))
	}
	return seen, nil
}

// count notes the connections of each endpoint since it has its slot. What a
// PostgreSQL session does cannot be seen here: none counts as open, since a move
// that waited for them to come to rest would wait in vain.
func (b *backend) count(r forestall.Route, seen sight, placed map[string]target) (ends []forestall.EndpointStatus) {
	given := map[string]tenant{}
	for _, slot := range seen.slots {
		t, ok := placed[slot.name]
		if !ok {
			continue
		}
		now, was := seen.counts[slot.name], b.given[slot.name]
		if was.resource != t.resource || seen.process != b.process || now.bytes < was.before.bytes { // the last: a person cleared them
			was = tenant{t.resource, now}
		}
		given[slot.name] = was
		e := forestall.EndpointStatus{
			Resource: t.resource, Open: now.open,
			Total: now.total - was.before.total, Failed: now.failed - was.before.failed, Bytes: now.bytes - was.before.bytes,
		}
		if r.Listen.Protocol == forestall.ProtocolPostgres {
			e.Open = 0
		}
		ends = append(ends, e)
	}
	b.given = given
	return ends
}

// targets is r in HAProxy's words, which knows no names of hosts.
func targets(ctx context.Context, r forestall.Route) (out []target, err error) {
	for _, e := range r.Endpoints {
		t := target{resource: e.Resource, state: ready, weight: e.Weight}
		if e.Draining || e.Weight == 0 {
			t.state, t.weight = drain, 0
		}
		if t.address, err = follow.Resolve(ctx, e.Address); err != nil {
			return nil, fmt.Errorf("address of %s: %w", e.Resource, err)
		}
		// An error would leave the previous route in effect. The built-in router reports it.
		if netallow.CheckResolved(ctx, e.Address, t.address.String()) == nil {
			out = append(out, t)
		}
	}
	return out, nil
}
