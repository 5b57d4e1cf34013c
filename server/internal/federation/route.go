package federation

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/internal/federation/wan"
)

// Datacenter implements rpc.FederationBackend.
func (p *Participant) Datacenter() string { return p.name() }

// Route implements rpc.FederationBackend. A call about a cross-site group goes to the leader of
// the federation log.
func (p *Participant) Route(ctx context.Context, datacenter, method string, req any) (grpc.ClientConnInterface, error) {
	s := p.local.Raft.State()
	here := datacenter == "" || datacenter == p.name()
	if here && s.Federation().ID == "" {
		return nil, nil
	}
	supported := slices.Contains(crossSiteMethods, path.Base(method))
	switch {
	case datacenter == sites.LogName && !supported:
		return nil, errDatacenterOnly(path.Base(method))
	case here && !(supported && p.isCrossSite(s, req)):
		return nil, nil
	case !here && (datacenter != sites.LogName || s.Federation().ID == ""):
		return p.toDatacenter(datacenter)
	}
	if r, ok := req.(*forestallpb.GetGroupRequest); ok && r.GetConsistency() != string(rpc.Linearizable) && p.leader().Address == "" {
		conn, err := p.network.Client(wan.Log, p.name(), p.cfg.Address)
		return lastKnown{conn}, err
	}
	if r, ok := req.(interface{ GetConsistency() string }); ok && r.GetConsistency() == string(rpc.Stale) {
		return p.network.Client(wan.Log, p.name(), p.cfg.Address)
	}
	if r, renews := req.(*forestallpb.RenewRequest); renews {
		return p.routeRenewal(ctx, r)
	}
	return p.toLeader(wan.Log)
}

// isCrossSite reports whether a request is about a cross-site group.
func (p *Participant) isCrossSite(s fsm.State, req any) bool {
	var name string
	switch r := req.(type) {
	case *forestallpb.PlanRequest:
		return s.Shares(forestall.GroupID(r.GetGroup())) || s.Shares(forestall.GroupID(r.GetSpec().GetId()))
	case *forestallpb.ApplyGroupRequest:
		return s.Shares(forestall.GroupID(r.GetSpec().GetId()))
	case *forestallpb.ClearStormRequest:
		_, own := s.Environment(forestall.EnvironmentID(r.GetEnvironment()))
		return !own && p.State().DatacenterOf(forestall.EnvironmentID(r.GetEnvironment())) != ""
	case *forestallpb.StartEnvironmentMoveRequest, *forestallpb.GetEnvironmentMoveRequest, *forestallpb.CancelEnvironmentMoveRequest:
		return p.foreignMove(s, req)
	case *forestallpb.GetNodeRequest:
		_, own := s.Node(forestall.NodeID(r.GetId()))
		_, shared := p.State().Node(forestall.NodeID(r.GetId()))
		return !own && shared
	case interface{ GetGroup() string }:
		return s.Shares(forestall.GroupID(r.GetGroup()))
	case interface{ GetId() string }:
		name = r.GetId()
	case interface{ GetSubject() string }:
		name = r.GetSubject()
	case interface {
		GetScope() string
		GetName() string
	}:
		if scope := forestall.ScopeKind(r.GetScope()); scope == forestall.ScopeGroup || scope == forestall.ScopeResource {
			name = r.GetName()
		}
	}
	// An operation may be too new for this server's copy, but its ID starts with its group.
	return !hasObject(s, name) && (hasObject(p.State(), name) ||
		slices.ContainsFunc(s.SharedGroups(), func(g forestall.GroupID) bool { return strings.HasPrefix(name+"-", string(g)+"-") }) && !p.isFollower())
}

// isFollower reports whether another server leads this datacenter. This server may then lack
// local objects, so the leader must decide.
func (p *Participant) isFollower() bool {
	leader, _ := p.local.Raft.Leader()
	return leader != "" && leader != p.local.ID
}

func hasObject(s fsm.State, name string) bool {
	_, group := s.Group(forestall.GroupID(name))
	_, resource := s.Resource(forestall.ResourceID(name))
	_, operation := s.Operation(forestall.OperationID(name))
	_, decision := s.Decision(forestall.DecisionID(name))
	return group || resource || operation || decision
}

// toDatacenter returns a connection to the API of another datacenter.
func (p *Participant) toDatacenter(name string) (grpc.ClientConnInterface, error) {
	if p.record().Datacenter(name) == nil {
		return nil, fmt.Errorf("datacenter %q: %w; see forestall federation status", name, forestall.ErrUnknown)
	}
	for _, m := range p.alive() {
		if m.Datacenter != name {
			continue
		}
		if conn, err := p.network.Client(wan.API, name, m.Address); err != nil || conn.GetState() != connectivity.TransientFailure {
			return conn, err
		}
	}
	return nil, fmt.Errorf("%w: datacenter %s is unreachable from %s", forestall.ErrUnavailable, name, p.name())
}
