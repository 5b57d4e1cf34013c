package server

import (
	"context"
	"path/filepath"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/net/expiry"
	"github.com/forestall/forestall/server/internal/access"
	"github.com/forestall/forestall/server/internal/admission"
	"github.com/forestall/forestall/server/internal/approvals"
	"github.com/forestall/forestall/server/internal/auditor"
	"github.com/forestall/forestall/server/internal/backend"
	"github.com/forestall/forestall/server/internal/hostjoin"
	"github.com/forestall/forestall/server/internal/membership"
	"github.com/forestall/forestall/server/internal/migrate"
	"github.com/forestall/forestall/server/internal/monitoring"
	"github.com/forestall/forestall/server/internal/trust"
)

// api is the API of a datacenter. Each embedded component implements its own calls.
type api struct {
	*backend.Backend
	*admission.Gate
	*trust.Enrollment
	*trust.Rotation
	rpc.AdmissionBackend
	*access.Authenticator
	*approvals.Store
	*auditor.Auditor
	rpc.FederationBackend
	rpc.NotificationBackend
	rpc.SecretBackend

	members    *membership.Members
	monitoring *monitoring.Service
	webURL     string
}

func (s *Server) api() api {
	return api{
		Backend: backend.New(s.replica, backend.Config{Members: s.members, Revoked: s.access.IsRevoked, CrossSite: s.federation}),
		Gate:    s.gate, Enrollment: s.enrollment, Rotation: s.rotation, Authenticator: s.access, Store: s.approvals, Auditor: s.audit,
		AdmissionBackend:  &hostjoin.Service{Raft: s.node, CA: s.keys.Bundle, Servers: s.replica.Addresses, RemoveServer: s.members.RemoveServer},
		FederationBackend: s.federation, NotificationBackend: s.notifier, SecretBackend: s.secrets, members: s.members, webURL: s.cfg.webURL(),
		monitoring: &monitoring.Service{
			ID: s.cfg.ID, Raft: s.node, Agents: s.replica.Agents, Evidence: s.replica.Evidence, Gossip: s.gossip, Inbox: &s.replica.Inbox, Identity: s.keys.Identity, Peers: s.peers, Log: s.log,
			Fleet: s.replica.Fleet, TLSFiles: s.cfg.tlsFiles(), Renewals: expiry.Renewals{Path: filepath.Join(s.cfg.DataDir, expiry.RenewalsFile)},
			UnfinishedRotations: s.secrets.Unfinished,
		},
	}
}

func (a api) RemoveServer(ctx context.Context, w rpc.Write, id forestall.ServerID) error {
	return a.members.RemoveServer(ctx, w, id)
}

func (a api) RaiseFeatureVersion(ctx context.Context, w rpc.Write) (*forestallpb.RaiseFeatureVersionResponse, error) {
	return migrate.Raise(ctx, a.members.Raft, w, a.members.SupportedVersion(ctx))
}

func (a api) Monitoring() forestallpb.MonitoringServer { return a.monitoring }

func (a api) ServerCertificates() forestallpb.ServerCertificatesServer { return a.monitoring }

func (a api) FetchHistory(ctx context.Context, r *forestallpb.FetchHistoryRequest) (*forestallpb.FetchHistoryResponse, error) {
	return a.monitoring.FetchHistory(ctx, rpc.CallerOf(ctx), r)
}

func (a api) WebURL() string { return a.webURL }
