// Package rpc is the gRPC surface of a server: who may call what (access.go),
// what every call goes through (intercept.go), how a follower hands a call to
// the leader (forward.go), and the handlers, which check what a request shows by
// itself, ask a Backend and translate. It decides nothing about groups, holds
// no state of the cluster and knows neither Raft nor TLS.
package rpc

import (
	"context"
	"iter"
	"time"

	"google.golang.org/grpc"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// Consistency says how fresh a read must be.
type Consistency string

// The three kinds of read.
const (
	Default      Consistency = "default"      // a leader that has committed in its term
	Linearizable Consistency = "linearizable" // leadership confirmed by a quorum after the request arrived
	Stale        Consistency = "stale"        // whatever this server has
)

// State is one immutable version of what is agreed; sequences are in the order
// of ids. fsm.State is one.
type State interface {
	Index() uint64
	ClusterID() string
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
}

// Live is what a server sees and nobody replicates. On a follower scores,
// evidence, reports and routes are empty.
type Live interface {
	Score(forestall.ResourceID) (forestall.FailureScore, bool)
	Evidence(forestall.ResourceID) []forestall.Evidence
	Observed(forestall.ResourceID) (forestall.Observed, bool)
	// Needless is empty on a follower, as scores are.
	Needless(forestall.GroupID) forestall.NeedlessMoves
	// Waiting says what an operation waits for now; empty: it does not.
	Waiting(forestall.OperationID) string
	Node(forestall.NodeID) NodeLive
	// RouteFaults is every route that a node does not offer, though it should.
	RouteFaults() []forestall.RouteFault
	// Routers is what each node's router last said of a group's route.
	Routers(forestall.GroupID) map[forestall.NodeID]forestall.RouterStatus
	// Near is the part, in percent, of what the routers of each environment were asked of
	// late that is done there; empty unless the group prefers that, and on a follower.
	Near(forestall.GroupID) map[forestall.EnvironmentID]float64
	Servers() []Server
	Status() Status
}

// NodeLive is what is seen of a node. The zero value: nothing.
type NodeLive struct {
	Alive      bool // gossip
	Connected  bool // its stream reaches this server
	LastReport time.Time
}

// Server is one member of the Raft cluster, as this server sees it.
type Server struct {
	ID        forestall.ServerID `json:"id"`
	Address   string             `json:"address"`
	Leader    bool               `json:"leader"`
	Voter     bool               `json:"voter"`
	Alive     *bool              `json:"alive,omitempty"`   // by gossip; nil: it never heard of it
	Healthy   *bool              `json:"healthy,omitempty"` // alive and in contact with the leader; nil: only a leader measures it
	LastIndex uint64             `json:"last_index"`
	Version   string             `json:"version"`
	// ClockOffset is its clock minus the leader's; 0: not measured.
	ClockOffset forestall.Duration `json:"clock_offset,omitempty"`
}

// Status is what this server knows about its cluster.
type Status struct {
	Leader       forestall.ServerID // empty when there is none
	Term         uint64
	Server       forestall.ServerID // this one
	Version      string             // of this one
	QuorumAtRisk bool               // one more server lost would stop decisions
	QuorumLost   bool               // no leader, and no majority: nothing is decided
	Alerts       []forestall.Alert  // that fire: what a human should know now
	Rules, Known uint32             // that the cluster goes by, and the newest that this one knows
	Agreed       string             // the only first member list that this one makes a cluster with; empty: none yet
}

// Leads reports that the server which answers leads: agents report to it alone.
func (s Status) Leads() bool { return s.Leader != "" && s.Leader == s.Server }

// Removal is a node to forget.
type Removal struct {
	Node forestall.NodeID
	Lost bool // its host is lost, on the caller's word, whatever others see of what was on it
}

// Write is what every change bears.
type Write struct {
	Caller       Caller
	RequestID    string // the same id gives the same answer; empty: not deduplicated
	Etag         uint64 // index the object must have; 0: do not compare
	ValidateOnly bool   // all checks, no change
	Reason       string // for the audit log
}

// Applied is what became of a group's spec.
type Applied struct {
	Group      forestall.Group
	Departures []string           // from the defaults, each as path: value (default value)
	Plan       forestall.Decision // what the planner would do under the new spec, now
}

// Deleted is what becomes of a group's resources.
type Deleted struct {
	Resources []forestall.Resource // that the group had
	Operation forestall.Operation  // that stops them; its ID is empty where there is none
}

// Accepted is what becomes of a group after servers took up an older state.
type Accepted struct {
	Cause    string // which state that was; empty: there is nothing to accept
	Findings []forestall.Finding
	Epoch    uint64
}

// Models are what is known of models at Index.
type Models struct {
	All    []JudgedModel
	Alarms []forestall.Alarm
	Index  uint64
}

// JudgedModel is a model with how it did.
type JudgedModel struct {
	forestall.Model
	Tally  forestall.Tally `json:"tally"`
	Acting forestall.Tally `json:"acting"`          // of the model that makes the score, over the same time
	Lacks  string          `json:"lacks,omitempty"` // what keeps it from being promoted, in words
}

// Ask is an operation wanted by a person. Empty fields are for the server to choose.
type Ask struct {
	Group       forestall.GroupID
	Kind        forestall.OperationKind
	Source      forestall.ResourceID
	Destination forestall.ResourceID
	Environment forestall.EnvironmentID
	Weights     map[forestall.ResourceID]int // redirect: percent by resource
	Alone       bool                         // of a move: the rest of the unit stays
	Rollout     *forestall.RolloutSpec
	Undo        bool // of a rollout: the server chooses what it brings
}

// Explanation is a decision with what stands behind it.
type Explanation struct {
	Decision  forestall.Decision
	Identical bool   // the re-run on the stored snapshot gave the same bytes
	Planner   string // version that re-ran it
	Scores    []forestall.FailureScore
	Operation *forestall.Operation // the one that it started; nil when none
}

// Watching is what a watcher wants.
type Watching struct {
	After  uint64            // revision; 0: from now on
	Group  forestall.GroupID // empty: all
	Scores bool              // scores too, as they change
}

// Item is one of three: an event, a score, or the word that the history after
// the asked revision is gone (Resync, the revision to go on from).
type Item struct {
	Event  *forestall.Event
	Score  *forestall.FailureScore
	Resync uint64
}

// Backend is the server behind the API. Its methods return errors that wrap the
// sentinels of package forestall; all may be called concurrently. Objects have
// been validated by themselves before; what only the state knows is its affair.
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
}

// Reader provides the cluster state and the server's own status.
type Reader interface {
	// Serves is nil unless this server must not answer any more, whoever asks.
	Serves() error
	// Revoked reports whether the access of a person was revoked, as far as this
	// server knows.
	Revoked(c Caller) bool
	// Read returns a state as fresh as c asks, within ctx's deadline, or
	// ErrNotLeader (default and linearizable, on a follower).
	Read(ctx context.Context, c Consistency) (State, error)
	Live() Live
	// LeaderConn gives the connection to the leader; self when that is us, or
	// ErrNoLeader.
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
	// StartOperation gives the operation, and the decision with all its guards,
	// also beside ErrRefused and ErrBusy.
	StartOperation(context.Context, Write, Ask) (forestall.Operation, forestall.Decision, error)
	ApproveOperation(context.Context, Write, forestall.OperationID) (forestall.Operation, error)
	// PauseOperation is for a rollout; ApproveOperation lets it go on.
	PauseOperation(context.Context, Write, forestall.OperationID) (forestall.Operation, error)
	CancelOperation(context.Context, Write, forestall.OperationID) (forestall.Operation, error)
}

// ModelStore manages prediction models and the outcomes that rate them.
type ModelStore interface {
	// MarkOutcome labels an operation that has ended, a recommendation, or an alarm, by its
	// id. The answer says which, and has the whole outcome.
	MarkOutcome(ctx context.Context, w Write, subject string, label forestall.OutcomeLabel) (string, forestall.Outcome, error)
	// Models are those that are known, each with how it did here, and the alarms by which
	// that was told, newest first.
	Models(context.Context, Consistency) (Models, error)
	// AddModel takes a file of forestall backtest --train.
	AddModel(ctx context.Context, w Write, file []byte) (JudgedModel, error)
	// PromoteModel and DemoteModel give the model as it is then.
	PromoteModel(ctx context.Context, w Write, version string) (JudgedModel, error)
	DemoteModel(ctx context.Context, w Write, version string) (JudgedModel, error)
}

// Membership removes nodes and servers, and transfers leadership.
type Membership interface {
	RemoveNode(context.Context, Write, Removal) error
	RemoveServer(context.Context, Write, forestall.ServerID) error
	// TransferLeadership hands the leadership to a server, or to any when empty,
	// and returns the new leader.
	TransferLeadership(context.Context, Write, forestall.ServerID) (forestall.ServerID, error)
}

// HoldWriter sets and clears pause, maintenance, the kill switch and storm mode.
type HoldWriter interface {
	// SetHold fills in actor and times: the hold ends after lasts, or never when 0.
	SetHold(ctx context.Context, w Write, h forestall.Hold, lasts time.Duration) (forestall.Hold, error)
	LiftHold(context.Context, Write, forestall.Mode, forestall.ScopeKind, string) error
	ClearStorm(context.Context, Write, forestall.EnvironmentID) error
}

// TokenIssuer creates and revokes join tokens.
type TokenIssuer interface {
	// CreateToken returns the token and its secret, which nobody can ask for again.
	// Only a token for a person has a name.
	CreateToken(ctx context.Context, w Write, role, name string, env forestall.EnvironmentID, ttl time.Duration) (forestall.JoinToken, string, error)
	RevokeToken(context.Context, Write, string) error
}

// Restorer saves and restores snapshots, and completes a recovery.
type Restorer interface {
	// SaveSnapshot calls send with the parts of a file, in order.
	SaveSnapshot(ctx context.Context, w Write, send func([]byte) error) error
	StageSnapshot(ctx context.Context, w Write, id string, part int, data []byte) error
	// RestoreSnapshot gives what is in the file of those parts, and what is otherwise by
	// it, in words.
	RestoreSnapshot(ctx context.Context, w Write, id string, parts int, sum []byte) (forestall.Snapshot, []string, error)
	// AcceptGroup gives what is known of the group, also beside ErrRefused.
	AcceptGroup(context.Context, Write, forestall.GroupID) (Accepted, error)
	WaiveNode(context.Context, Write, forestall.NodeID) error
}

// Planner previews and explains decisions.
type Planner interface {
	// Plan says what the planner would do now for group (all when empty), under
	// spec instead of the stored one when that is not nil.
	Plan(ctx context.Context, group forestall.GroupID, spec *forestall.GroupSpec) ([]forestall.Decision, uint64, error)
	// Explain takes a group's or a decision's id.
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
	// Enroll is asked by anybody who has a token; from is the peer's address.
	Enroll(ctx context.Context, from string, req *forestallpb.EnrollRequest) (*forestallpb.EnrollResponse, error)
	// AgentStream is the node's own stream; its end is the connection's end.
	AgentStream(node forestall.NodeID, stream forestallpb.AgentLink_ConnectServer) error
	// Renew answers only after a quorum confirmed leadership that was asked for
	// after the call.
	Renew(ctx context.Context, node forestall.NodeID, req *forestallpb.RenewRequest) (*forestallpb.RenewResponse, error)
}
