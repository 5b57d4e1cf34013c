// Package alerting derives alerts from the planner's inputs, commits them through Raft,
// and delivers them to webhooks and Alertmanager.
package alerting

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/diagnosis"
	"github.com/forestall/forestall/server/internal/forecasts"
	"github.com/forestall/forestall/server/internal/groupstatus"
	"github.com/forestall/forestall/server/internal/keptfiles"
	"github.com/forestall/forestall/server/reconcile"
	"github.com/forestall/forestall/server/scheduler"
)

// Planner is the reconcile loop of a leadership.
type Planner interface {
	Decision(forestall.GroupID) (forestall.Decision, bool)
	Unsteady() []forestall.GroupID
	Commit(context.Context, ...fsm.Command) error
}

// Config holds the inputs of a Monitor.
type Config struct {
	Cluster   string
	Since     time.Time // start of the leadership
	State     func() fsm.State
	Planner   Planner
	Evidence  *evidence.Store
	Status    *groupstatus.Cache
	Forecasts *forecasts.Monitor
	Kept      *keptfiles.Store
	Servers   func() ServerHealth
	// Capacity returns alerts that fire without a delay.
	Capacity func() []forestall.Alert
	// Scanned is called with the state and the nodes of each scan.
	Scanned   func(fsm.State, scheduler.View)
	Receivers []Receiver
	Client    *http.Client
	Metrics   *Metrics
	Log       *slog.Logger
}

// ServerHealth is the leader's view of the servers.
type ServerHealth struct {
	Leader       forestall.ServerID
	QuorumAtRisk bool
	Clocks       map[forestall.ServerID]time.Duration // certain offsets from the leader's clock
	Alerts       []forestall.Alert                    // about the federation, the servers' disks and duplicate agents
}

// Monitor raises and ends alerts during one leadership.
type Monitor struct {
	cfg          Config
	notifier     *notifier
	clear        clearGroups
	surveyed     surveyResult
	outages      outages
	pendingSince map[string]time.Time              // since when each alert's condition has held, by key
	results      chan scanResult                   // the latest result that has not been committed
	summaries    atomic.Pointer[map[string]string] // of the latest scan, by key; empty if the condition has ended
}

// CurrentSummary returns the summary that a has in the latest scan, or else its own. holds is false if its condition
// has ended, and it fires only to avoid flapping.
func (m *Monitor) CurrentSummary(a forestall.Alert) (summary string, holds bool) {
	known := false
	if all := m.summaries.Load(); all != nil {
		summary, known = (*all)[a.Key()]
	}
	return cmp.Or(summary, a.Summary), !known || summary != ""
}

// NewMonitor returns the monitor of a new leadership.
func NewMonitor(cfg Config) *Monitor {
	return &Monitor{
		cfg: cfg, outages: outages{}, results: make(chan scanResult, 1),
		notifier: newNotifier(cfg.Cluster, cfg.Receivers, cfg.Client, cfg.Metrics.alerts, cfg.Metrics.webhooks, cfg.Log),
	}
}

// Run evaluates, commits and delivers alerts until ctx ends.
func (m *Monitor) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return m.notifier.run(ctx) })
	g.Go(func() error { return m.commitAlerts(ctx) })
	g.Go(func() error { return m.survey(ctx) })
	g.Go(func() error { m.watchAlerts(ctx); return nil })
	return g.Wait()
}

// backgroundShare limits each periodic scan of the whole fleet to this fraction (1/n) of
// one core.
const backgroundShare = 50

// firstScanPerGroup leaves the first seconds of a large cluster's leader to the agents' reports.
const firstScanPerGroup = 2 * time.Millisecond

// watchAlerts updates alerts and gauges beside the reconcile loop, so that scanning the
// fleet never delays a failover.
func (m *Monitor) watchAlerts(ctx context.Context) {
	for pause := min(reconcile.TickEvery+time.Duration(m.cfg.State().GroupCount())*firstScanPerGroup, evidence.TTL); ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
		began := time.Now()
		m.scan(began.UTC())
		took := time.Since(began) // long only if thousands of groups have changed, and the leader is busy with them
		pause = min(max(reconcile.TickEvery, backgroundShare*took), max(3*time.Second, 10*took), 10*time.Second)
	}
}

// conditions returns the alerts whose conditions hold, and the input from which they follow.
func (m *Monitor) conditions(s fsm.State, servers ServerHealth, now time.Time) ([]forestall.Alert, ruleInput) {
	v := m.cfg.Evidence.ViewGroups(nil, now)
	if v.Nodes = m.cfg.Evidence.ViewNodes(now); v.Since.IsZero() { // the first pass has not run yet
		v.Since = m.cfg.Since
	}
	m.cfg.Scanned(s, v)
	groups := append(m.clear.due(s, m.cfg.Evidence, v.Since, now), m.cfg.Planner.Unsteady()...)
	slices.Sort(groups)
	groups = slices.Compact(groups)
	m.cfg.Evidence.Extend(v, groups, now)
	var decisions []forestall.Decision
	for g := range s.GroupsIn(groups) {
		if d, ok := m.cfg.Planner.Decision(g.Spec.ID); ok {
			decisions = append(decisions, d)
		}
	}
	in := ruleInput{
		state: s, groups: groups, view: v, decisions: decisions, routes: m.cfg.Evidence.RouteFaults(now), clocks: servers.Clocks, leader: servers.Leader,
		quorumAtRisk: servers.QuorumAtRisk, host: m.cfg.Evidence.Host, held: m.pendingSince, now: now,
		risk: func(r *forestall.Resource, p forestall.Policy) (problem.Problem, bool) {
			return diagnosis.Risk(m.cfg.Evidence, r, p, now)
		},
	}
	current := in.alerts()
	m.clear.note(current)
	return current, in
}

// scan evaluates the alert rules and updates the metrics. It passes the result to commitAlerts
// without waiting for the commit.
func (m *Monitor) scan(now time.Time) {
	s, servers := m.cfg.State(), m.cfg.Servers()
	current, in := m.conditions(s, servers, now)
	if time.Since(m.cfg.Since) < resolveDelay {
		m.pendingSince = continueFiring(m.pendingSince, s.Alerts())
	}
	wait := func(a forestall.Alert) time.Duration {
		if g, known := s.Group(a.Group); known && a.Name == GroupDown {
			return downDelay(g.Spec)
		}
		return m.cfg.Forecasts.Wait(a)
	}
	current, m.pendingSince = sustained(slices.Concat(current, servers.Alerts, m.cfg.Forecasts.Update(now)), m.pendingSince, now, wait)
	current = m.outages.extend(current, m.pendingSince, now)
	current = append(in.nodeLosses(current), current...)
	settled := time.Since(m.cfg.Since) >= resolveDelay
	current = append(current, m.surveyed.alerts(s)...)
	current = append(current, m.cfg.Capacity()...)
	summaries := make(map[string]string, len(current))
	for i := range current {
		current[i].Summary = forestall.HideOutput(current[i].Summary) // viewers and receivers get alerts
		key := current[i].Key()
		last, isOutage := m.outages[key]
		if summaries[key] = current[i].Summary; isOutage && !last.heldAt.Equal(now) || m.cfg.Forecasts.Prolongs(key) {
			summaries[key] = ""
		}
	}
	m.summaries.Store(&summaries)
	select {
	case <-m.results: // discard an older result that was not consumed
	default:
	}
	m.results <- scanResult{current, settled, now} // never blocks, because this is the only sender
}
