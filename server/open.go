package server

import (
	"cmp"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/host/origin"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/version"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/access"
	"github.com/forestall/forestall/server/internal/admission"
	"github.com/forestall/forestall/server/internal/approvals"
	"github.com/forestall/forestall/server/internal/auditor"
	"github.com/forestall/forestall/server/internal/federation"
	"github.com/forestall/forestall/server/internal/membership"
	"github.com/forestall/forestall/server/internal/peers"
	"github.com/forestall/forestall/server/internal/replica"
	"github.com/forestall/forestall/server/internal/sealed"
	"github.com/forestall/forestall/server/internal/secrets"
	"github.com/forestall/forestall/server/internal/trust"
	"github.com/forestall/forestall/server/port"
)

// open locks the data directory, and opens the port, the Raft log and gossip.
func open(cfg Config, log *slog.Logger, parts Parts) (_ *Server, err error) {
	if err := cfg.Check(); err != nil {
		return nil, err
	}
	if err := cfg.CheckDataDir(); err != nil {
		return nil, err
	}
	parts.Webhooks = cmp.Or(parts.Webhooks, http.DefaultClient)
	s := &Server{cfg: cfg, parts: parts, log: log, registry: prometheus.NewRegistry()}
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
	if s.use, err = checkOrigin(cfg.DataDir, origin.Current(peers.Host(cfg.advertise())), cfg.advertise(), s.respondsAt, log); err != nil {
		return nil, err
	}
	s.registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	if err := s.assemble(); err != nil {
		return nil, err
	}
	pc := port.Config{
		Listen: cfg.Listen, Advertise: cfg.advertise(), Identity: s.keys.Identity, AdmitRaft: s.members.AdmitRaft, CheckDialed: s.members.RejectRemoved,
		Extension: s.federation.Network(), Log: log, Metrics: s.registry, Dial: parts.Dial,
	}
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
			peers.TagStops: fmt.Sprint(s.use.Stops),
		},
		Join: cfg.Join, Snapshot: filepath.Join(cfg.DataDir, "serf"), Log: log, OnEvent: s.onGossip,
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

// assemble creates and connects the server's components. The Raft log and gossip are not open
// yet, so a component must not use them before it runs.
func (s *Server) assemble() (err error) {
	cfg, log := s.cfg, s.log
	s.replica, err = replica.New(replica.Config{
		ID: cfg.ID, Newest: s.parts.Newest, Alive: s.Alive, Peers: s.peers, Registry: s.registry, Log: log,
		Servers:       func() []string { return s.replica.Addresses() },
		FailureDomain: func(id forestall.ServerID) []string { return s.members.FailureDomain(id) },
		CrossSite:     func() fsm.State { return s.federation.State() },
		Applied: func(events []forestall.Event) {
			s.audit.RecordEvents(events)
			s.federation.LocalChanged()
		},
	})
	if err != nil {
		return err
	}
	s.node = s.replica.Raft
	s.keys.State = func() fsm.State { return s.node.State() }
	s.members = &membership.Members{
		ID: cfg.ID, Address: cfg.advertise(), DataDir: cfg.DataDir, Expect: cfg.BootstrapExpect, Raft: s.node, Peers: s.peers, Keys: s.keys, Log: log,
		Newest: s.parts.newest(),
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
	s.replica.Agents.KeyGeneration = func() uint64 { return s.keys.Current().Generation }
	s.sealed = &sealed.Store{Raft: s.node, Keys: s.keys.Current}
	s.secrets = &secrets.Service{Raft: s.node, Sealed: s.sealed, Agents: s.replica.Agents, Log: log}
	s.replica.Agents.SecretsVersion = s.secrets.Version
	s.replica.Agents.Receipt = s.keys.Receipt
	s.replica.Agents.ValidEpochs = s.replica.Leases.ValidEpochs
	s.federation = federation.New(s.replica, federation.Config{
		Cluster: s.keys.Cluster(), DataDir: cfg.DataDir, Address: cfg.advertise(),
		Witness: cfg.Witness, JoinToken: cfg.JoinToken, Servers: cfg.Servers,
		Identity: s.keys.Identity, CA: s.keys.Bundle, Tokens: s.enrollment, Audit: s.audit.RecordEvents, Signer: s.keys,
		Dial: s.parts.Dial, Raft: s.parts.FederationRaft,
	})
	s.replica.Leases.AssumedRenewed = s.federation.NoteRenewal
	s.notifier = s.newNotifier()
	s.replica.Agents.TaskDone = s.notifier.NoteTask
	s.gate = &admission.Gate{
		ID: cfg.ID, Raft: s.node, Agents: s.replica.Agents, Owners: &s.replica.Owners, Peers: s.peers, ReadReceipt: s.keys.ReadReceipt,
		Leading: s.replica.Leases.Leading, Tap: s.federation.Relay().Tap, Log: log,
	}
	s.rotation = &trust.Rotation{
		ID: cfg.ID, Keys: s.keys, Raft: s.node, Peers: s.peers, Agents: s.replica.Agents, Lacking: s.federation.Lacking, ExposedTo: s.members.ExposedTo,
		RequiresApproval: s.approvals.ApprovalRequired, OIDCIssuer: cfg.OIDC.Issuer, Log: log,
		Alive: func(id forestall.NodeID) bool { n, _ := s.replica.Evidence.Node(id, time.Now()); return n.Alive },
	}
	return nil
}
