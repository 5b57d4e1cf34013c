// Package watch monitors the resources that run on a node, through their drivers. It checks
// their status, reports their exit, collects driver telemetry, applies spec changes and
// rotates logs. It never starts or stops a resource.
package watch

import (
	"context"
	"log/slog"
	"time"

	"github.com/forestall/forestall/agent/act"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/internal/datadir"
	"github.com/forestall/forestall/agent/internal/epochs"
	"github.com/forestall/forestall/agent/internal/workers"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
)

// Runner is the part of act.Runner that watchers use.
type Runner interface {
	Effect(forestall.ResourceID) act.TaskEffect
	Reload(ctx context.Context, d drivers.Driver, ref drivers.Ref, ready bool) *forestall.ConfigState
}

// Outbox receives observations for the leader.
type Outbox interface {
	AddObserved(forestall.Observed)
	Wake()
}

// Config configures a Set.
type Config struct {
	Node    forestall.NodeID
	Address string // the node's host name or IP address
	Dir     datadir.Dir
	Drivers map[string]drivers.Driver
	Runner  Runner
	Epochs  *epochs.Cache
	Outbox  Outbox
	Dial    conns.Dialer
	Log     *slog.Logger
	Origin  time.Time // of the periodic checks; see package pace

	// Layout returns the data directory and log file of a resource. If it is nil, neither is
	// monitored.
	Layout func(dir string, spec forestall.GroupSpec) (data, log string)
	// Usable applies the node's allow lists to a resource's spec.
	Usable func(assignment.Assigned) assignment.Assigned
	// Watchable returns path, or "" if the node's allow lists forbid reading it.
	Watchable func(dir, path string) string
	// CPUs returns the values for an observation's CPU and CPUs fields.
	CPUs func(forestall.ResourceID) (used, total float64)
	// Granted returns an observation's Granted and GrantsKnownFor fields, given the group's highest epoch.
	Granted func(forestall.GroupID, uint64) (forestall.StandbyPositions, forestall.Duration)
	// EvidenceTTL returns how long new evidence is valid.
	EvidenceTTL func() time.Duration
	// ReportFact receives evidence that a resource has exited or is running again.
	ReportFact func(forestall.Evidence)
	// ResetDetectors is called when a resource has started, restarted or stopped.
	ResetDetectors func(forestall.ResourceID)
	// OnRunning is called after each check that finds a resource running.
	OnRunning func(forestall.ResourceID)
}

// Set runs a Watcher for each local resource.
type Set struct {
	cfg     Config
	running workers.Set[*Watcher]
}

// NewSet returns a Set that watches nothing yet.
func NewSet(cfg Config) *Set { return &Set{cfg: cfg} }

// Apply starts, updates and stops watchers to match an assignment. They run until ctx ends. It
// returns the resources that are no longer watched, after their watchers have exited.
func (s *Set) Apply(ctx context.Context, next *assignment.Assignment) (removed []forestall.ResourceID) {
	own, failingOver := map[string]*Watcher{}, map[forestall.GroupID]bool{}
	for i := range next.Resources {
		if r := &next.Resources[i].Resource; r.Claim != "" && r.Health == forestall.HealthFailed && r.Phase == forestall.Quarantine {
			failingOver[r.Group] = true
		}
	}
	for _, as := range next.Resources {
		if !as.Own {
			continue
		}
		id := string(as.Resource.ID)
		w := s.running.Get(id)
		if w == nil || w.assigned().Spec.Driver != as.Spec.Driver {
			driver := s.cfg.Drivers[as.Spec.Driver]
			if driver == nil {
				s.cfg.Log.Error("driver not supported by this agent; the resource is not monitored", "group", as.Resource.Group, "resource", id, "reason", as.Spec.Driver)
				continue
			}
			w = newWatcher(&s.cfg, as.Resource.ID, driver)
		}
		w.assign(s.cfg.Usable(as))
		w.failingOver.Store(failingOver[as.Resource.Group])
		own[id] = w
	}
	watched := s.running.All()
	s.running.Reconcile(ctx, own, func(x, y *Watcher) bool { return x == y }, func(ctx context.Context, w *Watcher) { w.run(ctx) })
	for id := range watched {
		if own[id] == nil {
			removed = append(removed, forestall.ResourceID(id))
		}
	}
	return removed
}

// Stop stops all watchers and waits for them.
func (s *Set) Stop() { s.running.Stop() }

// All returns the running watchers, by resource ID.
func (s *Set) All() map[string]*Watcher { return s.running.All() }

// CheckNow has the matching resources checked and reported immediately.
func (s *Set) CheckNow(matches func(forestall.Resource) bool) {
	for _, w := range s.running.All() {
		if !matches(w.assigned().Resource) {
			continue
		}
		select {
		case w.checkNow <- struct{}{}:
		default:
		}
	}
}

// ReloadNow has the resources of a group apply a changed file without waiting for the next periodic reload.
func (s *Set) ReloadNow(group forestall.GroupID) {
	for _, w := range s.running.All() {
		if w.assigned().Resource.Group == group {
			w.reloader.files.Add(1)
		}
	}
	s.CheckNow(func(r forestall.Resource) bool { return r.Group == group })
}

// AddressOf corrects the address that a driver has reported for a running resource; see staysAtOldAddress.
func (s *Set) AddressOf(ctx context.Context, id forestall.ResourceID, reported string) string {
	if w := s.running.Get(string(id)); w != nil {
		if r := w.assigned().Resource; w.staysAtOldAddress(ctx, r, reported) {
			return r.Address
		}
	}
	return reported
}

// DataDir returns the data directory that a resource's driver reports, or "".
func (s *Set) DataDir(id forestall.ResourceID) string {
	w := s.running.Get(string(id))
	if w == nil {
		return ""
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.report.Dir
}
