// Package reads serves the read-only addresses of databases (docs/adr/0317).
//
// The leader only lists a group's copies. Each node polls their agents for replication
// positions, selects the standbys that are current enough, and gives the resulting route to a
// router of its own. None of this needs a server.
package reads

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/workers"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
)

const (
	pollEvery   = 500 * time.Millisecond
	pollTimeout = 2 * time.Second
	// warmUp is the time needed to measure the first lag. Readers are queued meanwhile, so that a
	// restart of the agent does not send them all to the primary.
	warmUp = 1500 * time.Millisecond
)

// Config configures a Service.
type Config struct {
	Router routing.Sink // nil if the node routes nothing
	// Ask returns the latest status check of a resource on a member's node, and its age.
	Ask func(ctx context.Context, m lease.Member, id forestall.ResourceID) (forestall.Observed, time.Duration, error)
	Log *slog.Logger
}

// Service tracks the groups that have a read-only address or role checks on this node. It is
// safe for concurrent use.
type Service struct {
	cfg      Config
	assigned atomic.Pointer[assignment.Assignment]
	leaderAt atomic.Pointer[time.Time]
	wake     chan struct{} // capacity 1

	mu     sync.Mutex // guards groups and their content; never held across I/O
	groups map[forestall.GroupID]*group
}

type group struct {
	selection

	since    time.Time       // when this node began to track the group
	write    forestall.Route // zero unless this node serves the group's read-only address
	read     forestall.Route
	verdicts []verdict
}

// target is a copy to poll.
type target struct {
	group    forestall.GroupID
	resource forestall.ResourceID
	member   lease.Member
}

// New returns a Service that tracks no groups yet.
func New(cfg Config) *Service { return &Service{cfg: cfg, wake: make(chan struct{}, 1)} }

// Apply passes a new assignment to Run. It does not block.
func (s *Service) Apply(next *assignment.Assignment) {
	s.assigned.Store(next)
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// NoteLeaderContact records that the assignment is up to date.
func (s *Service) NoteLeaderContact() { s.leaderAt.Store(new(time.Now())) }

// UsesPrimary reports whether the readers of a group are falling back to its primary.
func (s *Service) UsesPrimary(id forestall.GroupID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.groups[id]
	return g != nil && PrimaryEpoch(g.read.Epoch) != 0
}

// Router returns the router of the read-only addresses, or nil.
func (s *Service) Router() routing.Sink { return s.cfg.Router }

// Run polls the copies and updates the router until ctx ends.
func (s *Service) Run(ctx context.Context) {
	var pollers workers.Set[target]
	defer pollers.Stop()
	var tick <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick:
		case <-s.wake:
			targets, unrouted := s.assign(s.assigned.Load())
			pollers.Reconcile(ctx, targets, func(a, b target) bool { return a == b }, s.poll)
			for _, id := range unrouted {
				if err := s.cfg.Router.Remove(ctx, id); err != nil {
					s.cfg.Log.Warn("read-only address not removed", "group", id, "err", err)
				}
			}
		}
		if tick = nil; len(s.groups) > 0 { // only this goroutine replaces the map
			s.updateRouter(ctx)
			tick = time.After(pollEvery / 2)
		}
	}
}

// assign returns the copies to poll, and the groups that no longer have a read-only address.
func (s *Service) assign(a *assignment.Assignment) (targets map[string]target, unrouted []forestall.GroupID) {
	wanted := map[forestall.GroupID]forestall.Route{}
	for i := range a.Resources {
		if as := &a.Resources[i]; as.Own && as.Spec.RoleChecks != nil {
			wanted[as.Resource.Group] = forestall.Route{}
		}
	}
	for _, r := range a.Routes {
		if r.Listen.ReadOnly != nil && s.cfg.Router != nil {
			wanted[r.Group] = r
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, g := range s.groups {
		if g.read.Group != "" && wanted[id].Group == "" {
			g.read, unrouted = forestall.Route{}, append(unrouted, id)
		}
	}
	groups, targets := map[forestall.GroupID]*group{}, map[string]target{}
	for id, write := range wanted {
		g := cmp.Or(s.groups[id], &group{since: time.Now()})
		groups[id], g.write = g, write
		g.assign(a.Copies[id], cmp.Or(write.Listen.ReadOnly, &forestall.ReadOnlySpec{}).LagLimit())
		for _, c := range g.copies {
			if i := slices.IndexFunc(a.Members[id], func(m lease.Member) bool { return m.Node == c.Node }); i >= 0 {
				targets[string(c.Resource)] = target{id, c.Resource, a.Members[id][i]}
			}
		}
	}
	s.groups = groups
	return targets, unrouted
}

func (s *Service) poll(ctx context.Context, t target) {
	ticks := time.NewTicker(pollEvery)
	defer ticks.Stop()
	for {
		call, cancel := context.WithTimeout(ctx, pollTimeout)
		seen, age, err := s.cfg.Ask(call, t.member, t.resource)
		cancel()
		s.record(t, seen, time.Now().Add(-age), err)
		select {
		case <-ctx.Done():
			return
		case <-ticks.C:
		}
	}
}

func (s *Service) record(t target, seen forestall.Observed, at time.Time, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch g := s.groups[t.group]; {
	case g == nil || g.states[t.resource] == nil:
	case err != nil:
		g.states[t.resource].problem = err.Error()
	default:
		g.observe(t.resource, seen, at)
	}
}

func (s *Service) updateRouter(ctx context.Context) {
	changed, closing := s.decide(time.Now())
	for _, r := range changed {
		if err := s.cfg.Router.Apply(ctx, r); err != nil && ctx.Err() == nil {
			s.cfg.Log.Warn("read-only address not served", "group", r.Group, "err", err)
		}
	}
	if s.cfg.Router != nil {
		s.cfg.Router.SetFailed(closing)
	}
}

// decide returns the read routes that have changed, and the endpoints that must have no connections.
func (s *Service) decide(now time.Time) (changed []forestall.Route, closing []forestall.ResourceID) {
	leaderAt := s.leaderAt.Load()
	leaderCurrent := leaderAt != nil && now.Sub(*leaderAt) < freshFor
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, g := range s.groups {
		write := g.write
		if now.Sub(g.since) < warmUp {
			write.Endpoints = nil
		}
		_, fallsBack := fallback(write)
		before := g.verdicts
		if g.verdicts = g.decide(now, leaderCurrent, fallsBack); g.write.Group == "" {
			continue
		}
		s.logChanges(id, before, g.verdicts)
		next, closed := nextRoute(g.read, write, g.verdicts, now)
		if closing = append(closing, closed...); next.Version != g.read.Version {
			g.read, changed = next, append(changed, next)
		}
	}
	return changed, closing
}

func (s *Service) logChanges(id forestall.GroupID, before, after []verdict) {
	for _, v := range after {
		served := slices.ContainsFunc(before, func(b verdict) bool { return b.Resource == v.Resource && b.reason == "" })
		if served && v.reason != "" {
			s.cfg.Log.Info("standby removed from the read-only address", "group", id, "resource", v.Resource, "reason", v.reason)
		} else if !served && v.reason == "" {
			s.cfg.Log.Info("standby added to the read-only address", "group", id, "resource", v.Resource)
		}
	}
}
