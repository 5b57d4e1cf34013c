// Package monitoring receives alerts from Alertmanager, lists scrape targets for
// Prometheus, relays its scrapes of agents, relays metric histories between agents, collects the
// servers' certificates, and runs the cluster checks of `forestall doctor`.
package monitoring

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/url"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/net/expiry"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/alerting"
	"github.com/forestall/forestall/server/internal/forecasts"
	"github.com/forestall/forestall/server/internal/groupstatus"
	"github.com/forestall/forestall/server/internal/inbox"
	"github.com/forestall/forestall/server/internal/peers"
)

const (
	maxReceivedAlerts = 2000 // per request
	maxIgnoredReasons = 100
)

// Service implements the Monitoring service of a datacenter.
type Service struct {
	forestallpb.UnimplementedMonitoringServer
	forestallpb.UnimplementedServerCertificatesServer
	ID   forestall.ServerID
	Raft interface {
		State() fsm.State
		Servers() []consensus.Server
		Leader() (forestall.ServerID, string)
	}
	Agents interface {
		ClockOffset(forestall.NodeID) (_ time.Duration, connected bool)
		SecurityOf(forestall.NodeID) (_ uint64, rootWorkloads bool)
	}
	Gossip interface {
		Members() []gossip.Member
		Ping(gossip.Member) error
	}
	Evidence *evidence.Store
	Inbox    *inbox.Inbox
	Identity *tlsx.Keeper
	Peers    *peers.Pool
	Log      *slog.Logger
	Fleet    func() forecasts.Fleet
	TLSFiles []expiry.Setting // those of this server's configuration
	Renewals expiry.Renewals

	Status     *groupstatus.Cache
	Protection func() func(forestall.Group) forestall.Protection
	// UnfinishedRotations returns the names of a group's secrets whose previous value is still valid.
	UnfinishedRotations func(forestall.GroupSpec) []string
	FileReceivers       int // the alert receivers in this server's configuration

	checking singleflight.Group
	scrapes  atomic.Int32
	scraped  atomic.Pointer[time.Time] // when this server's own metrics were last read
	relays   relayLimit
	files    expiry.Files
}

// ReceiveAlerts passes alerts from Alertmanager to the inbox.
func (s *Service) ReceiveAlerts(ctx context.Context, r *forestallpb.ReceiveAlertsRequest) (*forestallpb.ReceiveAlertsResponse, error) {
	if n := len(r.GetAlerts()); n > maxReceivedAlerts {
		return nil, &forestall.FieldError{Field: "alerts", Value: fmt.Sprint(n), Remedy: fmt.Sprintf("send at most %d at a time; see Alertmanager's group_by", maxReceivedAlerts)}
	}
	out, state := &forestallpb.ReceiveAlertsResponse{}, s.Raft.State()
	var denied error
	for _, a := range r.GetAlerts() {
		err := errors.New("it is one of Forestall's own alerts")
		if a.GetLabels()[alerting.ClusterLabel] == "" {
			err = s.Inbox.Receive(state, inbox.Alert{
				Labels: a.GetLabels(), Summary: a.GetSummary(), Sender: rpc.CallerOf(ctx).Name, Firing: a.GetFiring(), Received: time.Now(), Ends: convert.FromTime(a.GetEndsAt()),
			})
		}
		switch {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case err == nil:
			out.Accepted++
		case errors.Is(err, forestall.ErrPermissionDenied):
			denied = err
		case len(out.Ignored) < maxIgnoredReasons:
			out.Ignored = append(out.Ignored, fmt.Sprintf("%.128q: %v", a.GetLabels()["alertname"], err))
		}
	}
	if denied != nil {
		return nil, denied // Alertmanager logs only errors
	}
	s.Log.Debug("received alerts", "accepted", out.Accepted, "ignored", out.Ignored)
	return out, nil
}

// ListScrapeTargets uses this server's copy of the state, so it works without a quorum.
func (s *Service) ListScrapeTargets(_ context.Context, r *forestallpb.ListScrapeTargetsRequest) (*forestallpb.ListScrapeTargetsResponse, error) {
	state, port := s.Raft.State(), r.GetPort()
	if state.ClusterID() == "" { // an empty list would make Prometheus drop its targets
		return nil, fmt.Errorf("this server has not loaded the cluster state yet: %w", forestall.ErrUnavailable)
	}
	if port > math.MaxUint16 || port == 0 && r.GetKind() == "nodes" {
		return nil, &forestall.FieldError{Field: "port", Value: fmt.Sprint(port), Remedy: "give the exporter's port, such as 9100"}
	}
	out := &forestallpb.ListScrapeTargetsResponse{}
	add := func(address string, labels map[string]string) {
		if port != 0 {
			address = net.JoinHostPort(peers.Host(address), fmt.Sprint(port))
		}
		out.Targets = append(out.Targets, &forestallpb.ScrapeTarget{Address: address, Labels: labels})
	}
	switch r.GetKind() {
	case "servers":
		for _, server := range s.Raft.Servers() {
			add(server.Address, map[string]string{"forestall_server": string(server.ID)})
		}
	case "agents":
		if port != 0 {
			return nil, &forestall.FieldError{Field: "port", Value: fmt.Sprint(port), Remedy: "omit it; agents are scraped through the server's API port"}
		}
		return s.agentTargets()
	case "nodes":
		for n := range state.Nodes() {
			add(n.Address, map[string]string{inbox.NodeLabel: string(n.ID), "forestall_environment": string(n.Environment)})
		}
	case "workloads":
		for res := range state.Resources() {
			g, _ := state.Group(res.Group)
			address, metrics := res.Address, forestall.MetricsSpec{Path: "/metrics"}
			if port == 0 {
				if n, _ := state.Node(res.Node); g.Spec.IsWorker() {
					address = n.Address
				}
				address, metrics = g.Spec.MetricsAddress(address), g.Spec.Metrics
			}
			if address != "" && res.ShouldRun() {
				add(address, workloadLabels(res, metrics))
			}
		}
	default:
		return nil, &forestall.FieldError{Field: "kind", Value: r.GetKind(), Remedy: "use servers, agents, workloads or nodes"}
	}
	return out, nil
}

func workloadLabels(r forestall.Resource, metrics forestall.MetricsSpec) map[string]string {
	labels := map[string]string{
		"forestall_group": string(r.Group), inbox.ResourceLabel: string(r.ID), inbox.NodeLabel: string(r.Node), "forestall_environment": string(r.Environment),
		"__meta_forestall_role": string(r.Role), // not a target label, because a move would start new series
	}
	if metrics.Scheme != "" {
		labels["__scheme__"] = metrics.Scheme
	}
	if u, err := url.Parse(metrics.Path); err == nil {
		labels["__metrics_path__"] = u.Path
		for name, values := range u.Query() {
			labels["__param_"+name] = values[0]
		}
	}
	return labels
}
