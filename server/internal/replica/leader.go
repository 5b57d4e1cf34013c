package replica

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/provider"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/alerting"
	"github.com/forestall/forestall/server/internal/forecasts"
	"github.com/forestall/forestall/server/internal/migrate"
	"github.com/forestall/forestall/server/internal/power"
	"github.com/forestall/forestall/server/internal/scaling"
	"github.com/forestall/forestall/server/internal/takeover"
	"github.com/forestall/forestall/server/lease"
	"github.com/forestall/forestall/server/reconcile"
)

// Duties holds what differs between the leaders of the two logs. Only Cluster, CA and Versions
// are required.
type Duties struct {
	// Cluster and LeaseTTL initialize an empty log.
	Cluster  string
	LeaseTTL time.Duration
	// Versions is migrate.Leader.Versions.
	Versions     func(context.Context) map[forestall.ServerID]fsm.FeatureVersion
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

// errRestored restarts a leadership after a restore. The leader's in-memory state must be
// discarded, and the agents must report their inventories.
var errRestored = errors.New("the cluster state was restored")

// Lead runs one leadership, for consensus.Node.Run. ctx ends when the leadership does. Lead
// restarts its work when a snapshot is restored or the wall clock is stepped.
func (rep *Replica) Lead(ctx context.Context, term uint64, d Duties) error {
	var kept tenure
	for {
		err := rep.leadOnce(ctx, term, d, &kept)
		if stepped := errors.Is(err, errClockStepped); ctx.Err() != nil || !stepped && !errors.Is(err, errRestored) {
			return err
		}
	}
}

func (rep *Replica) leadOnce(ctx context.Context, term uint64, d Duties, kept *tenure) error {
	rep.Log.Info("became leader", "term", term)
	if rep.Raft.State().ClusterID() == "" {
		init := fsm.InitCluster{ID: d.Cluster, LeaseTTL: d.LeaseTTL, Rules: cmp.Or(rep.Newest, fsm.Newest)}
		if res, err := rep.Raft.Propose(ctx, fsm.Request{ID: "init-cluster", Actor: "leader", Commands: []fsm.Command{init}}); errors.Join(err, res.Err) != nil {
			rep.Log.Warn("cluster not initialised yet", "err", errors.Join(err, res.Err))
			return nil
		}
	}
	migration := migrate.Leader{Raft: rep.Raft, Versions: d.Versions, Log: rep.Log}
	if !migration.Prepare(ctx) {
		return nil
	}
	lift := rep.Raft.State().Cluster().Lift // also added to the term, so that no term is reused after a restore
	ttl := rep.Raft.State().Cluster().LeaseTTL
	since := time.Now()
	if kept.restarts++; kept.leases == nil || kept.lift != lift {
		*kept = tenure{lift: lift, leases: lease.New(ttl, since)}
	}
	leases := kept.leases
	rep.Owners.Reset(since)
	rep.Leases.Lead(leases)
	rep.Evidence.Reset()
	rep.Evidence.SetLeaderless(rep.Raft.Leaderless(), rep.Raft.State().Federation().Log)
	takeovers := takeover.NewMonitor(takeover.Config{State: rep.Raft.State, Evidence: rep.Evidence, Call: rep.Agents.Call, Voters: rep.voters})
	rep.Evidence.SetPrerequisites(takeovers)
	if d.Begin != nil {
		d.Begin()
	}
	started := rep.Agents.Delay()
	defer started()
	rep.Agents.Lead(term)
	defer func() {
		rep.Agents.Lead(0)
		rep.Evidence.Reset()
		rep.Leases.Lead(nil)
		rep.metrics.clear()
		rep.AlertMetrics.Clear()
		rep.Log.Info("no longer the leader", "term", term)
	}()
	power := rep.newPowerController(d.FenceDevices)
	watchdogs := rep.newWatchdogs()
	rep.Leases.Watchdogs.Store(watchdogs)
	defer rep.Leases.Watchdogs.Store(nil)
	passes := reconcile.New(reconcile.Config{
		Term: lift + term, Restarts: kept.restarts, Since: since, Propose: rep.Raft.Propose, ProposeAll: rep.Raft.ProposeAll, State: rep.Raft.State, Seen: rep.Evidence, Leases: leases, Agents: rep.Agents, Power: power, Listener: rep.metrics, Log: rep.Log,
		Lift: lift, StillDelegated: d.StillDelegated, SelfFenced: watchdogs.Reset, PoweredOff: power.SwitchedOff, Outdated: rep.Agents.Outdated,
	})
	hosts := rep.newCapacityController(d, passes.Commit)
	alerts := alerting.NewMonitor(alerting.Config{
		Cluster: d.Cluster, Since: since, State: rep.Raft.State, Planner: passes, Evidence: rep.Evidence, Status: &rep.Status, Kept: &rep.Agents.Kept,
		Forecasts: &forecasts.Monitor{Store: &rep.Agents.Forecasts, Gauges: rep.metrics.forecasts, Fleet: rep.Fleet},
		Servers: func() alerting.ServerHealth {
			health := alerting.ServerHealth{
				Leader: rep.ID, QuorumAtRisk: rep.Quorum().AtRisk(),
				Alerts: slices.Concat(rep.WriteAlerts(), rep.Owners.Alerts(rep.Raft.State().Node, time.Now())),
			}
			if d.Health != nil {
				d.Health(&health)
			}
			return health
		},
		Capacity: func() []forestall.Alert { return append(rep.Scaling.Alerts(time.Now()), hosts.Alerts()...) },
		Scanned:  rep.metrics.setGauges, Receivers: d.Receivers, Client: d.Client, Metrics: rep.AlertMetrics, Log: rep.Log,
	})
	current := &leadership{passes, alerts}
	rep.leadership.Store(current)
	defer rep.leadership.CompareAndSwap(current, nil)
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { migration.Follow(ctx); return nil })
	g.Go(func() error { hosts.Run(ctx); return nil })
	g.Go(func() error {
		rep.Scaling.Run(ctx, scaling.Config{State: rep.Raft.State, Meter: rep.Evidence, Decision: passes.Decision, Commit: rep.commitWithNotices, Log: rep.Log})
		return nil
	})
	g.Go(func() error { rep.Mover().Run(ctx); return nil })
	g.Go(func() error { return alerts.Run(ctx) })
	g.Go(func() error { return rep.reconcileLoop(ctx, passes, lift, started) })
	g.Go(func() error { power.Run(ctx); return nil })
	g.Go(func() error { watchdogs.Run(ctx); return nil })
	g.Go(func() error { takeovers.Run(ctx); return nil })
	g.Go(func() error { rep.recordHistory(ctx); return nil })
	g.Go(func() error { rep.countOutages(ctx); return nil })
	g.Go(func() error { rep.recordIncidents(ctx, passes.Commit); return nil })
	g.Go(func() error { rep.applyAlerts(ctx); return nil })
	g.Go(func() error { return rep.dialResources(ctx) })
	g.Go(func() error { rep.trackAddresses(ctx); return nil })
	if d.Run != nil {
		g.Go(func() error { return d.Run(ctx, term) })
	}
	return g.Wait()
}

// A pass that plans must list the nodes. In a cluster of more than batchAbove nodes, a sustained
// stream of changes is therefore batched. The passes that repair one fault fit in the burst.
const (
	batchAbove   = 100
	batchPerNode = 20 * time.Microsecond
	wakeBurst    = 32
)

// reconcileLoop runs reconcile passes. Hard faults and finished tasks wake it between ticks. It calls
// started after each pass.
func (rep *Replica) reconcileLoop(ctx context.Context, passes *reconcile.Loop, lift uint64, started func()) error {
	tick := time.NewTicker(reconcile.TickEvery)
	defer tick.Stop()
	wakes := rate.NewLimiter(1, wakeBurst)
	for began := time.Now(); ctx.Err() == nil; {
		if rep.Raft.State().Cluster().Lift != lift {
			return errRestored
		}
		now := time.Now()
		if step := clockStep(began, now); step.Abs() > toleratedStep {
			rep.Log.Warn("the wall clock was stepped; collecting the agents' reports again", "reason", step.Round(time.Millisecond).String())
			return errClockStepped
		}
		more := passes.Pass(ctx, now)
		rep.metrics.passDuration.Observe(time.Since(now).Seconds())
		if started(); more {
			select {
			case <-tick.C: // a stream of changes must not end the periodic work
				passes.Tick()
			default:
			}
			continue
		}
		select {
		case <-ctx.Done():
		case <-tick.C:
			passes.Tick()
		case <-rep.Raft.Woken():
			if nodes := rep.Raft.State().NodeCount(); nodes > batchAbove {
				wakes.SetLimit(rate.Every(time.Duration(nodes) * batchPerNode))
				backoff.Sleep(ctx, wakes.Reserve().Delay())
			}
		}
	}
	return nil
}

// applyAlerts keeps the evidence from received alerts current while this server leads.
func (rep *Replica) applyAlerts(ctx context.Context) {
	defer rep.Inbox.Clear()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-tick.C:
			for id, evidence := range rep.Inbox.Evidence(rep.Raft.State(), now) {
				rep.Evidence.SetExternal(id, evidence)
			}
		}
	}
}
