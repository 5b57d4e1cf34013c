package agent

import (
	"context"
	"net"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/forestall/forestall/agent/act"
	"github.com/forestall/forestall/agent/evidence"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/breakglass"
	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/internal/health"
	"github.com/forestall/forestall/agent/internal/identity"
	"github.com/forestall/forestall/agent/internal/monitoring"
	"github.com/forestall/forestall/agent/internal/peers"
	"github.com/forestall/forestall/agent/internal/prober"
	"github.com/forestall/forestall/agent/internal/remedy"
	"github.com/forestall/forestall/agent/internal/restart"
	"github.com/forestall/forestall/agent/internal/sampler"
	"github.com/forestall/forestall/agent/internal/takeover"
	"github.com/forestall/forestall/agent/internal/uplink"
	"github.com/forestall/forestall/agent/internal/watch"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/httpauth"
	"github.com/forestall/forestall/internal/net/tlsx"
)

func (a *Agent) newKeys() *identity.Keys {
	cfg := identity.KeysConfig{
		Config: a.cfg.identity(a.parts.Dial, a.log), Dir: a.dir, InstanceID: a.node.InstanceID, Keeper: a.keeper, KnownServers: a.servers,
	}
	if a.gossip != nil {
		cfg.SetGossipKeys = a.gossip.SetKeys
	}
	return identity.NewKeys(cfg)
}

func (a *Agent) newLeaseClient(servers *uplink.Servers) *uplink.LeaseClient {
	crossSite := func(group forestall.GroupID) bool { return a.assignments.Current().IsCrossSite(group) }
	return uplink.NewLeaseClient(servers, crossSite, a.bootID)
}

func (a *Agent) newPromoter(askLeader lease.Ask, peerClient *peers.Client) *breakglass.Promoter {
	return &breakglass.Promoter{
		Node: a.cfg.Node, Assignment: a.assignments.Current, Guardian: a.guardian, Epochs: a.epochs, Log: a.log,
		AskLeader: askLeader, AskMember: peerClient.AskForWriter, Monitor: a.monitor, RunTask: a.runner.Do,
	}
}

// monitor checks the status of a local resource through its driver.
func (a *Agent) monitor(ctx context.Context, as assignment.Assigned) (forestall.Observed, error) {
	return a.parts.Drivers[as.Spec.Driver].Monitor(ctx, a.usable(as).Ref(a.dir, a.cfg.Address))
}

func (a *Agent) peerConfig() peers.Config {
	return peers.Config{
		Node: a.cfg.Node, Cluster: a.node.Cluster, Keeper: a.keeper, Assignment: a.assignments.Current, Guardian: a.guardian,
		Dial: a.parts.Dial, Log: a.log, Latest: a.latestCheck, InUse: a.usage.InUse, Metrics: a.parts.Metrics, History: a.histories.Offer, Granted: &a.granted,
		AbsentAllowLists: a.cfg.allowPolicy().Lists.Absent(),
		// a.selfFence is not set yet, because it needs the peer client.
		RecordRelease: func(node forestall.NodeID, session uint64) error { return a.selfFence.RecordRelease(node, session) },
	}
}

func (a *Agent) newProber() *prober.Prober {
	return prober.New(prober.Config{
		Address: a.cfg.Address, Cluster: a.node.Cluster, Probes: a.parts.Probes, Permit: a.cfg.permitProbe, Resolve: a.cfg.allowPolicy().Resolve,
		CAFile:   tlsx.WorkloadIn(a.cfg.DataDir).CAFile(),
		Pipeline: a.evidence, Report: a.report, Recorder: a.recorder, Log: a.log, Metrics: a.parts.Metrics,
		CertificateChanged: func() { a.certs.Refresh() }, // a.certs is not set yet, because it needs the prober
	})
}

func (a *Agent) newWatchers() *watch.Set {
	return watch.NewSet(watch.Config{
		Node: a.cfg.Node, Address: a.cfg.Address, Dir: a.dir, Drivers: a.parts.Drivers, Runner: a.runner, Epochs: a.epochs,
		Outbox: a.outbox, Dial: a.parts.Dial, Origin: a.started, Log: a.log,

		Layout:         a.parts.Layout,
		Usable:         a.usable,
		Watchable:      a.cfg.allowPolicy().Watchable,
		CPUs:           a.evidence.CPUs,
		Granted:        a.granted.Positions,
		EvidenceTTL:    func() time.Duration { return a.assignments.Current().TTL() },
		ReportFact:     a.sampler.ReportFact,
		ResetDetectors: a.sampler.ResetDetectors,
		OnRunning:      a.shutdown.Forget,
	})
}

// usable returns the assigned resource with its spec restricted to what this node's allow
// lists permit for monitoring.
func (a *Agent) usable(as assignment.Assigned) assignment.Assigned {
	spec, _ := a.runner.Usable(as.Resource.ID, as.Spec) // the reloader reports the error
	return as.Restricted(spec)
}

func (a *Agent) newHealthServer() *health.Server {
	return &health.Server{
		Node: a.cfg.Node, Address: a.cfg.Metrics, Metrics: a.parts.Metrics, Log: a.log, Level: a.parts.Level,
		LastSample: a.sampler.LastSample,
		Revision:   func() uint64 { return a.assignments.Current().Revision },
		NextSettings: func(ctx context.Context) (health.Settings, error) {
			select {
			case <-ctx.Done():
				return health.Settings{}, ctx.Err()
			case cfg := <-a.parts.Reload:
				return health.Settings{Address: cfg.Metrics, LogLevel: cfg.LogLevel}, nil
			}
		},
	}
}

func (a *Agent) newSampler(unusual *evidence.Unusual, sys string) *sampler.Sampler {
	resources := func() (all []sampler.Resource) {
		for _, w := range a.watchers.All() {
			all = append(all, w)
		}
		return all
	}
	return sampler.New(sampler.Config{
		Node: a.cfg.Node, Dir: a.dir, Every: a.parts.ReportEvery, Origin: a.started, Log: a.log, Assignment: a.assignments.Current, Resources: resources,
		Collector: a.collect, Monitoring: a.monitoring, Pipeline: a.evidence, Unusual: unusual, Report: a.report, Recorder: a.recorder,
		Histories: a.histories, Sys: sys, Smartctl: a.cfg.Smartctl, IgnoreHardware: a.cfg.IgnoreHardware, ReportDiskFree: a.parts.Layout != nil, Drivers: a.parts.Drivers,
	})
}

func (a *Agent) newRunner(leases *lease.Keeper, servers *uplink.Servers) (*act.Runner, error) {
	return act.New(act.Config{
		Node: a.cfg.Node, Host: a.cfg.Address, Drivers: a.parts.Drivers, Guardian: a.epochs, Leases: leases, Dir: a.dir.Root(),
		Dirs: a.dir.Resource, Progress: a.onTaskUpdate, Ask: a.parts.Ask, Restrict: a.cfg.restrict, Log: a.log, Metrics: a.parts.Metrics,
		Remedy: a.runRemedy, AwaitSecrets: a.secrets.Await, Certify: servers.CertifyMigration,
		// a.watchers is not set yet, because the watchers need the runner.
		DataDir: func(id forestall.ResourceID) string { return a.watchers.DataDir(id) },
		AddressOf: func(ctx context.Context, id forestall.ResourceID, reported string) string {
			return a.watchers.AddressOf(ctx, id, reported)
		},
	})
}

func (a *Agent) newRestarter() *restart.Restarter {
	return restart.New(restart.Config{
		Node: a.cfg.Node, Assignment: a.assignments.Current, Exited: a.watchers.Exited, Effect: a.runner.Effect, Epoch: a.epochs.Highest, Submit: a.onTask, Log: a.log,
	})
}

func (a *Agent) newTakeoverChecker() *takeover.Checker {
	return takeover.New(takeover.Config{
		Node: a.cfg.Node, Host: a.cfg.Address, Drivers: a.parts.Drivers, Dir: a.dir.Resource, Usable: a.usableForTakeover, Report: a.outbox.AddTask,
	})
}

func (a *Agent) runRemedy(ctx context.Context, args []string, user string) (string, error) {
	if a.parts.Remedy != nil {
		return a.parts.Remedy(ctx, args)
	}
	return remedy.Run(ctx, args, user)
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

// dial returns a connection to a server that uses this node's certificate.
func (a *Agent) dial(address string) (*grpc.ClientConn, error) {
	return conns.ConnectWith(address, a.keeper.Credentials(), a.parts.Dial)
}

// listenForPeers opens the port for other agents, and returns the address to advertise. If
// that fails, it returns nil, and this node grants no peer leases.
func (a *Agent) listenForPeers() (l net.Listener, advertised string) {
	at, advertised := a.cfg.peerAddresses()
	open := a.parts.Listen
	if open == nil {
		open = func(address string) (net.Listener, error) { return net.Listen("tcp", address) }
	}
	l, err := open(at)
	if err != nil {
		a.log.Warn("cannot listen for other agents, so primaries of this node's groups will stop if the servers become unreachable (policy.on_control_loss); set peer in the agent configuration", "peer", at, "err", err)
		return nil, ""
	}
	return l, advertised
}

func newMonitoring(c Config) *monitoring.Sources {
	credentials := map[string]httpauth.Config{}
	for _, p := range c.Prometheus {
		credentials[strings.TrimRight(p.URL, "/")] = p.credentials()
	}
	return monitoring.New(monitoring.Config{Node: c.Node, Address: c.Address, Credentials: credentials, OTLP: c.OTLP != ""})
}

// serveOTLP runs the OTLP receiver until ctx is done. A port conflict must not stop the
// agent, which holds the leases of the node's primaries.
func (a *Agent) serveOTLP(ctx context.Context) {
	retry := backoff.Policy{Min: time.Second, Max: time.Minute}
	for try := 0; a.cfg.OTLP != ""; try++ {
		l, err := net.Listen("tcp", a.cfg.OTLP)
		if err == nil {
			err = a.monitoring.Serve(ctx, l)
		}
		if err != nil {
			a.log.Error("cannot receive OTLP metrics; free the port, or change otlp in the configuration", "err", err)
		}
		if retry.Wait(ctx, try) != nil {
			return
		}
	}
}
