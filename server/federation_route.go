package server

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/internal/federation/wan"
)

var _ rpc.FederationBackend = api{}

// crossSiteMethods are the calls that the federation log answers.
var crossSiteMethods = strings.Fields(`
	GetStatus ListEnvironments ListNodes GetNode ListServers TransferLeadership ListEvents Watch Renew
	ListGroups GetGroup ApplyGroup DeleteGroup ListGroupSummaries GetGroupDocument GetHistory ListResources GetResource
	StartOperation ListOperations GetOperation ApproveOperation PauseOperation CancelOperation MarkOutcome
	StartEnvironmentMove GetEnvironmentMove ListEnvironmentMoves CancelEnvironmentMove
	Plan Explain ListDecisions ListHolds SetHold LiftHold ClearStorm AcceptGroup ListModels GetModel AddModel PromoteModel DemoteModel`)

// Datacenter implements rpc.FederationBackend.
func (b api) Datacenter() string { return b.federation.name }

// Route implements rpc.FederationBackend. A call about a cross-site group goes to the leader of
// the federation log.
func (b api) Route(ctx context.Context, datacenter, method string, req any) (grpc.ClientConnInterface, error) {
	f, s := b.federation, b.node.State()
	here := datacenter == "" || datacenter == f.name
	if here && s.Federation().ID == "" && !b.crossSite {
		return nil, nil
	}
	supported := slices.Contains(crossSiteMethods, path.Base(method))
	switch {
	case (b.crossSite || datacenter == sites.LogName) && !supported:
		return nil, fmt.Errorf("%w: %s is not available for the federation log; call it in a datacenter", forestall.ErrRefused, path.Base(method))
	case b.crossSite:
		renameMove(req, sites.Resolve(s, wan.Caller(ctx)))
		if r, ok := req.(*forestallpb.StartOperationRequest); ok {
			r.Environment = string(sites.Resolve(s, wan.Caller(ctx))(forestall.EnvironmentID(r.GetEnvironment())))
		}
		return nil, nil
	case here && !(supported && f.concerns(s, req)):
		return nil, nil
	case !here && (datacenter != sites.LogName || s.Federation().ID == ""):
		return f.toDatacenter(datacenter)
	}
	if r, ok := req.(*forestallpb.GetGroupRequest); ok && r.GetConsistency() != string(rpc.Linearizable) && f.leader().Address == "" {
		conn, err := f.network.Client(wan.Log, f.name, b.cfg.advertise())
		return lastKnown{conn}, err
	}
	if r, ok := req.(interface{ GetConsistency() string }); ok && r.GetConsistency() == string(rpc.Stale) {
		return f.network.Client(wan.Log, f.name, b.cfg.advertise())
	}
	if r, renews := req.(*forestallpb.RenewRequest); renews {
		return f.routeRenewal(ctx, r)
	}
	return f.toLeader(wan.Log)
}

// concerns reports whether a request is about a cross-site group.
func (f *federation) concerns(s fsm.State, req any) bool {
	var name string
	switch r := req.(type) {
	case *forestallpb.PlanRequest:
		return s.Shares(forestall.GroupID(r.GetGroup())) || s.Shares(forestall.GroupID(r.GetSpec().GetId()))
	case *forestallpb.ApplyGroupRequest:
		return s.Shares(forestall.GroupID(r.GetSpec().GetId()))
	case *forestallpb.ClearStormRequest:
		_, own := s.Environment(forestall.EnvironmentID(r.GetEnvironment()))
		return !own && f.state().DatacenterOf(forestall.EnvironmentID(r.GetEnvironment())) != ""
	case *forestallpb.StartEnvironmentMoveRequest, *forestallpb.GetEnvironmentMoveRequest, *forestallpb.CancelEnvironmentMoveRequest:
		return f.foreignMove(s, req)
	case *forestallpb.GetNodeRequest:
		_, own := s.Node(forestall.NodeID(r.GetId()))
		_, shared := f.state().Node(forestall.NodeID(r.GetId()))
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
	return !hasObject(s, name) && (hasObject(f.state(), name) ||
		slices.ContainsFunc(s.SharedGroups(), func(g forestall.GroupID) bool { return strings.HasPrefix(name+"-", string(g)+"-") }) && !f.behind())
}

// behind reports whether this server may lack local objects. The local leader then decides.
func (f *federation) behind() bool {
	leader, _ := f.local.node.Leader()
	return leader != "" && leader != f.local.cfg.ID
}

func hasObject(s fsm.State, name string) bool {
	_, group := s.Group(forestall.GroupID(name))
	_, resource := s.Resource(forestall.ResourceID(name))
	_, operation := s.Operation(forestall.OperationID(name))
	_, decision := s.Decision(forestall.DecisionID(name))
	return group || resource || operation || decision
}

// toDatacenter returns a connection to the API of another datacenter.
func (f *federation) toDatacenter(name string) (grpc.ClientConnInterface, error) {
	if f.record().Datacenter(name) == nil {
		return nil, fmt.Errorf("datacenter %q: %w; see forestall datacenter list", name, forestall.ErrUnknown)
	}
	for _, m := range f.alive() {
		if m.Datacenter != name {
			continue
		}
		if conn, err := f.network.Client(wan.API, name, m.Address); err != nil || conn.GetState() != connectivity.TransientFailure {
			return conn, err
		}
	}
	return nil, fmt.Errorf("%w: datacenter %s is unreachable from %s", forestall.ErrUnavailable, name, f.name)
}

// peerCaller identifies a server of another datacenter, with the access that its users have.
func (f *federation) peerCaller(datacenter string) (rpc.Caller, bool) {
	r := f.record()
	return rpc.Caller{Name: datacenter, Role: rpc.RoleDatacenter, Access: rpc.Access(r.Access[datacenter])}, r.Datacenter(datacenter) != nil
}
