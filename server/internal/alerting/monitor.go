// Package alerting derives alerts from the planner's inputs, commits them through Raft,
// and delivers them to webhooks and Alertmanager.
package alerting

import (
	"context"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/forecasts"
	"github.com/forestall/forestall/server/reconcile"
	"github.com/forestall/forestall/server/scheduler"
)

// Planner is the reconcile loop of a leadership.
type Planner interface {
	Decision(forestall.GroupID) (forestall.Decision, bool)
	Commit(context.Context, ...fsm.Command) error
}

// Config holds the inputs of a Monitor.
type Config struct {
	Cluster   string
	Since     time.Time // start of the leadership
	State     func() fsm.State
	Planner   Planner
	Evidence  *evidence.Store
	Forecasts *forecasts.Monitor
	Servers   func() ServerHealth
	// Capacity returns alerts that fire without a delay.
	Capacity func() []forestall.Alert
	// Scanned is called with the input of each scan.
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
	cfg      Config
	notify   *notifier
	surveyed surveyResult
	alerting map[string]time.Time // since when each alert's condition has held, by key
	alerts   chan bulletin        // the latest result that has not been committed
}

// NewMonitor returns the monitor of a new leadership.
func NewMonitor(cfg Config) *Monitor {
	return &Monitor{
		cfg: cfg, alerts: make(chan bulletin, 1),
		notify: newNotifier(cfg.Cluster, cfg.Receivers, cfg.Client, cfg.Metrics.alerts, cfg.Metrics.webhooks, cfg.Log),
	}
}

// Run evaluates, commits and delivers alerts until ctx ends.
func (l *Monitor) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return l.notify.run(ctx) })
	g.Go(func() error { return l.agree(ctx) })
	g.Go(func() error { return l.survey(ctx) })
	g.Go(func() error { l.watchAlerts(ctx); return nil })
	return g.Wait()
}

// backgroundShare limits each periodic scan of the whole fleet to this fraction (1/n) of
// one core.
const backgroundShare = 50

// watchAlerts updates alerts and gauges beside the reconcile loop, so that scanning the
// fleet never delays a failover.
func (l *Monitor) watchAlerts(ctx context.Context) {
	for pause := reconcile.TickEvery; ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
		began := time.Now()
		l.tell(began.UTC())
		pause = min(max(reconcile.TickEvery, backgroundShare*time.Since(began)), 3*time.Second)
	}
}

// tell keeps metrics current, and hands what a human should know to whoever
// agrees on it with the others: planning does not wait for that.
func (l *Monitor) tell(now time.Time) {
	s := l.cfg.State()
	v := l.cfg.Evidence.View(s, now)
	if v.Since.IsZero() { // the first pass has not run yet
		v.Since = l.cfg.Since
	}
	l.cfg.Scanned(s, v)
	var decisions []forestall.Decision
	for g := range s.Groups() {
		if d, ok := l.cfg.Planner.Decision(g.Spec.ID); ok {
			decisions = append(decisions, d)
		}
	}
	servers := l.cfg.Servers()
	current := picture{
		state: s, view: v, decisions: decisions, routes: l.cfg.Evidence.RouteFaults(now), clocks: servers.Clocks, leader: servers.Leader,
		quorumAtRisk: servers.QuorumAtRisk, host: l.cfg.Evidence.Host, flush: l.cfg.Evidence.Flush, now: now,
	}.alerts()
	if time.Since(l.cfg.Since) < settle {
		l.alerting = continueFiring(l.alerting, s.Alerts())
	}
	current, l.alerting = lasting(slices.Concat(current, servers.Alerts, l.cfg.Forecasts.Update(now)), l.alerting, now, l.cfg.Forecasts.Wait)
	current = append(current, l.surveyed.alerts()...)
	current = append(current, l.cfg.Capacity()...)
	select {
	case <-l.alerts: // an older picture that nobody has looked at is of no use
	default:
	}
	l.alerts <- bulletin{current, time.Since(l.cfg.Since) >= settle, now} // never waits: only we send
}
