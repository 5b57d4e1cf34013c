package federation

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/internal/backend"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/internal/federation/wan"
)

// newAPIServer returns the API of the federation log. The servers of all datacenters may
// forward calls to it, but a witness may not.
func (l *logReplica) newAPIServer() *grpc.Server {
	api, _ := rpc.New(rpc.Config{Backend: logAPI{Backend: l.backend, log: l}, Log: l.Log, Metrics: l.Registry, Identify: func(ctx context.Context) (rpc.Caller, bool) {
		d := l.participant.record().Datacenter(wan.Caller(ctx))
		return rpc.Caller{Name: wan.Caller(ctx), Role: rpc.RoleServer}, d != nil && !d.Witness
	}})
	return api
}

// crossSiteMethods are the calls that the federation log answers.
var crossSiteMethods = strings.Fields(`
	GetStatus ListEnvironments ListNodes GetNode ListServers TransferLeadership RaiseFeatureVersion ListEvents Watch Renew
	ListGroups GetGroup ApplyGroup DeleteGroup ListGroupSummaries GetGroupDocument GetHistory ListResources GetResource GetLogs ListProbeResults GetIncident
	StartOperation ListOperations GetOperation ApproveOperation PauseOperation CancelOperation MarkOutcome
	StartEnvironmentMove GetEnvironmentMove ListEnvironmentMoves CancelEnvironmentMove
	Plan Explain ListDecisions ListHolds SetHold LiftHold ClearStorm AcceptGroup ListModels GetModel AddModel PromoteModel DemoteModel`)

// logAPI is the API of the federation log. The caller's datacenter audits its calls, and
// applies its own approval policy.
type logAPI struct {
	*backend.Backend
	datacenterOnly
	log *logReplica
}

func (a logAPI) Datacenter() string { return a.log.participant.Datacenter() }

func (a logAPI) Federation() forestallpb.FederationServer {
	return forestallpb.UnimplementedFederationServer{}
}

func (a logAPI) AddCrossSite(context.Context, string, proto.Message, proto.Message) {}

// ResolveSpec qualifies environment names without a datacenter with the caller's datacenter.
func (a logAPI) ResolveSpec(ctx context.Context, spec forestall.GroupSpec) (forestall.GroupSpec, error) {
	return crossSiteSpec(a.log.Raft.State(), wan.Caller(ctx), spec)
}

// Route never forwards a call. It qualifies environment names without a datacenter with the
// caller's datacenter.
func (a logAPI) Route(ctx context.Context, _, method string, req any) (grpc.ClientConnInterface, error) {
	if !slices.Contains(crossSiteMethods, path.Base(method)) {
		return nil, errDatacenterOnly(path.Base(method))
	}
	resolve := sites.Resolve(a.log.Raft.State(), wan.Caller(ctx))
	renameMove(req, resolve)
	if r, ok := req.(*forestallpb.StartOperationRequest); ok {
		r.Environment = string(resolve(forestall.EnvironmentID(r.GetEnvironment())))
	}
	return nil, nil
}

func errDatacenterOnly(method string) error {
	return fmt.Errorf("%w: %s is not available for the federation log; call it in a datacenter", forestall.ErrRefused, method)
}

// datacenterOnly rejects the calls about credentials and servers, which package rpc requires of
// every backend.
type datacenterOnly struct{}

func (datacenterOnly) WebURL() string { return "" }

func (datacenterOnly) AgentStream(forestall.NodeID, forestallpb.AgentLink_ConnectServer) error {
	return errDatacenterOnly("AgentStream")
}

func (datacenterOnly) FetchHistory(context.Context, *forestallpb.FetchHistoryRequest) (*forestallpb.FetchHistoryResponse, error) {
	return nil, errDatacenterOnly("FetchHistory")
}

func (datacenterOnly) RemoveServer(context.Context, rpc.Write, forestall.ServerID) error {
	return errDatacenterOnly("RemoveServer")
}

func (datacenterOnly) Enroll(context.Context, string, *forestallpb.EnrollRequest) (*forestallpb.EnrollResponse, error) {
	return nil, errDatacenterOnly("Enroll")
}

func (datacenterOnly) RevokeToken(context.Context, rpc.Write, string) ([]string, error) {
	return nil, errDatacenterOnly("RevokeToken")
}

func (datacenterOnly) CreateToken(context.Context, rpc.Write, string, string, forestall.EnvironmentID, time.Duration) (forestall.JoinToken, string, error) {
	return forestall.JoinToken{}, "", errDatacenterOnly("CreateToken")
}

func (datacenterOnly) CreateAPIToken(context.Context, rpc.Write, string, rpc.Access, time.Duration) (forestall.JoinToken, string, error) {
	return forestall.JoinToken{}, "", errDatacenterOnly("CreateAPIToken")
}

func (datacenterOnly) CreateSignInCode(context.Context, rpc.Caller) (forestall.JoinToken, string, error) {
	return forestall.JoinToken{}, "", errDatacenterOnly("CreateSignInCode")
}

func (datacenterOnly) SignIn(context.Context, string) (forestall.JoinToken, string, error) {
	return forestall.JoinToken{}, "", errDatacenterOnly("SignIn")
}

// noGossip implements backend.Members for the federation log, which has no gossip data about
// servers or agents.
type noGossip struct{}

func (noGossip) Serves() error                                { return nil }
func (noGossip) Version(forestall.ServerID) string            { return "" }
func (noGossip) Installation(forestall.ServerID) string       { return "" }
func (noGossip) InGossip(forestall.ServerID) bool             { return false }
func (noGossip) ClockOffset(forestall.ServerID) time.Duration { return 0 }
func (noGossip) InitialMembers() string                       { return "" }
func (noGossip) AgentAlive(forestall.NodeID) bool             { return false }
