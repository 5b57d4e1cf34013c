package replica

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/provider"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/alerting"
	"github.com/forestall/forestall/server/internal/forecasts"
	"github.com/forestall/forestall/server/internal/power"
	"github.com/forestall/forestall/server/lease"
	"github.com/forestall/forestall/server/reconcile"
)

// Duties holds what differs between the leaders of the two logs. Only Cluster and CA are
// required.
type Duties struct {
	// Cluster and LeaseTTL initialize an empty log.
	Cluster      string
	LeaseTTL     time.Duration
	FenceDevices map[forestall.NodeID][]power.Device
	Receivers    []alerting.Receiver
	Client       *http.Client // for Receivers
	// Provider replaces the host providers of all environments.
	Provider provider.Func
	// CA returns the trust bundle for new hosts.
	CA             func() []byte
	StillDelegated func(fsm.Delegation) bool
	// Begin is called after the evidence has been reset, before agents can connect.
	Begin func()
	// Health adds to the view of the servers on which alerts are based.
	Health func(*alerting.ServerHealth)
	// Run does further work until the leadership ends. An error ends the leadership.
	Run func(ctx context.Context, term uint64) error
}

// errRecovered ends what a leader remembers: the state is an older one, and its agents
// are to say what they have.
var errRecovered = errors.New("the cluster state was restored")

// Lead is one leadership, from consensus.Node.Run: ctx ends when it does. It begins
// anew when an older state is taken up.
func (s *Replica) Lead(ctx context.Context, term uint64, d Duties) error {
	for {
		if err := s.leadOn(ctx, term, d); !errors.Is(err, errRecovered) || ctx.Err() != nil {
			return err
		}
	}
}

func (s *Replica) leadOn(ctx context.Context, term uint64, d Duties) error {
	s.Log.Info("became leader", "term", term)
	if s.Raft.State().ClusterID() == "" {
		init := fsm.InitCluster{ID: d.Cluster, LeaseTTL: d.LeaseTTL, Rules: fsm.Newest}
		if res, err := s.Raft.Propose(ctx, fsm.Request{ID: "init-cluster", Actor: "leader", Commands: []fsm.Command{init}}); errors.Join(err, res.Err) != nil {
			s.Log.Warn("cluster not initialised yet", "err", errors.Join(err, res.Err))
			return nil
		}
	}
	lift := s.Raft.State().Cluster().Lift // above it no term is given twice either
	ttl := s.Raft.State().Cluster().LeaseTTL
	since := time.Now()
	leases := lease.New(ttl, since)
	s.Owners.Reset(since)
	s.Leases.Lead(leases)
	s.Evidence.Reset()
	if d.Begin != nil {
		d.Begin()
	}
	s.Agents.Lead(term)
	defer func() {
		s.Agents.Lead(0)
		s.Evidence.Reset()
		s.Leases.Lead(nil)
		s.metrics.clear()
		s.AlertMetrics.Clear()
		s.Log.Info("no longer the leader", "term", term)
	}()
	power := s.newPowerController(d.FenceDevices)
	passes := reconcile.New(reconcile.Config{
		Term: lift + term, Since: since, Propose: s.Raft.Propose, ProposeAll: s.Raft.ProposeAll, State: s.Raft.State, Seen: s.Evidence, Leases: leases, Agents: s.Agents, Power: power, Listener: s.metrics, Log: s.Log,
		Lift: lift, StillDelegated: d.StillDelegated,
	})
	hosts := s.newCapacityController(d, passes.Commit)
	alerts := alerting.NewMonitor(alerting.Config{
		Cluster: d.Cluster, Since: since, State: s.Raft.State, Planner: passes, Evidence: s.Evidence,
		Forecasts: &forecasts.Monitor{Store: &s.Agents.Forecasts, Gauges: s.metrics.forecasts, Fleet: s.Fleet},
		Servers: func() alerting.ServerHealth {
			health := alerting.ServerHealth{
				Leader: s.ID, QuorumAtRisk: s.Quorum().AtRisk(),
				Alerts: slices.Concat(s.WriteAlerts(), s.Owners.Alerts(s.Raft.State().Node, time.Now())),
			}
			if d.Health != nil {
				d.Health(&health)
			}
			return health
		},
		Capacity: hosts.Alerts, Scanned: s.metrics.gauges, Receivers: d.Receivers, Client: d.Client, Metrics: s.AlertMetrics, Log: s.Log,
	})
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { hosts.Run(ctx); return nil })
	g.Go(func() error { s.Mover().Run(ctx); return nil })
	g.Go(func() error { return alerts.Run(ctx) })
	g.Go(func() error { return s.loop(ctx, passes, lift) })
	g.Go(func() error { power.Run(ctx); return nil })
	g.Go(func() error { s.recordHistory(ctx); return nil })
	g.Go(func() error { s.applyAlerts(ctx); return nil })
	g.Go(func() error { return s.observe(ctx) })
	g.Go(func() error { s.followResources(ctx); return nil })
	if d.Run != nil {
		g.Go(func() error { return d.Run(ctx, term) })
	}
	return g.Wait()
}

// loop runs reconcile passes. Hard faults and finished tasks wake it between ticks.
func (s *Replica) loop(ctx context.Context, passes *reconcile.Loop, lift uint64) error {
	tick := time.NewTicker(reconcile.TickEvery)
	defer tick.Stop()
	for ctx.Err() == nil {
		if s.Raft.State().Cluster().Lift != lift {
			return errRecovered
		}
		now := time.Now()
		more := passes.Pass(ctx, now)
		s.metrics.round.Observe(time.Since(now).Seconds())
		if more {
			continue
		}
		select {
		case <-ctx.Done():
		case <-tick.C:
			passes.Tick()
		case <-s.Raft.Woken():
		}
	}
	return nil
}

// applyAlerts keeps the evidence from received alerts current while this server leads.
func (s *Replica) applyAlerts(ctx context.Context) {
	defer s.Inbox.Clear()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-tick.C:
			for id, evidence := range s.Inbox.Evidence(s.Raft.State(), now) {
				s.Evidence.SetExternal(id, evidence)
			}
		}
	}
}
