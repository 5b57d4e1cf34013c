// Package light simulates an agent for load tests of the servers, at a small share of its cost.
//
// A light agent uses the real code to enroll, connect, report, run tasks, and renew leases with
// servers and peers. It does not measure: it replays the evidence that a real agent has recorded on
// a [Tape]. Never give it a real driver, because its guardian keeps nothing on disk.
package light

import (
	"context"
	"log/slog"
	"net"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/forestall/forestall/agent/act"
	"github.com/forestall/forestall/agent/guardian"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/internal/datadir"
	"github.com/forestall/forestall/agent/internal/identity"
	"github.com/forestall/forestall/agent/internal/outbox"
	"github.com/forestall/forestall/agent/internal/peers"
	"github.com/forestall/forestall/agent/internal/takeover"
	"github.com/forestall/forestall/agent/internal/traffic"
	"github.com/forestall/forestall/agent/internal/uplink"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/version"
	"github.com/forestall/forestall/probes"
)

// Config configures a light agent.
type Config struct {
	// The first fields are those of agent.Config and agent.Parts.
	Node                              forestall.NodeID
	Address, Peer, DataDir, JoinToken string
	Servers                           []string
	Slots                             int
	Drivers                           map[string]drivers.Driver
	Probes                            map[string]probes.Probe // of a result that passes, only the verdict is used
	Dial                              func(ctx context.Context, address string) (net.Conn, error)
	Clock                             func() guardian.Clock

	Tape *Tape
	// Router receives the routes. HasClient reports whether one of them is in use.
	Router    Router
	HasClient func(forestall.Route) bool
	// Stop stops a writer whose lease has ended.
	Stop func(context.Context, forestall.ResourceID) error
}

// Router holds the routes of a light agent.
type Router interface {
	Apply(context.Context, forestall.Route) error
	Status() []forestall.RouterStatus
	StatusOf(forestall.GroupID) (forestall.RouterStatus, bool)
}

// reportDelay separates the periodic report from the replay, as it does from a real agent's samples.
const reportDelay = 100 * time.Millisecond

// Run runs a light agent until ctx ends.
func Run(ctx context.Context, cfg Config) error {
	dir, err := datadir.Open(cfg.DataDir)
	if err != nil {
		return err
	}
	defer dir.Close()
	log, metrics := slog.New(slog.DiscardHandler), prometheus.NewRegistry()
	self, keeper, err := identity.Establish(ctx, dir, identity.Config{
		Node: cfg.Node, Address: cfg.Address, Slots: cfg.Slots, Servers: cfg.Servers, Dial: cfg.Dial, Log: log,
		Token: func() (string, error) { return cfg.JoinToken, nil },
	})
	if err != nil {
		return err
	}
	servers := uplink.NewServers(func() []string { return cfg.Servers }, func(address string) (*grpc.ClientConn, error) {
		return conns.ConnectWith(address, keeper.Credentials(), cfg.Dial)
	})
	defer servers.Close()
	client := uplink.NewLeaseClient(servers, func(forestall.GroupID) bool { return false }, self.InstanceID)
	n := &node{cfg: cfg, dir: dir, origin: time.Now(), outbox: outbox.New(nil), guard: newGuard(cfg.Stop), checkNow: make(chan struct{}, 1)}
	defer n.guard.close()
	if n.assignments, err = assignment.Open(dir); err != nil {
		return err
	}
	n.current.Store(n.assignments.Current())
	n.usage.RequestReport = n.outbox.Wake
	n.routes = traffic.Reporter{Usage: &n.usage, Status: n.routeStatus}
	peering := n.peerConfig(self.Cluster, keeper, log)
	others := peers.NewClient(peering)
	defer others.Close()
	n.epochs = lease.NewValidEpochs(client.AskOne, assumeValid, cfg.Clock, log)
	n.epochs.OnDemand(n.usage.InUse)
	leases := lease.New(n.guard, client.Renew, others, log, nil)
	leases.AllowSlowLeader(client.Patience)
	if n.runner, err = act.New(act.Config{
		Node: cfg.Node, Host: cfg.Address, Drivers: cfg.Drivers, Guardian: n.guard, Leases: leases, Dir: dir.Root(), Dirs: dir.Resource,
		Progress: n.onTaskUpdate, Log: log, Metrics: metrics,
	}); err != nil {
		return err
	}
	checks := takeover.New(takeover.Config{Node: cfg.Node, Host: cfg.Address, Drivers: cfg.Drivers, Dir: dir.Resource, Usable: n.runner.Usable, Report: n.outbox.AddTask})
	link := uplink.New(uplink.Config{
		Servers: servers, Outbox: n.outbox, Origin: n.origin.Add(reportDelay), Log: log, Metrics: metrics,
		Hello:          func(context.Context) *forestallpb.Hello { return n.hello(self) },
		PendingResults: n.runner.Results, Routers: n.routes.Fill, Host: n.host.Load, Forecasts: n.forecasts.Load, BeginEpochCheck: n.epochs.Begin,
		Revision:     func() uint64 { return n.current.Load().Revision },
		Kept:         func() map[forestall.ResourceID]bool { return nil },
		OnAssignment: n.assignments.Receive, OnCrossSite: n.assignments.ReceiveCrossSite, OnResultsAcked: n.runner.Ack,
		OnAck: func(ack *forestallpb.ReportAck) { n.usage.Acknowledged(ack.GetSeq()) },
		OnTask: func(t forestall.Task) error {
			if t.Verb == forestall.VerbCheckTakeover {
				return checks.Submit(t)
			}
			return n.runner.Submit(t)
		},
	})
	group, ctx := errgroup.WithContext(ctx)
	for _, run := range []func(context.Context) error{n.run, n.runner.Run, n.epochs.Run, leases.Run, link.Run} {
		group.Go(func() error { return run(ctx) })
	}
	group.Go(func() error { return n.servePeers(ctx, peering) })
	group.Go(func() error { others.Preconnect(ctx); return nil })
	checks.Run(ctx)
	return group.Wait()
}

func (n *node) hello(self identity.Node) *forestallpb.Hello {
	h := &forestallpb.Hello{
		Node: string(n.cfg.Node), Cluster: self.Cluster, InstanceId: self.InstanceID, BootId: self.InstanceID, Environment: string(self.Environment),
		Address: n.cfg.Address, Peer: n.cfg.Peer, Slots: int32(n.cfg.Slots), Version: version.String(), FeatureVersion: forestall.AgentFeatureVersion,
		Federates: true, Deltas: true, Complete: true, Epochs: map[string]uint64{},
	}
	for _, r := range n.current.Load().Message().GetResources() {
		if r.GetOwn() {
			group := r.GetResource().GetGroup()
			epoch, held := n.guard.state(forestall.GroupID(group))
			h.Epochs[group], h.Holdings = epoch, append(h.Holdings, &forestallpb.Holding{Resource: r.GetResource(), Spec: r.GetSpec(), Writes: held.Epoch})
		}
	}
	return h
}
