// Package agent implements the daemon that runs on each node. It collects metrics,
// probes local and remote resources, runs the leader's tasks through drivers, routes
// client traffic and reports to the leader.
//
// While the servers are unreachable, the agent keeps working from its last assignment,
// and restarts multi-writer instances that exit. It never decides to move a resource.
// Call [Run] with a [Config] and the concrete drivers and probes in [Parts].
//
// This package holds the configuration, and connects the packages under agent/internal,
// which do the work. agent.go has the start and stop order, and apply.go the loop that
// applies assignments.
package agent

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/forestall/forestall/agent/act"
	"github.com/forestall/forestall/agent/collect"
	"github.com/forestall/forestall/agent/evidence"
	"github.com/forestall/forestall/agent/guardian"
	"github.com/forestall/forestall/agent/internal/advice"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/certificates"
	"github.com/forestall/forestall/agent/internal/datadir"
	"github.com/forestall/forestall/agent/internal/duplicate"
	"github.com/forestall/forestall/agent/internal/epochs"
	"github.com/forestall/forestall/agent/internal/grouphistory"
	"github.com/forestall/forestall/agent/internal/guardianproc"
	"github.com/forestall/forestall/agent/internal/handover"
	"github.com/forestall/forestall/agent/internal/identity"
	"github.com/forestall/forestall/agent/internal/keptfiles"
	"github.com/forestall/forestall/agent/internal/logs"
	"github.com/forestall/forestall/agent/internal/monitoring"
	"github.com/forestall/forestall/agent/internal/outbox"
	"github.com/forestall/forestall/agent/internal/peers"
	"github.com/forestall/forestall/agent/internal/prober"
	"github.com/forestall/forestall/agent/internal/reads"
	"github.com/forestall/forestall/agent/internal/restart"
	"github.com/forestall/forestall/agent/internal/rolecheck"
	"github.com/forestall/forestall/agent/internal/sampler"
	"github.com/forestall/forestall/agent/internal/secrets"
	"github.com/forestall/forestall/agent/internal/selffence"
	"github.com/forestall/forestall/agent/internal/shutdown"
	"github.com/forestall/forestall/agent/internal/takeover"
	"github.com/forestall/forestall/agent/internal/traffic"
	"github.com/forestall/forestall/agent/internal/uplink"
	"github.com/forestall/forestall/agent/internal/watch"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/agent/recording"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/logqueue"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/version"
	"github.com/forestall/forestall/probes"
	"github.com/forestall/forestall/routing"
)

// Parts holds the implementations that the agent uses, such as drivers and probes.
type Parts struct {
	Drivers map[string]drivers.Driver
	Probes  map[string]probes.Probe
	Ask     act.Ask
	// Router creates the node's router, which persists its routes in file. epochValid reports
	// whether a group's epoch is still valid. advise returns load-balancing hints for a
	// route.
	Router func(file string, epochValid func(forestall.GroupID, uint64) bool, advise func(forestall.Route) routing.Advice) (Router, error)
	// ReadRouter creates the router for read-only addresses. Without it, they are not served.
	ReadRouter func(epochValid func(forestall.GroupID, uint64) bool) (Router, error)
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
	// SelfFenceDevice replaces the watchdog device in tests.
	SelfFenceDevice func(path string) SelfFenceDevice
	// ReportEvery lets tests slow down sampling and periodic reports. 0 means every second.
	ReportEvery time.Duration
	// GenerationEvery lets simulations write the data directory's generation less often.
	GenerationEvery time.Duration
	// FeatureVersion lets a test report that of an earlier release.
	FeatureVersion uint32
	// Tap, if set, lets a load test record what the agent reports.
	Tap Tap
}

// Agent is the state of a running agent. It is created by Run.
type Agent struct {
	cfg   Config
	parts Parts
	log   *slog.Logger

	// The following fields are set by newAgent.
	started     time.Time
	dir         datadir.Dir
	node        identity.Node
	bootID      string
	keeper      *tlsx.Keeper
	assignments *assignment.Store
	shutdown    *shutdown.State
	advice      *advice.Cache
	outbox      *outbox.Outbox
	evidence    *evidence.Pipeline
	recorder    *recording.Directory
	prober      *prober.Prober
	collect     *collect.Collector
	monitoring  *monitoring.Sources
	histories   *grouphistory.Keeper
	sampler     *sampler.Sampler
	keptFiles   *keptfiles.Inventory
	certs       *certificates.Inventory

	// The following fields are set by run, before it starts the goroutines that use them.
	guardian    Guardian
	epochs      *epochs.Cache
	runner      *act.Runner
	discoveries atomic.Int32 // running now
	takeovers   *takeover.Checker
	logReader   *logs.Reader
	watchers    *watch.Set
	restarter   *restart.Restarter
	leases      *lease.Keeper
	validEpochs *lease.ValidEpochs
	router      Routers        // nil without Parts.Router
	gossip      *gossip.Gossip // nil without Config.Gossip
	readRouter  Router         // nil without Parts.ReadRouter
	reads       *reads.Service
	roleChecks  *rolecheck.Server
	keys        *identity.Keys
	copies      *duplicate.Detector
	secrets     *secrets.Keeper
	selfFence   *selffence.Keeper
	peerAddress string // advertised address of the peer API; empty if it is not served

	granted       peers.Granted
	gossiped      uplink.GossipedServers
	usage         traffic.Usage
	routeReports  traffic.Reporter
	appliedRoutes map[*forestallpb.Route]bool // used only by applyRoutes
	failed        failedEndpoints
}

// Run runs the agent until ctx is cancelled or it fails, and waits for all of its
// goroutines. It returns nil after a cancellation.
func Run(ctx context.Context, cfg Config, parts Parts) error {
	if err := cfg.Check(); err != nil {
		return err
	}
	log, flush := logqueue.New(parts.Log) // lease renewals and fences log too
	defer flush()
	parts.Log = log
	debug.SetGCPercent(cfg.GCPercent)
	debug.SetMemoryLimit(int64(cfg.MemoryLimit))
	a, err := newAgent(ctx, cfg, parts)
	if err != nil {
		return err
	}
	a.copies = duplicate.New(duplicate.Config{Dir: a.dir, Node: a.node, Address: cfg.Address, Servers: a.servers, Dial: a.dial, Log: a.log})
	if err = a.copies.WaitWhileCopy(ctx); err == nil {
		err = a.run(netallow.With(ctx, cfg.Addresses()))
	}
	if errors.Is(err, duplicate.ErrDetected) {
		err = errors.Join(a.copies.Mark(), a.stopWriters(ctx))
	}
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		err = nil
	}
	return errors.Join(err, a.dir.Close())
}

func newAgent(ctx context.Context, cfg Config, parts Parts) (_ *Agent, err error) {
	a := &Agent{cfg: cfg, parts: parts, log: parts.Log, started: time.Now()}
	if a.dir, err = datadir.Open(cfg.DataDir); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, a.dir.Close())
		}
	}()
	if a.node, a.keeper, err = identity.Establish(ctx, a.dir, cfg.identity(parts.Dial, a.log)); err != nil {
		return nil, err
	}
	if a.assignments, err = assignment.Open(a.dir); err != nil {
		a.log.Warn("the last assignment is unreadable; waiting for the next", "err", err)
		err = nil
	}
	a.bootID = duplicate.BootID(a.dir.Root())
	a.shutdown = shutdown.Load(a.dir, a.log)
	a.advice = advice.NewCache(a.assignments.Current)
	a.outbox = outbox.New(parts.Metrics)
	a.keptFiles = keptfiles.New(a.dir.Path("resources"), a.outbox.Wake, a.log)
	ec := evidence.Config{Node: cfg.Node, TTL: a.assignments.Current().TTL()}
	a.evidence = evidence.New(ec)
	a.recorder = recording.NewDirectory(a.dir.Path("recordings"), cfg.Node, cfg.Record.D())
	a.prober = a.newProber()
	a.certs = a.newCertificates()
	cc := collect.Config{Dir: cfg.DataDir, Address: cfg.Address, RTT: a.rtt, Logger: a.log, Metrics: parts.Metrics}
	if parts.Collect != nil {
		parts.Collect(&cc)
	}
	a.collect = collect.New(cc)
	a.monitoring = newMonitoring(cfg)
	a.histories = grouphistory.New(grouphistory.Config{Dir: a.dir.Path("history", "groups"), Pipeline: a.evidence, Assignment: a.assignments.Current, Log: a.log})
	a.sampler = a.newSampler(evidence.NewUnusual(ec), cc.Sys)
	return a, nil
}

func (a *Agent) run(ctx context.Context) error {
	defer a.collect.Close()
	defer a.monitoring.Close()
	guard, keep, err := a.parts.Guardian(a.dir.Path("guardian"))
	if err != nil {
		return err
	}
	a.guardian, a.epochs = guard, epochs.NewCache(guard)
	servers := uplink.NewServers(a.servers, a.dial)
	defer servers.Close()
	leaseClient := a.newLeaseClient(servers)
	peerClient := peers.NewClient(a.peerConfig())
	defer peerClient.Close()
	a.leases = lease.New(guard, leaseClient.Renew, peerClient, a.log, a.parts.Metrics)
	a.secrets = a.newSecrets(servers)
	if a.runner, err = a.newRunner(a.leases, servers); err != nil {
		return err
	}
	a.takeovers = a.newTakeoverChecker()
	a.logReader = a.newLogReader()
	a.watchers = a.newWatchers()
	a.restarter = a.newRestarter()
	clock := a.parts.clock()
	a.leases.WatchClock(clock)
	a.leases.AllowSlowLeader(leaseClient.Patience)
	a.validEpochs = lease.NewValidEpochs(leaseClient.AskOne, peerClient.CheckEpoch, clock, a.log)
	a.validEpochs.OnDemand(a.usage.InUse)
	a.validEpochs.Set(a.assignments.Current().LeasedEpochs())
	if a.parts.Router != nil {
		router, err := a.parts.Router(a.dir.Path("routes.json"), a.validEpochs.Valid, a.advice.For)
		if err != nil {
			return err
		}
		a.router = asRouters(router)
	}
	if err := a.openReads(peerClient); err != nil {
		return err
	}
	a.trackTraffic()
	if a.gossip, err = a.openGossip(); err != nil {
		return err
	}
	a.publishSentinelPeers(a.router)
	a.keys = a.newKeys()
	a.selfFence = a.newSelfFence(leaseClient, peerClient)
	ctx, stopSelfFence := a.selfFence.Start(ctx)
	defer stopSelfFence()
	sender := handover.Sender{Config: a.handoverConfig(guard), Command: a.parts.LeaseHolder, AgentConfig: a.cfg}
	stopRenewing := sender.RenewLeases(ctx, a.leases)
	defer stopRenewing()
	healthServer := a.newHealthServer()
	group, ctx := errgroup.WithContext(ctx)
	if l, at := a.listenForPeers(); l != nil {
		a.peerAddress = at
		server := peers.NewServer(a.peerConfig(), a.newPromoter(leaseClient.Ask, peerClient))
		group.Go(func() error { return server.Serve(ctx, l) })
	}
	if a.router != nil {
		group.Go(func() error { return a.router.Run(ctx) })
	}
	if a.readRouter != nil {
		group.Go(func() error { return a.readRouter.Run(ctx) })
	}
	if a.gossip != nil {
		group.Go(func() error { return a.gossip.Run(ctx) })
	}
	if keep != nil {
		group.Go(func() error { return keep(ctx) })
	}
	if process, ok := guard.(*guardianproc.Process); ok {
		group.Go(func() error { process.KeepCurrent(ctx); return nil })
	}
	group.Go(func() error { peerClient.Preconnect(ctx); return nil })
	group.Go(func() error { return a.validEpochs.Run(ctx) })
	group.Go(func() error { a.reads.Run(ctx); return nil })
	group.Go(func() error { return a.runner.Run(ctx) })
	group.Go(func() error { a.restarter.Run(ctx); return nil })
	group.Go(func() error { a.takeovers.Run(ctx); return nil })
	group.Go(func() error { a.keptFiles.Run(ctx); return nil })
	group.Go(func() error { a.certs.Run(ctx); return nil })
	group.Go(func() error { return a.applyAssignments(ctx) })
	group.Go(func() error { a.failed.repeat(ctx, a.router, a.started); return nil })
	group.Go(func() error { return a.sampler.Run(ctx) })
	group.Go(func() error { a.histories.Run(ctx, a.historyFetcher(peerClient)); return nil })
	group.Go(func() error { return a.sampler.WatchHardware(ctx) })
	group.Go(func() error { a.watchGuardianWatchdog(ctx, &a.sampler.Watchdog); return nil })
	group.Go(func() error { return a.newUplink(servers).Run(ctx) })
	group.Go(func() error { return a.copies.Advance(ctx, a.generationInterval) })
	group.Go(func() error { a.keys.RenewCertificate(ctx); return nil })
	group.Go(func() error { a.keys.Follow(ctx); return nil })
	group.Go(func() error { a.secrets.Run(ctx); return nil })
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
