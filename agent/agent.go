// Package agent implements the daemon that runs on each node. It collects metrics,
// probes local and remote resources, runs the leader's tasks through drivers, routes
// client traffic and reports to the leader.
//
// While the servers are unreachable, the agent keeps working from its last assignment.
// It never decides to move a resource. Call [Run] with a [Config] and the concrete
// drivers and probes in [Parts].
package agent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net"
	"os"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/act"
	"github.com/forestall/forestall/agent/collect"
	"github.com/forestall/forestall/agent/evidence"
	"github.com/forestall/forestall/agent/guardian"
	"github.com/forestall/forestall/agent/internal/advice"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/internal/datadir"
	"github.com/forestall/forestall/agent/internal/duplicate"
	"github.com/forestall/forestall/agent/internal/epochs"
	"github.com/forestall/forestall/agent/internal/handover"
	"github.com/forestall/forestall/agent/internal/identity"
	"github.com/forestall/forestall/agent/internal/monitoring"
	"github.com/forestall/forestall/agent/internal/outbox"
	"github.com/forestall/forestall/agent/internal/peers"
	"github.com/forestall/forestall/agent/internal/prober"
	"github.com/forestall/forestall/agent/internal/sampler"
	"github.com/forestall/forestall/agent/internal/shutdown"
	"github.com/forestall/forestall/agent/internal/uplink"
	"github.com/forestall/forestall/agent/internal/watch"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/series/recording"
	"github.com/forestall/forestall/internal/version"
	"github.com/forestall/forestall/probes"
	"github.com/forestall/forestall/routing"
)

// Router is a routing.Sink with a background loop.
type Router interface {
	routing.Sink
	Run(ctx context.Context) error
}

// remover is a router that can forget a group's route: one whose group was
// removed, and may come back with versions that begin anew.
type remover interface {
	Remove(ctx context.Context, group forestall.GroupID) error
}

// Guardian stores epochs and enforces leases. Package agent/guardian implements it in
// a separate process.
type Guardian interface {
	act.Admitter
	lease.Guardian
	Epochs(ctx context.Context) (map[forestall.GroupID]uint64, error)
	Break(ctx context.Context, group forestall.GroupID, b forestall.BreakGlassPromotion) error
	Glass(ctx context.Context) (map[forestall.GroupID]forestall.BreakGlassPromotion, error)
	Promise(ctx context.Context, group forestall.GroupID, epoch uint64, ttl time.Duration, round uint64) error
	Acquit(ctx context.Context, group forestall.GroupID, round uint64) error
}

// Parts holds the implementations that the agent uses, such as drivers and probes.
type Parts struct {
	Drivers map[string]drivers.Driver
	Probes  map[string]probes.Probe
	Ask     act.Ask
	// Router creates the node's router, which persists its routes in file. stands reports
	// whether a group's epoch is still valid. advise returns load-balancing hints for a
	// route.
	Router func(file string, stands func(forestall.GroupID, uint64) bool, advise func(forestall.Route) routing.Advice) (Router, error)
	// Guardian returns the guardian whose state is in dir, and a function that keeps it
	// running.
	Guardian func(dir string) (Guardian, func(ctx context.Context) error, error)
	// LeaseHolder is the command line of a process that calls TakeOverLeases. The
	// agent starts it when it is stopped while it holds a lease. If it is empty,
	// renewals end with the agent.
	LeaseHolder []string
	// Remedy, if set, replaces the execution of remedy commands. It returns their output.
	Remedy func(ctx context.Context, args []string) (string, error)
	// Layout returns the data directory and log file of a resource. If it is nil, neither
	// is monitored.
	Layout  func(dir string, spec forestall.GroupSpec) (data, log string)
	Log     *slog.Logger
	Level   *slog.LevelVar // updated on reload; nil means a fixed level
	Metrics *prometheus.Registry
	// Reload delivers reloaded configurations. Only the log level and metrics address take
	// effect without a restart.
	Reload <-chan Config
	// Shutdowns, if set, passes shutdown requests to handle, one at a time, until ctx ends.
	Shutdowns func(ctx context.Context, handle func(Shutdown) error) error
	// Dial and Listen replace TCP in tests. Gossip and Collect let tests adjust those
	// components' configurations.
	Dial    func(ctx context.Context, address string) (net.Conn, error)
	Listen  func(address string) (net.Listener, error)
	Clock   func() guardian.Clock // nil means the host's clocks
	Gossip  func(*gossip.Config)
	Collect func(*collect.Config)
	// ReportEvery lets tests slow down sampling and periodic reports. 0 means every second.
	ReportEvery time.Duration
}

// Agent is the state of a running agent. It is created by Run.
type Agent struct {
	cfg      Config
	parts    Parts
	log      *slog.Logger
	home     datadir.Dir
	node     identity.Node
	keeper   *tlsx.Keeper
	gossip   *gossip.Gossip // nil: none
	router   Router         // nil: none
	runner   *act.Runner
	standing *lease.ValidEpochs
	evidence *evidence.Pipeline
	recorder *recording.Directory
	outbox   *outbox.Outbox
	collect  *collect.Collector
	sampler  *sampler.Sampler
	prober   *prober.Prober
	saidOpen atomic.Int64 // sessions at work, as the leader was told last
	peerAt   string       // where other agents ask this one; empty: they cannot

	monitoring *monitoring.Sources

	assignments *assignment.Store
	advice      *advice.Cache
	watchers    *watch.Set
	epochs      *epochs.Cache
	guardian    Guardian
	keys        *identity.Keys
	gossiped    uplink.GossipedServers
	shutdown    *shutdown.State
}

// Run runs the agent until ctx is cancelled or it fails, and waits for all of its
// goroutines. It returns nil after a cancellation.
func Run(ctx context.Context, cfg Config, parts Parts) error {
	if err := cfg.Check(); err != nil {
		return err
	}
	log, flush := guardian.NonBlocking(parts.Log) // lease renewals and fences log too
	defer flush()
	parts.Log = log
	debug.SetGCPercent(cfg.GCPercent)
	debug.SetMemoryLimit(int64(cfg.MemoryLimit))
	a, err := newAgent(ctx, cfg, parts)
	if err != nil {
		return err
	}
	copies := duplicate.Detector{Dir: a.home, Node: a.node, Address: cfg.Address, Servers: a.servers, Dial: a.dial, Log: a.log}
	if err = copies.WaitWhileCopy(ctx); err == nil {
		err = a.run(netallow.With(ctx, cfg.Addresses()))
	}
	if errors.Is(err, duplicate.ErrDetected) {
		err = copies.Mark()
	}
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		err = nil
	}
	return errors.Join(err, a.home.Close())
}

func newAgent(ctx context.Context, cfg Config, parts Parts) (_ *Agent, err error) {
	a := &Agent{cfg: cfg, parts: parts, log: parts.Log}
	if a.home, err = datadir.Open(cfg.DataDir); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, a.home.Close())
		}
	}()
	if a.node, a.keeper, err = identity.Establish(ctx, a.home, cfg.identity(parts.Dial, a.log)); err != nil {
		return nil, err
	}
	if a.assignments, err = assignment.Open(a.home); err != nil {
		a.log.Warn("the last assignment is unreadable; waiting for the next", "err", err)
		err = nil
	}
	a.shutdown = shutdown.Load(a.home, a.log)
	a.advice = advice.NewCache(a.assignments.Current)
	a.outbox = outbox.New(parts.Metrics)
	ec := evidence.Config{Node: cfg.Node, TTL: a.assignments.Current().TTL()}
	a.evidence = evidence.New(ec)
	a.recorder = recording.NewDirectory(a.home.Path("recordings"), cfg.Node, cfg.Record.D())
	a.prober = a.newProber()
	cc := collect.Config{Dir: cfg.DataDir, Address: cfg.Address, RTT: a.rtt, Logger: a.log, Metrics: parts.Metrics}
	if parts.Collect != nil {
		parts.Collect(&cc)
	}
	a.collect = collect.New(cc)
	a.monitoring = newMonitoring(cfg)
	a.sampler = a.newSampler(evidence.NewUnusual(ec), cc.Sys)
	return a, nil
}

func (a *Agent) run(ctx context.Context) error {
	defer a.collect.Close()
	defer a.monitoring.Close()
	guard, keep, err := a.parts.Guardian(a.home.Path("guardian"))
	if err != nil {
		return err
	}
	a.guardian, a.epochs = guard, epochs.NewCache(guard)
	servers := uplink.NewServers(a.servers, a.dial)
	defer servers.Close()
	renews := a.newLeaseClient(servers)
	others := peers.NewClient(a.peerConfig())
	defer others.Close()
	leases := lease.New(guard, renews.Renew, others, a.log, a.parts.Metrics)
	if a.runner, err = act.New(act.Config{
		Node: a.cfg.Node, Host: a.cfg.Address, Drivers: a.parts.Drivers, Guardian: a.epochs, Leases: leases, Dir: a.home.Root(),
		Dirs: a.home.Resource, Progress: a.told, Ask: a.parts.Ask, Restrict: a.cfg.allowPolicy().Restrict, Log: a.log, Metrics: a.parts.Metrics,
		Remedy: a.runRemedy, DataDir: func(id forestall.ResourceID) string { return a.watchers.DataDir(id) }, // the watchers need the runner
	}); err != nil {
		return err
	}
	a.watchers = a.newWatchers()
	clock := a.parts.Clock
	if clock == nil {
		clock = guardian.Now
	}
	a.standing = lease.NewValidEpochs(renews.AskOne, others.CheckEpoch, clock, a.log)
	a.standing.Set(a.assignments.Current().LeasedEpochs())
	if a.parts.Router != nil {
		if a.router, err = a.parts.Router(a.home.Path("routes.json"), a.standing.Valid, a.advice.For); err != nil {
			return err
		}
	}
	if a.gossip, err = a.openGossip(); err != nil {
		return err
	}
	a.keys = a.newKeys()
	sender := handover.Sender{Config: a.handoverConfig(guard), Command: a.parts.LeaseHolder, AgentConfig: a.cfg}
	stopRenewing := sender.RenewLeases(ctx, leases)
	defer stopRenewing()
	healthServer := a.newHealthServer()
	group, ctx := errgroup.WithContext(ctx)
	if l, at := a.listen(); l != nil {
		a.peerAt = at
		server := peers.NewServer(a.peerConfig(), a.newPromoter(renews.Ask, others))
		group.Go(func() error { return server.Serve(ctx, l) })
	}
	if a.router != nil {
		group.Go(func() error { return a.router.Run(ctx) })
	}
	if a.gossip != nil {
		group.Go(func() error { return a.gossip.Run(ctx) })
	}
	if keep != nil {
		group.Go(func() error { return keep(ctx) })
	}
	group.Go(func() error { others.Preconnect(ctx); return nil })
	group.Go(func() error { return a.standing.Run(ctx) })
	group.Go(func() error { return a.runner.Run(ctx) })
	group.Go(func() error { return a.steer(ctx) })
	group.Go(func() error { return a.sampler.Run(ctx) })
	group.Go(func() error { return a.sampler.WatchHardware(ctx) })
	group.Go(func() error { return a.newUplink(servers).Run(ctx) })
	group.Go(func() error { a.keys.RenewCertificate(ctx); return nil })
	group.Go(func() error { a.keys.Follow(ctx); return nil })
	group.Go(func() error { return healthServer.Serve(ctx) })
	group.Go(func() error { a.serveOTLP(ctx); return nil })
	group.Go(func() error { a.serveShutdown(ctx); return nil })
	group.Go(func() error { return healthServer.NotifySystemd(ctx) })
	if a.cfg.rootWorkloads() {
		a.log.Warn("workloads run as root unless their spec names a user; set workload_user in the agent configuration")
	}
	a.log.Info("agent started", "node", a.cfg.Node, "environment", a.node.Environment, "reason", version.String())
	return group.Wait()
}

// servers returns the servers of the last assignment, of gossip and of the configuration.
// Any of these lists may be outdated.
func (a *Agent) servers() []string {
	var all []string
	for _, s := range slices.Concat(a.assignments.Current().Servers, a.gossiped.List(), a.cfg.Servers) {
		if !slices.Contains(all, s) {
			all = append(all, s)
		}
	}
	return all
}

// dial makes a connection to a server, as this node.
func (a *Agent) dial(address string) (*grpc.ClientConn, error) {
	return conns.ConnectWith(address, a.keeper.Credentials(), a.parts.Dial)
}

// told passes a task's word on. What it did is looked at without waiting for the
// next second, because the leader's next step may wait for what is seen then.
func (a *Agent) told(r forestall.TaskResult) {
	a.outbox.AddTask(r)
	if r.Done {
		a.watchers.CheckNow(func(forestall.Resource) bool { return true })
	}
}

// steer puts assignments in force: the one on disk first, so that nothing waits
// for a server, then each that comes.
func (a *Agent) steer(ctx context.Context) error {
	defer a.prober.Stop()
	defer a.watchers.Stop()
	a.inForce(ctx, a.assignments.Current())
	// While a writer moves the leader waits for sessions to come to rest.
	ticks := time.NewTicker(restEvery)
	ticks.Stop()
	defer ticks.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-ticks.C:
			if a.router != nil && openSessions(a.router.Status()) != a.saidOpen.Load() {
				a.outbox.Wake()
			}
		case m := <-a.assignments.Incoming():
			m = a.assignments.Complete(m)
			last := a.assignments.Current()
			if ca := m.GetFederationCa(); !bytes.Equal(ca, last.Message().GetFederationCa()) {
				a.keys.SaveFederationCAs(ca)
			}
			next, err := last.Next(m)
			if err != nil {
				a.log.Error("cannot decode the assignment; keeping the previous one", "err", err)
				continue
			}
			a.removeRoutes(ctx, next)
			a.inForce(ctx, next)
			a.outbox.Wake() // a move waits for the word that its route is in force
			if err := a.assignments.Commit(next); err != nil {
				a.log.Error("cannot save the assignment; after a restart without servers, the previous one would apply", "err", err)
			}
			a.outbox.Wake()
			a.watchers.CheckNow(func(r forestall.Resource) bool { return next.GroupChanged(last, r.Group) }) // a move waits for replication positions too
			if ticks.Stop(); next.HoldsSessions() {
				ticks.Reset(restEvery)
			}
		}
	}
}

// restEvery is how often a router that holds sessions is asked whether they have
// come to rest; the leader is told when it was told otherwise.
const restEvery = 5 * time.Millisecond

// openSessions is how many sessions are at work through a router.
func openSessions(status []forestall.RouterStatus) (n int64) {
	for _, st := range status {
		for _, e := range st.Endpoints {
			n += int64(e.Open)
		}
	}
	return n
}

// removeRoutes takes away what the leader does not name any more.
func (a *Agent) removeRoutes(ctx context.Context, next *assignment.Assignment) {
	r, ok := a.router.(remover)
	if !ok {
		return
	}
	for _, st := range a.router.Status() {
		if slices.ContainsFunc(next.Routes, func(r forestall.Route) bool { return r.Group == st.Group }) {
			continue
		}
		if err := r.Remove(ctx, st.Group); err != nil {
			a.log.Warn("route not removed", "group", st.Group, "err", err)
		}
	}
}

// inForce makes router, watchers and probers fit next.
func (a *Agent) inForce(ctx context.Context, next *assignment.Assignment) {
	if a.router != nil {
		a.standing.Watch(ctx, next.LeasedEpochs())
		for _, r := range next.Routes {
			if err := a.router.Apply(ctx, r); err != nil {
				a.log.Warn("route not applied", "group", r.Group, "err", err)
			}
		}
	}
	removed := a.watchers.Apply(ctx, next)
	a.prober.Apply(ctx, next)
	// State is dropped last, because a running watcher or probe would create it again.
	for _, id := range removed {
		a.outbox.Forget(id)
		a.sampler.ResetDetectors(id)
		a.runner.Forget(id)
		a.shutdown.Forget(id)
	}
	for _, old := range a.assignments.Current().Resources {
		if !old.Own && !slices.ContainsFunc(next.Resources, func(as assignment.Assigned) bool { return as.Resource.ID == old.Resource.ID }) {
			a.sampler.ResetDetectors(old.Resource.ID)
		}
	}
}

// openGossip begins to gossip; without an address there is none.
func (a *Agent) openGossip() (*gossip.Gossip, error) {
	if a.cfg.Gossip == "" {
		return nil, nil
	}
	key, err := gossip.LoadKey(a.home.Path("tls"))
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(a.home.Path("gossip"), 0o700); err != nil {
		return nil, fmt.Errorf("gossip: %w", err)
	}
	gc := gossip.Config{
		Name: gossipName(a.cfg.Node), Cluster: a.node.Cluster, Bind: a.cfg.Gossip, Advertise: a.cfg.GossipAdvertise, Host: a.cfg.Address, Key: key,
		Tags: map[string]string{
			gossip.TagRole: "agent", gossip.TagEnvironment: string(a.node.Environment), gossip.TagID: string(a.cfg.Node),
		},
		Join: a.node.Gossip, Snapshot: a.home.Path("gossip"), Log: a.log, OnEvent: a.gossiped.Note,
	}
	if a.parts.Gossip != nil {
		a.parts.Gossip(&gc)
	}
	return gossip.Open(gc)
}

func gossipName(n forestall.NodeID) string { return "agent." + string(n) }

// rtt yields the round trips to the nodes whose resources are probed from here.
func (a *Agent) rtt() iter.Seq2[forestall.NodeID, time.Duration] {
	return func(yield func(forestall.NodeID, time.Duration) bool) {
		if a.gossip == nil {
			return
		}
		seen := map[forestall.NodeID]bool{a.cfg.Node: true}
		for _, as := range a.assignments.Current().Resources {
			n := as.Resource.Node
			if seen[n] {
				continue
			}
			seen[n] = true
			if d, ok := a.gossip.RTT(gossipName(n)); ok && !yield(n, d) {
				return
			}
		}
	}
}

// routerStatus returns the status of the routes for a report, and remembers its session count.
func (a *Agent) routerStatus() []forestall.RouterStatus {
	if a.router == nil {
		return nil
	}
	st := a.router.Status()
	a.saidOpen.Store(openSessions(st))
	return st
}

// listen opens the port for other agents and returns where they ask; without one
// the writers of this node's groups have nobody's promise from here.
func (a *Agent) listen() (l net.Listener, told string) {
	at, told := a.cfg.peerAddresses()
	open := a.parts.Listen
	if open == nil {
		open = func(address string) (net.Listener, error) { return net.Listen("tcp", address) }
	}
	l, err := open(at)
	if err != nil {
		a.log.Warn("cannot listen for other agents, so primaries of this node's groups will stop if the servers become unreachable (policy.on_control_loss); set peer in the agent configuration", "peer", at, "err", err)
		return nil, ""
	}
	return l, told
}

// onAck distributes the content of a leader's acknowledgement.
func (a *Agent) onAck(ack *forestallpb.ReportAck) {
	a.keys.Announce(ack.GetKeysVersion())
	a.shutdown.Update(ack.GetHandOvers())
	a.closeFailed(ack.GetFailedEndpoints())
	a.advice.Update(ack)
}
