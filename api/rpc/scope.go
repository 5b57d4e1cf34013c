package rpc

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// Limited reports whether c has the given access only for some groups or environments.
func (c Caller) Limited(need Access) bool {
	return !c.hasRole(need, func(b forestall.RoleBinding) bool { return !b.Limited() })
}

// hasRole reports whether c is unrestricted, or has a role with at least the needed access
// level that is either unlimited or satisfies covers.
func (c Caller) hasRole(need Access, covers func(forestall.RoleBinding) bool) bool {
	return c.Scope == nil || slices.ContainsFunc(c.Scope.Roles, func(b forestall.RoleBinding) bool {
		return Access(b.Role).level() >= need.level() && (!b.Limited() || covers(b))
	})
}

// Sees reports whether c may read a group. It is for services whose responses this package cannot filter.
func (c Caller) Sees(s State, id forestall.GroupID) bool { return c.sees(s, id) }

// sees reports whether c may read a group.
func (c Caller) sees(s State, id forestall.GroupID) bool {
	return c.hasRole(Viewer, func(b forestall.RoleBinding) bool { return limitedRole{b, s, c.Datacenter}.group(string(id)) })
}

// newScope returns the scope of a new token, or nil if its role is not limited.
func newScope(role string, groups, environments []string) (*forestall.AccessScope, error) {
	b := forestall.RoleBinding{Role: role, Groups: groups, Environments: environments}
	if !b.Limited() {
		return nil, nil
	}
	if err := b.Check(); err != nil {
		return nil, err
	}
	return &forestall.AccessScope{Roles: []forestall.RoleBinding{b}}, nil
}

// checkScope returns an error unless one of c's roles covers all that the request affects.
func checkScope(c Caller, need Access, s State, method string, req proto.Message) error {
	if need == noAuth || strings.HasPrefix(method, "/grpc.") || c.hasRole(need, func(b forestall.RoleBinding) bool { return limitedRole{b, s, c.Datacenter}.covers(req) }) {
		return checkHostNames(c, need, s, req)
	}
	call := strings.TrimSpace(path.Base(method) + " " + targetOf(req))
	return fmt.Errorf("%s: %w: the access of %s is limited to: %s", call, forestall.ErrPermissionDenied, c.Name, c.Scope)
}

// limitedRole authorizes requests for a role that is limited to certain groups or
// environments.
type limitedRole struct {
	forestall.RoleBinding
	state State
	home  string // the caller's datacenter, if the call came through a federation
}

// federationLog is the cluster ID of the federation log, which names every environment as
// DATACENTER.ENVIRONMENT.
const federationLog = "federation"

// HasEnvironment reports whether the role covers an environment. A name in a role means the
// environment of the user's own datacenter, unless it has the form DATACENTER.ENVIRONMENT.
func (l limitedRole) HasEnvironment(id forestall.EnvironmentID) bool {
	if len(l.Environments) == 0 || id == "" {
		return l.RoleBinding.HasEnvironment(id)
	}
	here := l.state.DatacenterName()
	home, qualified := cmp.Or(l.home, here), string(id)
	switch _, exists := l.state.Environment(id); {
	case l.home != "" && here == federationLog:
		if !exists { // a request may omit the caller's datacenter
			qualified = home + "." + qualified
		}
	case exists || !strings.Contains(qualified, "."):
		qualified = here + "." + qualified
	}
	if name, own := strings.CutPrefix(qualified, home+"."); own && l.RoleBinding.HasEnvironment(forestall.EnvironmentID(name)) {
		return true
	}
	return slices.ContainsFunc(l.Environments, func(pattern string) bool {
		matches, _ := path.Match(pattern, qualified) // an invalid pattern matches nothing
		return matches && strings.Contains(pattern, ".")
	})
}

// covers reports whether the role permits req. Request types that are not listed are denied.
// Responses are filtered separately.
func (l limitedRole) covers(req proto.Message) bool {
	switch r := req.(type) {
	case *forestallpb.GetStatusRequest, *forestallpb.ListEnvironmentsRequest, *forestallpb.ListGroupsRequest, *forestallpb.ListGroupSummariesRequest,
		*forestallpb.ListNodesRequest, *forestallpb.GetNodeRequest, *forestallpb.ListServersRequest, *forestallpb.ListHoldsRequest,
		*forestallpb.ListModelsRequest, *forestallpb.GetModelRequest, *forestallpb.ListDriversRequest, *forestallpb.ParseGroupDocumentRequest,
		*forestallpb.GetIdentityRequest, *forestallpb.CreateSignInCodeRequest, *forestallpb.SignOutRequest, *forestallpb.GetSecurityStatusRequest,
		*forestallpb.GetFederationRequest, *forestallpb.GetEnvironmentMoveRequest, *forestallpb.ListEnvironmentMovesRequest,
		*forestallpb.PlanEnvironmentLossRequest, *forestallpb.GetNodeHistoryRequest,
		*forestallpb.ListApprovalsRequest, *forestallpb.ReviewApprovalRequest, // their handlers check the scope of each request
		*forestallpb.ListChecksRequest,    // its handler checks only the role's groups
		*forestallpb.ReceiveAlertsRequest: // each group's spec names who may send its alerts
		return true
	case *forestallpb.ListOperationsRequest, *forestallpb.ListResourcesRequest, *forestallpb.ListDecisionsRequest,
		*forestallpb.ListEventsRequest, *forestallpb.WatchRequest, *forestallpb.GetCostRequest, *forestallpb.ListForecastsRequest, *forestallpb.ListNoticesRequest:
		return textOf(r, "group") == "" || l.group(textOf(r, "group"))
	case *forestallpb.GetGroupRequest, *forestallpb.GetGroupDocumentRequest, *forestallpb.DeleteGroupRequest, *forestallpb.AcceptGroupRequest:
		return l.group(textOf(r, "id"))
	case *forestallpb.GetHistoryRequest, *forestallpb.GetLogsRequest, *forestallpb.ListProbeResultsRequest:
		return l.group(textOf(r, "group"))
	case *forestallpb.ListSecretsRequest:
		return r.GetGroup() == "" || l.group(r.GetGroup())
	case *forestallpb.GetIncidentRequest, // incidents and secrets outlast their group
		*forestallpb.CreateSecretRequest, *forestallpb.RevealSecretRequest, *forestallpb.RotateSecretRequest, *forestallpb.DeleteSecretRequest:
		return l.secrets(textOf(r, "group"))
	case *forestallpb.ApplyGroupRequest:
		return l.spec(r.GetSpec()) && !l.inheritsSecrets(r.GetSpec().GetId())
	case *forestallpb.PlanRequest:
		return (r.GetGroup() == "" || l.group(r.GetGroup())) && (r.GetSpec() == nil || l.spec(r.GetSpec()))
	case *forestallpb.PlanCostRequest:
		return l.covers(&forestallpb.PlanRequest{Group: r.GetGroup(), Spec: r.GetSpec()})
	case *forestallpb.StartOperationRequest:
		return l.start(r)
	case *forestallpb.GetOperationRequest, *forestallpb.ApproveOperationRequest, *forestallpb.PauseOperationRequest, *forestallpb.CancelOperationRequest:
		op, ok := l.state.Operation(forestall.OperationID(textOf(r, "id")))
		return ok && l.group(string(op.Group))
	case *forestallpb.ExplainRequest:
		d, _ := l.state.Decision(forestall.DecisionID(r.GetSubject()))
		return l.group(cmp.Or(string(d.Group), r.GetSubject()))
	case *forestallpb.MarkOutcomeRequest:
		op, _ := l.state.Operation(forestall.OperationID(r.GetSubject()))
		d, _ := l.state.Decision(forestall.DecisionID(r.GetSubject()))
		return l.group(string(cmp.Or(op.Group, d.Group)))
	case *forestallpb.GetResourceRequest:
		return l.resource(r.GetId())
	case *forestallpb.SetHoldRequest, *forestallpb.LiftHoldRequest:
		return l.hold(forestall.ScopeKind(textOf(r, "scope")), textOf(r, "name"))
	case *forestallpb.ApplyEnvironmentRequest, *forestallpb.ClearStormRequest, *forestallpb.CreateHostRequest:
		return l.wholeEnvironment(textOf(r, "environment"))
	case *forestallpb.StartEnvironmentMoveRequest, *forestallpb.CancelEnvironmentMoveRequest:
		return l.move(textOf(r, "environment"), textOf(r, "node"))
	case *forestallpb.DeleteEnvironmentRequest:
		return l.wholeEnvironment(r.GetId())
	}
	return false
}

// group reports whether the role covers a group's name and, if the group exists, its home
// environment.
func (l limitedRole) group(id string) bool {
	g, exists := l.state.Group(forestall.GroupID(id))
	return id != "" && l.HasGroup(forestall.GroupID(id)) && (!exists || l.HasEnvironment(g.Spec.Home))
}

func (l limitedRole) resource(id string) bool {
	r, ok := l.state.Resource(forestall.ResourceID(id))
	return ok && l.group(string(r.Group))
}

func (l limitedRole) wholeEnvironment(id string) bool {
	if l.home == "" && l.RoleBinding.HasEnvironment(forestall.EnvironmentID(id)) { // it may be about to be created
		return len(l.Groups) == 0
	}
	return len(l.Groups) == 0 && l.HasEnvironment(forestall.EnvironmentID(id))
}

func (l limitedRole) node(id string) bool {
	n, _ := l.state.Node(forestall.NodeID(id))
	return l.HasEnvironment(n.Environment)
}

// spec reports whether the role may apply a group spec. The role must cover every environment
// in which the group runs or would run, because a spec decides which programs run there. It
// must also cover the groups in depends_on, which move with this one.
func (l limitedRole) spec(spec *forestallpb.GroupSpec) bool {
	ok := l.group(spec.GetId()) && l.HasEnvironment(forestall.EnvironmentID(spec.GetHome()))
	for _, rule := range spec.GetStandbys() {
		ok = ok && l.HasEnvironment(forestall.EnvironmentID(rule.GetEnvironment()))
	}
	for _, e := range spec.GetLibvirt().GetMigration().GetEnvironments() {
		ok = ok && l.HasEnvironment(forestall.EnvironmentID(e))
	}
	for _, r := range l.state.ResourcesOf(forestall.GroupID(spec.GetId())) {
		ok = ok && l.HasEnvironment(r.Environment)
	}
	for _, id := range spec.GetListen().GetNodes() {
		ok = ok && l.node(id)
	}
	for _, id := range spec.GetDependsOn() {
		ok = ok && l.group(id)
	}
	eachMessage(spec.ProtoReflect(), func(m proto.Message) { // such as an adopted server
		ok = ok && (textOf(m, "node") == "" || l.node(textOf(m, "node")))
	})
	return ok
}

// start reports whether the role may start an operation. Every environment in the group's spec
// is permitted as a destination, so that a group's operator can always fail it over.
func (l limitedRole) start(r *forestallpb.StartOperationRequest) bool {
	g, _ := l.state.Group(forestall.GroupID(r.GetGroup()))
	g.Spec.Confined = true
	permitted := func(to forestall.EnvironmentID) bool { return to == "" || l.HasEnvironment(to) || g.Spec.Reaches(to) }
	destination, _ := l.state.Node(forestall.NodeID(r.GetNode()))
	ok := l.group(r.GetGroup()) && permitted(forestall.EnvironmentID(r.GetEnvironment())) && permitted(destination.Environment)
	if kind := forestall.OperationKind(r.GetKind()); !r.GetAlone() && (kind == forestall.Switchover || kind == forestall.Failback) {
		for _, id := range l.state.Units()[g.Spec.ID] {
			ok = ok && l.group(string(id))
		}
	}
	return ok
}

func (l limitedRole) hold(scope forestall.ScopeKind, name string) bool {
	switch scope {
	case forestall.ScopeGroup:
		return l.group(name)
	case forestall.ScopeResource:
		return l.resource(name)
	case forestall.ScopeEnvironment:
		return l.wholeEnvironment(name)
	case forestall.ScopeNode:
		return len(l.Groups) == 0 && l.node(name)
	}
	return false
}
