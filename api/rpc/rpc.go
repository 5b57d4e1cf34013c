// Package rpc implements the gRPC API.
//
// It authorizes calls (access.go), applies limits and records metrics (intercept.go),
// and forwards calls from followers to the leader (forward.go). The handlers validate
// each request, call a [Backend] and convert the result. The package holds no cluster
// state and does not depend on Raft or TLS.
package rpc

import (
	"context"
	"iter"
	"time"

	"google.golang.org/grpc"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// Consistency specifies how up to date a read must be.
type Consistency string

// Read consistency levels.
const (
	Default      Consistency = "default"      // served by a leader that has committed an entry in its term
	Linearizable Consistency = "linearizable" // leadership confirmed by a quorum after the request arrived
	Stale        Consistency = "stale"        // served from any server's local state
)

// State is an immutable version of the replicated state. Sequences are ordered by ID.
// fsm.State implements it.
type State interface {
	Index() uint64
	ClusterID() string
	DatacenterName() string
	Environment(forestall.EnvironmentID) (forestall.Environment, bool)
	Environments() iter.Seq[forestall.Environment]
	Node(forestall.NodeID) (forestall.Node, bool)
	Nodes() iter.Seq[forestall.Node]
	Group(forestall.GroupID) (forestall.Group, bool)
	Groups() iter.Seq[forestall.Group]
	Resource(forestall.ResourceID) (forestall.Resource, bool)
	Resources() iter.Seq[forestall.Resource]
	ResourcesOf(forestall.GroupID) []forestall.Resource
	Units() map[forestall.GroupID][]forestall.GroupID
	Operation(forestall.OperationID) (forestall.Operation, bool)
	Operations() iter.Seq[forestall.Operation]
	OperationsOf(forestall.GroupID) []forestall.Operation
	Decision(forestall.DecisionID) (forestall.Decision, bool)
	Decisions() iter.Seq[forestall.Decision]
	DecisionsOf(forestall.GroupID) []forestall.Decision
	HoldsAt(time.Time) []forestall.Hold
	Storms() []forestall.Storm
	Tokens() iter.Seq[forestall.JoinToken]
	Alert(key string) (forestall.Alert, bool)
	HasSecrets(forestall.GroupID) bool
	LeaseTTL(forestall.Group) time.Duration
}

// Live is a server's in-memory, unreplicated view of the cluster. Scores, evidence,
// agent reports and router status are empty on followers.
type Live interface {
	Score(forestall.ResourceID) (forestall.FailureScore, bool)
	Evidence(forestall.ResourceID) []forestall.Evidence
	Observed(forestall.ResourceID) (forestall.Observed, bool)
	// Needless returns a group's false-positive move statistics.
	Needless(forestall.GroupID) forestall.FalsePositiveMoves
	// Waiting returns what an operation is waiting for, or "" if it is not waiting.
	Waiting(forestall.OperationID) string
	// Checks returns the canary checks of the step that an operation is running.
	Checks(forestall.OperationID) []forestall.CanaryCheck
	// Load compares a group's demand with its capacity.
	Load(forestall.GroupID) *forestallpb.GroupLoad
	// KeptFilesOf and KeptFilesOn list files that may have no other copy. The warning is set if
	// a replacement would lack the files of the group's instances.
	KeptFilesOf(forestall.Group) (_ []*forestallpb.KeptFiles, warning string)
	KeptFilesOn(forestall.NodeID) []*forestallpb.KeptFiles
	Node(forestall.NodeID) NodeLive
	// RouteFaults returns the routes that nodes are failing to serve.
	RouteFaults() []forestall.RouteFault
	// Routers returns each router's last reported status for a group.
	Routers(forestall.GroupID) map[forestall.NodeID]forestall.RouterStatus
	// AllRouters includes the routers without traffic, which Routers may omit.
	AllRouters(forestall.GroupSpec) map[forestall.NodeID]forestall.RouterStatus
	// Near returns, per environment, the percentage of recent traffic that was served
	// locally. It is empty unless the group uses locality-aware routing.
	Near(forestall.GroupID) map[forestall.EnvironmentID]float64
	Servers() []Server
	Status() Status
}

// NodeLive is a node's liveness. The zero value means that it has not been seen.
type NodeLive struct {
	Alive      bool // according to gossip
	Connected  bool // its agent is connected to this server
	LastReport time.Time
	Host       *forestall.HostReport // nil if the agent is not reporting to this server
	Version    string                // release of the connected agent
	FenceAgent string                // fence agent that can power off the node
	FenceError string                // why the fence device failed its last use
	// Power and PowerDetail describe a host that is powered off, or is being powered on.
	Power, PowerDetail string

	Watchdog       string // state of self-fencing
	WatchdogDetail string

	ShuttingDown bool // the host is handing over its work

	UsedSlots int                    // including those of cross-site groups
	Usage     *forestallpb.NodeUsage // nil if the agent is not reporting it to this server
}

// Server is one member of the Raft cluster, as this server sees it.
type Server struct {
	ID        forestall.ServerID `json:"id"`
	Address   string             `json:"address"`
	Leader    bool               `json:"leader"`
	Voter     bool               `json:"voter"`
	Alive     *bool              `json:"alive,omitempty"`   // according to gossip; nil if never seen
	Healthy   *bool              `json:"healthy,omitempty"` // alive and in contact with the leader; nil when reported by a follower
	LastIndex uint64             `json:"last_index"`
	Version   string             `json:"version"`
	// ClockOffset is the server's clock minus the leader's, or 0 if not measured.
	ClockOffset forestall.Duration `json:"clock_offset,omitempty"`
	// WriteError is why the server cannot write its Raft log, or empty.
	WriteError string `json:"write_error,omitempty"`
	// Installation identifies the installation that is this member, once it has stored the Raft log.
	Installation string `json:"installation,omitempty"`
}

// Status is the cluster's status as seen by the responding server.
type Status struct {
	Leader       forestall.ServerID // empty when there is none
	Term         uint64
	Server       forestall.ServerID // ID of the responding server
	Version      string             // software version of the responding server
	QuorumAtRisk bool               // losing one more server would lose quorum
	QuorumLost   bool               // there is no leader and no majority, so no changes are possible
	Alerts       []forestall.Alert  // currently firing alerts
	Rules, Known uint32             // cluster feature version, and the highest that this server supports
	Agreed       string             // initial member list that this server agreed to bootstrap with, if any
}

// Leads reports whether the responding server is the leader. Agents report only to the
// leader.
func (s Status) Leads() bool { return s.Leader != "" && s.Leader == s.Server }

// Removal is a request to remove a node.
type Removal struct {
	Node forestall.NodeID
	Lost bool // the operator declares the host lost, overriding signs that it is running
}

// Write holds the parameters common to all write requests.
type Write struct {
	Caller       Caller
	RequestID    string // repeating an ID returns the original result; empty disables deduplication
	Etag         uint64 // expected index of the object; 0 skips the check
	ValidateOnly bool   // run all checks without making the change
	Strict       bool   // reject values that are probably mistakes, instead of warning
	Reason       string // for the audit log
	// Scope limits the role of a token that the request creates.
	Scope *forestall.AccessScope
}

// Applied is the result of applying a group spec.
type Applied struct {
	Group      forestall.Group
	Departures []string           // non-default settings, each as "path: value (default value)"
	Plan       forestall.Decision // what the planner would do under the new spec, now
	// CrossSite is true if the group has just entered the federation log, whose leader has no
	// reports about it yet. Plan is then empty.
	CrossSite bool
	Exposure  string // see forestall.Protection; set only with CrossSite
	// Warnings describes settings that were accepted, but are probably mistakes or do not have their full effect.
	Warnings []string
	// Unchanged is true if the group already had the spec, so nothing was stored.
	Unchanged bool
}

// Deleted is the result of deleting a group.
type Deleted struct {
	Resources []forestall.Resource // the group's resources
	Operation forestall.Operation  // operation that stops the resources; its ID is empty if there is none
}

// Accepted is the result of accepting a group's running state after a recovery.
type Accepted struct {
	Cause    string // cause of the recovery; empty if there is nothing to accept
	Findings []forestall.Finding
	Epoch    uint64
}

// Models lists the prediction models and their positive predictions at Index.
type Models struct {
	All    []JudgedModel
	Alarms []forestall.Alarm
	Index  uint64
}

// JudgedModel is a model with its accuracy statistics.
type JudgedModel struct {
	forestall.Model
	Tally  forestall.Tally `json:"tally"`
	Acting forestall.Tally `json:"acting"`          // statistics of the base model over the same period
	Lacks  string          `json:"lacks,omitempty"` // why the model cannot be promoted, if it cannot
}

// Ask is a request for a manual operation. The server chooses values for empty fields.
type Ask struct {
	Group       forestall.GroupID
	Kind        forestall.OperationKind
	Source      forestall.ResourceID
	Destination forestall.ResourceID
	Environment forestall.EnvironmentID
	Weights     map[forestall.ResourceID]int // for a redirect: percentage of traffic per resource
	Alone       bool                         // for a move: leave dependent groups where they are
	Rollout     *forestall.RolloutSpec
	Undo        bool // for a rollout: roll back to the previous release
	// AcceptDataLoss and PoweredOff are those of forestall.ManualFailover. A planned move also takes AcceptDataLoss.
	AcceptDataLoss bool
	PoweredOff     forestall.NodeID
	Node           forestall.NodeID // destination of a VM
	Signal         string           // selects a remedy command
	// Target is the recovery target of a restore.
	Target *forestall.RestoreTarget
}

// Explanation is a decision with its supporting data.
type Explanation struct {
	Decision  forestall.Decision
	Identical bool   // rerunning the planner on the stored snapshot gave an identical result
	Planner   string // planner version used for the rerun
	Scores    []forestall.FailureScore
	Operation *forestall.Operation // operation that the decision started, or nil
}

// Watching contains the parameters of a watch.
type Watching struct {
	After  uint64            // resume after this revision; 0 means new events only
	Group  forestall.GroupID // empty means all groups
	Scores bool              // also stream score changes
}

// Item is one watch message: an event, a score or a resync. Resync means that the
// requested history is no longer available, and holds the revision at which the stream
// continues.
type Item struct {
	Event  *forestall.Event
	Score  *forestall.FailureScore
	Resync uint64
}

// Backend is the server behind the API. Its methods must be safe for concurrent use
// and return errors that wrap the sentinels of package forestall. Arguments are
// already validated, except for checks that need the cluster state.
type Backend interface {
	Reader
	SpecWriter
	OperationRunner
	ModelStore
	Membership
	HoldWriter
	TokenIssuer
	Restorer
	Planner
	EventSource
	AgentHandler
	ProtectionReporter
	StateReporter
	Diagnoser
	ConsoleBackend
	CostBackend
	DiscoveryBackend
	FederationBackend
	FleetBackend
	ForecastBackend
	IncidentBackend
	LogBackend
	ScoringBackend
	proposalBackend
	Moves() EnvironmentMover
}

// DatacenterBackend implements the services that a datacenter has and the federation log lacks.
type DatacenterBackend interface {
	AdmissionBackend
	NotificationBackend
	SecretBackend
	SecurityBackend
	Monitoring() forestallpb.MonitoringServer
	ServerCertificates() forestallpb.ServerCertificatesServer
}

// Reader provides the cluster state and the server's own status.
type Reader interface {
	// Serves returns an error if this server must reject all calls.
	Serves() error
	// Revoked reports whether a user's access is revoked in this server's local state.
	Revoked(c Caller) bool
	// Read returns the state at consistency level c. Followers return ErrNotLeader for
	// every level except Stale.
	Read(ctx context.Context, c Consistency) (State, error)
	Live() Live
	// LeaderConn returns a connection to the leader, or ErrNoLeader. self is true if this
	// server is the leader.
	LeaderConn(ctx context.Context) (conn grpc.ClientConnInterface, self bool, err error)
}

// SpecWriter changes environments and groups.
type SpecWriter interface {
	ApplyEnvironment(context.Context, Write, forestall.Environment) (forestall.Environment, error)
	DeleteEnvironment(context.Context, Write, forestall.EnvironmentID) error
	ApplyGroup(context.Context, Write, forestall.GroupSpec) (Applied, error)
	DeleteGroup(context.Context, Write, forestall.GroupID, forestall.Disposition) (Deleted, error)
}

// OperationRunner starts and controls operations for an operator.
type OperationRunner interface {
	// StartOperation returns the new operation and its decision. The decision, with all
	// guards, is also returned with ErrRefused and ErrBusy.
	StartOperation(context.Context, Write, Ask) (forestall.Operation, forestall.Decision, error)
	ApproveOperation(context.Context, Write, forestall.OperationID) (forestall.Operation, error)
	// PauseOperation pauses a rollout. ApproveOperation resumes it.
	PauseOperation(context.Context, Write, forestall.OperationID) (forestall.Operation, error)
	CancelOperation(context.Context, Write, forestall.OperationID) (forestall.Operation, error)
}

// ModelStore manages prediction models and the outcomes that rate them.
type ModelStore interface {
	// MarkOutcome labels a finished operation, a recommendation or a positive prediction.
	// It returns the ID of the labelled record and the outcome.
	MarkOutcome(ctx context.Context, w Write, subject string, label forestall.OutcomeLabel) (string, forestall.Outcome, error)
	// Models returns the registered models with their accuracy on this cluster, and the
	// underlying predictions, newest first.
	Models(context.Context, Consistency) (Models, error)
	// AddModel adds a model file written by forestall backtest --train.
	AddModel(ctx context.Context, w Write, file []byte) (JudgedModel, error)
	// PromoteModel and DemoteModel return the updated model.
	PromoteModel(ctx context.Context, w Write, version string) (JudgedModel, error)
	DemoteModel(ctx context.Context, w Write, version string) (JudgedModel, error)
}

// Membership manages nodes and servers.
type Membership interface {
	RemoveNode(context.Context, Write, Removal) error
	RemoveServer(context.Context, Write, forestall.ServerID) error
	// TransferLeadership hands the leadership to a server, or to any when empty,
	// and returns the new leader.
	TransferLeadership(context.Context, Write, forestall.ServerID) (forestall.ServerID, error)
	RaiseFeatureVersion(context.Context, Write) (*forestallpb.RaiseFeatureVersionResponse, error)
	// PowerOnNode returns once the request is committed. noAutostart confirms that no former writer
	// starts when the host boots.
	PowerOnNode(ctx context.Context, w Write, node forestall.NodeID, noAutostart bool) error
	// DiscardKeptFiles returns when the node's agent has deleted the files.
	DiscardKeptFiles(ctx context.Context, w Write, node forestall.NodeID, id string) (*forestallpb.KeptFiles, error)
}

// HoldWriter sets and clears pause, maintenance, the kill switch and storm mode.
type HoldWriter interface {
	// SetHold stores h with its actor and times filled in. The hold expires after lasts,
	// or never if that is 0.
	SetHold(ctx context.Context, w Write, h forestall.Hold, lasts time.Duration) (forestall.Hold, error)
	LiftHold(context.Context, Write, forestall.Mode, forestall.ScopeKind, string) error
	ClearStorm(context.Context, Write, forestall.EnvironmentID) error
}

// TokenIssuer creates and revokes join tokens.
type TokenIssuer interface {
	// CreateToken returns a new token and its secret, which cannot be retrieved later.
	// Only user tokens have a name.
	CreateToken(ctx context.Context, w Write, role, name string, env forestall.EnvironmentID, ttl time.Duration) (forestall.JoinToken, string, error)
	// RevokeToken also revokes the tokens that depend on this one, and returns their IDs.
	RevokeToken(context.Context, Write, string) ([]string, error)
}

// Restorer saves and restores snapshots, and completes a recovery.
type Restorer interface {
	// SaveSnapshot calls send with the parts of a file, in order.
	SaveSnapshot(ctx context.Context, w Write, send func([]byte) error) error
	StageSnapshot(ctx context.Context, w Write, id string, part int, data []byte) error
	// RestoreSnapshot restores the staged file. It returns a summary of the file and
	// descriptions of the changes.
	RestoreSnapshot(ctx context.Context, w Write, id string, parts int, sum []byte) (forestall.Snapshot, []string, error)
	// AcceptGroup accepts a group's running state. The findings are also returned with
	// ErrRefused.
	AcceptGroup(context.Context, Write, forestall.GroupID) (Accepted, error)
	WaiveNode(context.Context, Write, forestall.NodeID) error
}

// Planner previews and explains decisions.
type Planner interface {
	// Plan returns the planner's current decisions for group, or for all groups if it is
	// empty. A non-nil spec is used in place of the stored one.
	Plan(ctx context.Context, group forestall.GroupID, spec *forestall.GroupSpec) ([]forestall.Decision, uint64, error)
	// Explain explains a decision, given its ID or its group's ID.
	Explain(ctx context.Context, subject string) (Explanation, error)
}

// EventSource lists and streams events.
type EventSource interface {
	// Events returns at most limit events after a revision, oldest first.
	Events(ctx context.Context, after uint64, group forestall.GroupID, limit int) ([]forestall.Event, uint64, error)
	// Watch calls send, from one goroutine, until ctx ends or send fails.
	Watch(ctx context.Context, w Watching, send func(Item) error) error
}

// AgentHandler handles enrollment, agent streams and lease renewals.
type AgentHandler interface {
	// Enroll exchanges a join token for a certificate. from is the client's address.
	Enroll(ctx context.Context, from string, req *forestallpb.EnrollRequest) (*forestallpb.EnrollResponse, error)
	// AgentStream serves a node's stream until the agent disconnects.
	AgentStream(node forestall.NodeID, stream forestallpb.AgentLink_ConnectServer) error
	// Renew renews a writer's lease. It must first confirm leadership with a quorum, in a
	// round that starts after the call.
	Renew(ctx context.Context, node forestall.NodeID, req *forestallpb.RenewRequest) (*forestallpb.RenewResponse, error)
	// KeepLeases applies the rules of Renew to each message of a node's stream.
	KeepLeases(node forestall.NodeID, stream forestallpb.AgentLink_KeepLeasesServer) error
	// FetchHistory relays metric histories between agents.
	FetchHistory(context.Context, *forestallpb.FetchHistoryRequest) (*forestallpb.FetchHistoryResponse, error)
}
