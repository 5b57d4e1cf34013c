package agent

import (
	"context"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/evidence"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/breakglass"
	"github.com/forestall/forestall/agent/internal/duplicate"
	"github.com/forestall/forestall/agent/internal/health"
	"github.com/forestall/forestall/agent/internal/identity"
	"github.com/forestall/forestall/agent/internal/peers"
	"github.com/forestall/forestall/agent/internal/prober"
	"github.com/forestall/forestall/agent/internal/remedy"
	"github.com/forestall/forestall/agent/internal/sampler"
	"github.com/forestall/forestall/agent/internal/uplink"
	"github.com/forestall/forestall/agent/internal/watch"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/version"
)

func (a *Agent) newKeys() *identity.Keys {
	cfg := identity.KeysConfig{
		Config: a.cfg.identity(a.parts.Dial, a.log), Dir: a.home, InstanceID: a.node.InstanceID, Keeper: a.keeper, KnownServers: a.servers,
	}
	if a.gossip != nil {
		cfg.SetGossipKeys = a.gossip.SetKeys
	}
	return identity.NewKeys(cfg)
}

func (a *Agent) newLeaseClient(servers *uplink.Servers) *uplink.LeaseClient {
	crossSite := func(group forestall.GroupID) bool { return a.assignments.Current().IsCrossSite(group) }
	return uplink.NewLeaseClient(servers, crossSite, duplicate.BootID(a.home.Root()))
}

func (a *Agent) newUplink(servers *uplink.Servers) *uplink.Uplink {
	return uplink.New(uplink.Config{
		Servers: servers, Outbox: a.outbox, ReportEvery: a.parts.ReportEvery, Log: a.log, Metrics: a.parts.Metrics,

		Hello:          a.hello,
		PendingResults: a.runner.Results,
		Revision:       func() uint64 { return a.assignments.Current().Revision },
		Routers:        a.routerStatus,
		Host:           a.sampler.HostReport,
		Forecasts:      a.sampler.Forecasts,
		Annotate: func(r *forestallpb.Report) {
			r.KeysVersion, r.RootWorkloads = a.keys.Version(), a.cfg.rootWorkloads()
			a.shutdown.Annotate(r)
		},
		BeginEpochCheck: a.standing.Begin,

		OnAssignment:   a.assignments.Receive,
		OnCrossSite:    a.assignments.ReceiveCrossSite,
		OnTask:         func(t forestall.Task) error { return a.shutdown.Submit(a.cfg.Node, t, a.runner.Submit) },
		OnAck:          a.onAck,
		OnResultsAcked: a.runner.Ack,
	})
}

// hello returns the message with which this node introduces itself to the leader.
func (a *Agent) hello(ctx context.Context) *forestallpb.Hello {
	h := &forestallpb.Hello{
		Node: string(a.cfg.Node), Cluster: a.node.Cluster, InstanceId: a.node.InstanceID,
		Version: version.String(), Epochs: map[string]uint64{}, Peer: a.peerAt, Federates: true, Deltas: true,
		Environment: string(a.node.Environment), Address: a.cfg.Address, Slots: int32(a.cfg.Slots),
	}
	h.BootId, h.Gossip = duplicate.BootID(a.home.Root()), a.gossipAddress()
	h.Holdings, h.Complete = a.holdings(ctx)
	h.CrossSite = a.assignments.Current().Message().GetCrossSite()
	for g, e := range a.epochs.ReadAll(ctx) {
		h.Epochs[string(g)] = e
	}
	return h
}

// holdings is what this node has, for servers that took up an older state; complete
// unless the guardian does not say who writes.
func (a *Agent) holdings(ctx context.Context) (out []*forestallpb.Holding, complete bool) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	leases, err := a.guardian.Leases(ctx)
	for _, r := range a.assignments.Current().Message().GetResources() {
		if !r.GetOwn() {
			continue
		}
		h := &forestallpb.Holding{Resource: r.GetResource(), Spec: r.GetSpec()}
		if l := leases[forestall.GroupID(r.GetResource().GetGroup())]; string(l.Resource) == r.GetResource().GetId() {
			h.Writes = l.Epoch
		}
		out = append(out, h)
	}
	return out, err == nil
}

func (a *Agent) newPromoter(askLeader lease.Ask, others *peers.Client) *breakglass.Promoter {
	return &breakglass.Promoter{
		Node: a.cfg.Node, Assignment: a.assignments.Current, Guardian: a.guardian, Epochs: a.epochs, Log: a.log,
		AskLeader: askLeader, AskMember: others.AskForWriter, Monitor: a.monitor, RunTask: a.runner.Do,
	}
}

// monitor checks the status of a local resource through its driver.
func (a *Agent) monitor(ctx context.Context, as assignment.Assigned) (forestall.Observed, error) {
	return a.parts.Drivers[as.Spec.Driver].Monitor(ctx, a.usable(as).Ref(a.home, a.cfg.Address))
}

func (a *Agent) peerConfig() peers.Config {
	return peers.Config{
		Node: a.cfg.Node, Cluster: a.node.Cluster, Keeper: a.keeper, Assignment: a.assignments.Current, Guardian: a.guardian,
		Dial: a.parts.Dial, Log: a.log,
	}
}

func (a *Agent) newProber() *prober.Prober {
	return prober.New(prober.Config{
		Address: a.cfg.Address, Cluster: a.node.Cluster, Probes: a.parts.Probes, Permit: a.cfg.allowPolicy().PermitProbe,
		Pipeline: a.evidence, Report: a.outbox.AddEvidence, Recorder: a.recorder, Log: a.log, Metrics: a.parts.Metrics,
	})
}

func (a *Agent) newWatchers() *watch.Set {
	return watch.NewSet(watch.Config{
		Node: a.cfg.Node, Address: a.cfg.Address, Dir: a.home, Drivers: a.parts.Drivers, Runner: a.runner, Epochs: a.epochs,
		Outbox: a.outbox, Dial: a.parts.Dial, Log: a.log,

		Layout:         a.parts.Layout,
		Usable:         a.usable,
		Watchable:      a.cfg.allowPolicy().Watchable,
		CPUs:           a.evidence.CPUs,
		EvidenceTTL:    func() time.Duration { return a.assignments.Current().TTL() },
		ReportFact:     a.sampler.ReportFact,
		ResetDetectors: a.sampler.ResetDetectors,
		OnRunning:      a.shutdown.Forget,
	})
}

// usable returns as with the spec that this node may use for monitoring.
func (a *Agent) usable(as assignment.Assigned) assignment.Assigned {
	if a.cfg.allowPolicy().Restricts() {
		spec, _ := a.runner.Usable(as.Resource.ID, as.Spec) // the reloader reports the error
		return as.Restricted(spec)
	}
	return as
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
		Node: a.cfg.Node, Dir: a.home, Every: a.parts.ReportEvery, Log: a.log, Assignment: a.assignments.Current, Resources: resources,
		Collector: a.collect, Monitoring: a.monitoring, Pipeline: a.evidence, Unusual: unusual, Report: a.outbox.AddEvidence, Recorder: a.recorder,
		Sys: sys, Smartctl: a.cfg.Smartctl, IgnoreHardware: a.cfg.IgnoreHardware, ReportDiskFree: a.parts.Layout != nil,
	})
}

func (a *Agent) runRemedy(ctx context.Context, args []string, user string) (string, error) {
	if a.parts.Remedy != nil {
		return a.parts.Remedy(ctx, args)
	}
	return remedy.Run(ctx, args, user)
}
