// Package server assembles a Forestall server from Raft, gossip, the gRPC and REST
// APIs, and the reconcile loop that runs on the leader. Decisions are made by pure
// functions in packages scheduler and operation.
package server

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/forestall/forestall"
	apihttp "github.com/forestall/forestall/api/http"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/netlimit"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/provider"
	"github.com/forestall/forestall/internal/spec/conf"
	"github.com/forestall/forestall/internal/version"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/access"
	"github.com/forestall/forestall/server/internal/admission"
	"github.com/forestall/forestall/server/internal/alerting"
	"github.com/forestall/forestall/server/internal/approvals"
	"github.com/forestall/forestall/server/internal/auditor"
	"github.com/forestall/forestall/server/internal/federation"
	"github.com/forestall/forestall/server/internal/membership"
	"github.com/forestall/forestall/server/internal/peers"
	"github.com/forestall/forestall/server/internal/raftlog"
	"github.com/forestall/forestall/server/internal/replica"
	"github.com/forestall/forestall/server/internal/trust"
	"github.com/forestall/forestall/server/port"
)

// Server is one running server.
type Server struct {
	cfg        Config
	log        *slog.Logger
	registry   *prometheus.Registry
	keys       *trust.Keys
	enrollment *trust.Enrollment
	rotation   *trust.Rotation
	audit      *auditor.Auditor
	access     *access.Authenticator
	approvals  *approvals.Store
	port       *port.Port
	replica    *replica.Replica
	node       *raftlog.Log // of replica
	gossip     *gossip.Gossip
	peers      *peers.Pool
	webhooks   *http.Client

	members *membership.Members
	gate    *admission.Gate
	lock    io.Closer // of the data directory

	ui       fs.FS
	provider provider.Func

	federation *federation.Participant
}

// Parts lets in-process tests replace a server's external dependencies. The zero value
// uses the real ones.
type Parts struct {
	// Dial connects to other servers. The default is TCP.
	Dial   func(ctx context.Context, network, address string) (net.Conn, error)
	Port   func(*port.Config)
	Raft   func(*consensus.Config)
	Gossip func(*gossip.Config)
	// FederationRaft is like Raft, for the federation log.
	FederationRaft func(*consensus.Config)
	// Webhooks is the client that posts alerts. The default is http.DefaultClient.
	Webhooks *http.Client
	// UI holds the files of the web UI. If it is nil, the server has no UI.
	UI fs.FS
	// Provider replaces the host providers of all environments.
	Provider provider.Func
}

// Run serves until ctx is done or a fatal error occurs. A leader transfers leadership
// before it stops. A server whose Raft log or vote may be corrupt rejoins under a new
// ID.
func Run(ctx context.Context, cfg Config, log *slog.Logger, parts Parts) error {
	cfg = cfg.asWitness()
	for {
		now := cfg.withSeeds().present()
		s, err := open(now, log, parts)
		if err == nil {
			err = s.run(ctx)
		}
		switch {
		case errors.Is(err, consensus.ErrReopen):
			log.Warn("reopening the Raft log", "node", now.ID, "reason", err)
		case errors.Is(err, consensus.ErrPossiblyCorrupt):
			log.Error("Raft state may be corrupt; this server will rejoin under a new ID", "node", now.ID, "err", err)
			if err := succeed(ctx, cfg.withSeeds(), now, log, parts, err); err != nil || ctx.Err() != nil {
				return err
			}
		default:
			return err
		}
	}
}

func open(cfg Config, log *slog.Logger, parts Parts) (_ *Server, err error) {
	if err := cfg.Check(); err != nil {
		return nil, err
	}
	s := &Server{
		cfg: cfg, log: log, registry: prometheus.NewRegistry(), ui: parts.UI, provider: parts.Provider,
		webhooks: cmp.Or(parts.Webhooks, http.DefaultClient),
	}
	var undo []func()
	defer func() {
		if err != nil {
			for _, f := range slices.Backward(undo) {
				f()
			}
		}
	}()
	if s.keys, err = trust.Load(cfg.tlsDir(), cfg.ID, log); err != nil {
		return nil, err
	}
	if s.lock, err = ownDataDir(cfg.DataDir, cfg.ID, s.keys.Cluster()); err != nil {
		return nil, err
	}
	undo = append(undo, func() { _ = s.lock.Close() })
	s.keys.CertifyAddresses(cfg.hosts)
	s.peers = peers.NewPool(s.keys.Identity.Credentials(), parts.Dial)
	s.registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	s.replica, err = replica.New(replica.Config{
		ID: cfg.ID, Alive: s.Alive, Peers: s.peers, Registry: s.registry, Log: log,
		Servers:   func() []string { return s.replica.Addresses() },
		CrossSite: func() fsm.State { return s.federation.State() },
		Applied: func(events []forestall.Event) {
			s.audit.RecordEvents(events)
			s.federation.LocalChanged()
		},
	})
	if err != nil {
		return nil, err
	}
	s.node = s.replica.Raft
	s.keys.State = func() fsm.State { return s.node.State() }
	s.members = &membership.Members{
		ID: cfg.ID, Address: cfg.advertise(), DataDir: cfg.DataDir, Expect: cfg.BootstrapExpect, Raft: s.node, Peers: s.peers, Keys: s.keys, Log: log,
	}
	s.audit = auditor.New(auditor.Config{
		ID: cfg.ID, Dir: filepath.Join(cfg.DataDir, "audit"), Retention: cfg.AuditRetention.D(),
		Servers: func() []consensus.Server { return s.node.Servers() }, Serves: s.members.Serves, Peers: s.peers, Log: log,
	})
	s.access = &access.Authenticator{
		Identity: s.keys.Identity, Raft: s.node, Removed: s.members.Removed, Unauthenticated: s.audit.RecordUnauthenticated,
		SSO: cfg.OIDC.client(), Roles: cfg.OIDC.roles(),
	}
	s.approvals = &approvals.Store{Raft: s.node, Roles: cfg.OIDC.roles()}
	s.enrollment = &trust.Enrollment{Keys: s.keys, Raft: s.node, Servers: s.replica.Addresses, Gossip: s.members.GossipAddresses, Log: log}
	s.replica.Agents.KeyGeneration, s.replica.Agents.ValidEpochs = func() uint64 { return s.keys.Current().Generation }, s.replica.Leases.ValidEpochs
	pc := port.Config{Listen: cfg.Listen, Advertise: cfg.advertise(), Identity: s.keys.Identity, AdmitRaft: s.members.AdmitRaft, Log: log, Metrics: s.registry, Dial: parts.Dial}
	s.federation = federation.New(s.replica, federation.Config{
		Name: s.keys.Cluster(), DataDir: cfg.DataDir, Address: cfg.advertise(),
		Witness: cfg.Witness, JoinToken: cfg.JoinToken, Servers: cfg.Servers,
		Identity: s.keys.Identity, CA: s.keys.Bundle, Tokens: s.enrollment, Audit: s.audit.RecordEvents,
		Dial: parts.Dial, Raft: parts.FederationRaft,
	})
	s.replica.Leases.AssumedRenewed = s.federation.NoteRenewal
	s.gate = &admission.Gate{ID: cfg.ID, Raft: s.node, Agents: s.replica.Agents, Owners: &s.replica.Owners, Leading: s.replica.Leases.Leading, Tap: s.federation.Relay().Tap, Log: log}
	s.rotation = &trust.Rotation{
		ID: cfg.ID, Keys: s.keys, Raft: s.node, Peers: s.peers, Agents: s.replica.Agents, Lacking: s.federation.Lacking, ExposedTo: s.members.ExposedTo,
		RequiresApproval: s.approvals.ApprovalRequired, OIDCIssuer: cfg.OIDC.Issuer, Log: log,
	}
	pc.Extension = s.federation.Network()
	if parts.Port != nil {
		parts.Port(&pc)
	}
	if s.port, err = port.Listen(pc); err != nil {
		return nil, err
	}
	undo = append(undo, func() { _ = s.port.Close() })
	rc := consensus.Config{
		ID: cfg.ID, Dir: filepath.Join(cfg.DataDir, "raft"), Storage: consensus.Storage(cfg.Storage), Profile: consensus.Profile(cfg.Profile), Log: log, Metrics: s.registry,
		Stream: s.port.StreamLayer(), Locate: s.members.Locate, Liveness: s, OnApply: s.replica.OnApply,
	}
	if parts.Raft != nil {
		parts.Raft(&rc)
	}
	if err = s.replica.Open(rc); err != nil {
		return nil, err
	}
	undo = append(undo, func() { _ = s.node.Close() })
	gc := gossip.Config{
		Name: peers.ServerName(cfg.ID), Cluster: s.keys.Cluster(), Bind: cfg.Gossip, Advertise: cfg.GossipAdvertise, Host: cfg.advertise(), Key: s.keys.GossipKey(),
		Tags: map[string]string{
			gossip.TagRole: tlsx.RoleServer, gossip.TagID: string(cfg.ID), gossip.TagAPI: cfg.advertise(),
			peers.TagExpect: fmt.Sprint(cfg.BootstrapExpect), peers.TagVersion: version.String(), peers.TagDomain: strings.Join(cfg.FailureDomain, "/"),
		},
		Join: cfg.Join, Snapshot: filepath.Join(cfg.DataDir, "serf"), Log: log, OnEvent: s.gossiped,
	}
	if parts.Gossip != nil {
		parts.Gossip(&gc)
	}
	if s.gossip, err = gossip.Open(gc); err != nil {
		return nil, err
	}
	s.members.Gossip = s.gossip
	return s, nil
}

func (s *Server) run(ctx context.Context) error {
	defer s.lock.Close() //nolint:errcheck // nothing is written to it
	defer s.audit.Flush()
	secret := make([]byte, 16)
	if _, err := rand.Read(secret); err != nil {
		return err
	}
	gateway := hex.EncodeToString(secret)
	grpcServer, health := rpc.New(rpc.Config{Backend: s.api(), Identify: s.access.Identify, GatewaySecret: gateway, Log: s.log, Metrics: s.registry})
	handler, err := apihttp.New(apihttp.Config{
		GRPC: grpcServer, UI: s.ui, SessionCookie: s.access.SessionCookie(),
		OnBehalf: func(ctx context.Context, r *http.Request) (context.Context, bool) {
			c, ok := s.access.CallerOf(r)
			return rpc.Gateway(ctx, gateway, c), ok
		},
		MayView: func(r *http.Request) error { c, _ := s.access.CallerOf(r); return c.MayView() },
		Ready:   s.ready,
		Metrics: promhttp.HandlerFor(s.registry, promhttp.HandlerOpts{}),
		Schemas: map[string][]byte{"group": conf.Schema("group"), "environment": conf.Schema("environment")},
		Log:     s.log,
	})
	if err != nil {
		return err
	}
	s.log.Info("starting server", "node", s.cfg.ID, "peer", s.port.Addr().String())
	serving, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	defer context.AfterFunc(ctx, func() { defer end(); s.leave() })()
	g, ctx := errgroup.WithContext(serving)
	g.Go(func() error { return handler.Run(ctx) })
	g.Go(func() error { return s.port.Serve(ctx, grpcServer, handler) })
	g.Go(func() error { return s.gossip.Run(ctx) })
	g.Go(func() error { s.federation.Run(ctx, grpcServer); return nil })
	g.Go(func() error { return s.members.Bootstrap(ctx) })
	g.Go(func() error { return s.members.WatchRemoval(ctx) })
	g.Go(func() error { s.members.LocateServers(ctx); return nil })
	g.Go(func() error { s.keys.RenewOwn(ctx, s.members.Serves); return nil })
	g.Go(func() error { return s.keys.Follow(ctx, s.gossip) })
	g.Go(func() error { s.audit.Write(ctx); return nil })
	g.Go(func() error { s.audit.Replicate(ctx); return nil })
	g.Go(func() error { return s.tellHealth(ctx, health) })
	g.Go(func() error { return s.node.Run(ctx, s.lead) })
	g.Go(func() error { <-ctx.Done(); s.peers.Close(); return nil })
	g.Go(func() error { s.replica.ReplicateHistory(ctx); return nil })
	for _, to := range s.cfg.Alertmanagers {
		g.Go(func() error { return s.notifyAlertmanager(ctx, to) })
	}
	if s.cfg.Web.Listen != "" {
		g.Go(func() error { return s.serveWeb(ctx, handler) })
	}
	if s.cfg.Metrics != "" {
		g.Go(func() error { return s.plainMetrics(ctx) })
	}
	return g.Wait()
}

// leave has another server lead, if this one does: it is stopped on purpose, and
// an election would cost the others seconds. Without a peer that can, or with a
// disk that hangs, it gives up after leaveTimeout.
func (s *Server) leave() {
	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	if err := s.node.TransferLeadership(ctx, ""); err != nil && !errors.Is(err, forestall.ErrNotLeader) {
		s.log.Warn("failed to transfer leadership before stopping; the other servers will hold an election", "err", err)
	}
}

const leaveTimeout = 2 * time.Second

// plainMetrics serves /metrics without a certificate, on loopback only.
func (s *Server) plainMetrics(ctx context.Context) error {
	host, _, err := net.SplitHostPort(s.cfg.Metrics)
	if err != nil || host != "localhost" && !net.ParseIP(host).IsLoopback() {
		return fmt.Errorf("metrics: %s: use a loopback address, because this endpoint has no authentication", s.cfg.Metrics)
	}
	l, err := net.Listen("tcp", s.cfg.Metrics)
	if err != nil {
		return err
	}
	srv := netlimit.Server(withProfiles(promhttp.HandlerFor(s.registry, promhttp.HandlerOpts{MaxRequestsInFlight: 4})))
	stop := context.AfterFunc(ctx, func() { _ = srv.Close() })
	defer stop()
	if err := srv.Serve(netlimit.Listener(l, 64, nil)); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// ready says what is missing before this server can answer.
func (s *Server) ready(context.Context) error {
	if err := s.members.Serves(); err != nil {
		return err
	}
	if id, _ := s.node.Leader(); id == "" {
		return forestall.ErrNoLeader
	}
	return nil
}

// tellHealth keeps gRPC's health service as ready says.
func (s *Server) tellHealth(ctx context.Context, h *health.Server) error {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		now := grpc_health_v1.HealthCheckResponse_SERVING
		if s.ready(ctx) != nil {
			now = grpc_health_v1.HealthCheckResponse_NOT_SERVING
		}
		h.SetServingStatus("", now)
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

func (s *Server) notifyAlertmanager(ctx context.Context, to Webhook) error {
	return alerting.NotifyAlertmanager(ctx, alerting.AlertmanagerConfig{
		Receiver: alerting.Receiver(to), Client: s.webhooks, Server: s.cfg.ID, Cluster: s.keys.Cluster(), Link: s.cfg.webURL() + "/ui/",
		Raft: s.node, QuorumLost: func() bool { return s.replica.Quorum().Lost() && s.members.Serves() == nil }, WriteAlerts: s.replica.WriteAlerts,
		Metrics: s.replica.AlertMetrics, Log: s.log,
	})
}

// Alive reports whether gossip considers a server alive.
func (s *Server) Alive(id forestall.ServerID) bool { return s.members.Alive(id) }
