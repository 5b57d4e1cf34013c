package fsm

import (
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// LeaseOver is the leader's evidence that a writer's lease has expired (safety rule
// 1).
type LeaseOver struct {
	Epoch uint64 // epoch of the expired lease
	// Idle is the minimum time since the last renewal, on the leader's monotonic clock.
	Idle time.Duration
	// Withheld is a group member whose agent has stopped giving the writer peer lease
	// grants, and whose last grant has expired.
	Withheld forestall.ResourceID `json:",omitempty"`
}

// Command is a single state change. The proposer includes all timestamps, IDs, random
// choices and scores, so that Apply is deterministic.
type Command interface{ command() }

// Entry is the content of one Raft log entry. Its requests are applied in order, each
// atomically. Concurrent API writes are coalesced into one entry.
type Entry struct {
	At       time.Time // proposer's clock in UTC, or zero; see ClockTolerance
	Requests []Request
}

// Request is an atomic batch of commands. If one command is rejected, the whole batch
// has no effect. Repeating a request ID returns the original result.
type Request struct {
	ID       string // at most 64 bytes; empty disables deduplication
	Actor    string // identity for the audit log: planner, leader, or a certificate name
	Commands []Command
}

// Trigger identifies a resource state transition. Its value is the code that is stored in the
// Raft log. Use [Trigger.Name] in messages.
type Trigger string

// Transition triggers. The table in transitions.go defines what each may change.
const (
	TriggerAdd          Trigger = "T1"  // a resource is added (AddResource)
	TriggerReady        Trigger = "T2"  // a standby becomes ready
	TriggerUnready      Trigger = "T3"  // a standby is no longer ready
	TriggerDegrade      Trigger = "T4"  // healthy to degraded
	TriggerClear        Trigger = "T5"  // degraded to healthy
	TriggerExpire       Trigger = "T6"  // evidence expires, so health is unknown
	TriggerFail         Trigger = "T7"  // a resource fails
	TriggerDrain        Trigger = "T8"  // draining starts
	TriggerFence        Trigger = "T9"  // fencing starts after draining
	TriggerQuarantine   Trigger = "T10" // fencing is confirmed and quarantine starts
	TriggerActivate     Trigger = "T11" // activation starts or completes
	TriggerShiftTraffic Trigger = "T12" // traffic shifts (PutRoute)
	TriggerFenceFailed  Trigger = "T13" // fencing starts in a failover
	TriggerRejoin       Trigger = "T14" // a resource leaves quarantine
	TriggerRetire       Trigger = "T15" // a resource is retired
	TriggerFailback     Trigger = "T16" // a failback starts (StartOperation)
	TriggerRecover      Trigger = "T17" // an unknown or failed resource recovers
	TriggerAbort        Trigger = "T18" // provisioning or activation fails
	TriggerRollBack     Trigger = "T19" // a step is rolled back
)

var triggerNames = map[Trigger]string{
	TriggerAdd:          "add",
	TriggerReady:        "ready",
	TriggerUnready:      "unready",
	TriggerDegrade:      "degrade",
	TriggerClear:        "clear",
	TriggerExpire:       "expire",
	TriggerFail:         "fail",
	TriggerDrain:        "drain",
	TriggerFence:        "fence",
	TriggerQuarantine:   "quarantine",
	TriggerActivate:     "activate",
	TriggerShiftTraffic: "shift-traffic",
	TriggerFenceFailed:  "fence-failed",
	TriggerRejoin:       "rejoin",
	TriggerRetire:       "retire",
	TriggerFailback:     "failback",
	TriggerRecover:      "recover",
	TriggerAbort:        "abort",
	TriggerRollBack:     "roll-back",
}

// Name returns the name that events and errors use for t, such as "fail" or "roll-back".
// For an unknown trigger it returns the stored value.
func (t Trigger) Name() string {
	if name, ok := triggerNames[t]; ok {
		return name
	}
	return string(t)
}

// Proof is the kind of evidence that a former writer can no longer write (safety rule
// 1).
type Proof string

// Kinds of fencing proof.
const (
	ProofSelfFence Proof = "self-fence" // the agent acknowledged the fence for this epoch, and no process remains
	ProofLease     Proof = "lease"      // the lease and the drift allowance expired on the server's clock
	ProofPower     Proof = "power"      // the host was cut off by its power supply, hypervisor or fabric
	ProofGone      Proof = "gone"       // the resource's own agent observed that all its processes exited
	ProofMulti     Proof = "multi"      // the writer policy is multi, so no fencing is needed
)

// Commands accepted by [State.Apply].
type (
	// InitCluster is a cluster's first command. It is proposed again to raise the cluster
	// feature version.
	InitCluster struct {
		ID       string
		LeaseTTL time.Duration
		Rules    FeatureVersion // ignored unless higher than the current version
	}
	// PutEnvironment creates or replaces an environment. A non-zero IfIndex must match the
	// stored index.
	PutEnvironment struct {
		Environment forestall.Environment
		IfIndex     uint64
	}
	// DeleteEnvironment deletes an environment, unless a node or group refers to it.
	DeleteEnvironment struct{ ID forestall.EnvironmentID }
	// PutNode registers or updates a node. A known ID with a different InstanceID is
	// rejected, because it comes from a different data directory.
	PutNode struct{ Node forestall.Node }
	// DeleteNode removes a node that has no resources. Gone asserts that the node is
	// unreachable, and removes its resources too. Even then, the command is rejected if
	// the node has a single writer that has not been fenced.
	DeleteNode struct {
		ID   forestall.NodeID
		Gone bool `json:",omitempty"`
	}
	// PutGroup creates or replaces a group spec, which the API has already validated.
	// Apply adds the checks that need cluster state: the environments must exist and the
	// listen address must be free. A non-zero IfIndex must match the stored index.
	PutGroup struct {
		Spec    forestall.GroupSpec
		IfIndex uint64
	}
	// DeleteGroup deletes a group. If the group has resources, the dispositions Stop,
	// HandBack and HandBackAlone start an operation with the ID in Operation.
	//
	// The command is rejected while another operation runs. As a last resort, Release is
	// allowed if that operation is past its point of no return.
	DeleteGroup struct {
		ID          forestall.GroupID
		IfIndex     uint64
		Disposition forestall.Disposition
		Operation   forestall.OperationID `json:",omitempty"`
	}
	// AddResource places a new resource with role none, health unknown and phase provisioning,
	// claimed by the running operation Claim. The group and node must exist, and the node and
	// environment must have capacity. Automatic operations are also subject to holds, storm mode
	// and the group's spend limit.
	AddResource struct {
		Resource forestall.Resource
		Claim    forestall.OperationID
	}
	// Transition changes a resource's role, health or phase. Changes not listed in
	// transitions.go are rejected. An empty field keeps its value if the trigger allows that,
	// and otherwise takes the trigger's default.
	//
	// Operation must be the group's running operation and must have claimed the resource, and
	// Epoch must be current. Observations need neither. These are TriggerUnready,
	// TriggerDegrade, TriggerClear, TriggerExpire, TriggerFail, TriggerRecover, and TriggerReady
	// after TriggerUnready.
	Transition struct {
		Resource  forestall.ResourceID
		Trigger   Trigger
		Role      forestall.Role
		Health    forestall.Health
		Phase     forestall.Phase
		Tier      forestall.Tier
		Address   string // set when provisioned or restarted
		Operation forestall.OperationID
		Epoch     uint64 // must equal the group's epoch, except for observations
		Proof     Proof  // fencing proof, for TriggerQuarantine and TriggerActivate
		ReadyAt   time.Time
		HoldDown  time.Time // for TriggerClear and TriggerRecover: end of the hold-down; never shortens an existing one
		Observers []forestall.NodeID
		Hard      bool
		Reason    string
		Code      forestall.ReasonCode // classifies Reason; see State.Storable
		// Position is the resource's last observed replay position, for TriggerActivate and
		// TriggerRejoin. It must have reached the operation's Final position, if that is known.
		Position forestall.Position `json:",omitzero"`
		Lease    LeaseOver          `json:",omitzero"` // required for TriggerQuarantine with ProofLease
		// Compared lists the standbys' flushed positions after the writer was fenced, including
		// that of the standby being promoted. It is for TriggerActivate in a failover.
		Compared []FlushedPosition `json:",omitempty"`
	}
	// RemoveResource deletes a retiring resource. Operation is empty for a baseline instance
	// whose rollout has already ended.
	RemoveResource struct {
		Resource  forestall.ResourceID
		Operation forestall.OperationID
	}
	// StartOperation starts an operation, or proposes it for approval, and claims its
	// source and destination. Apply checks the resulting state: one operation per group,
	// budgets, storm mode, holds, cool-down, and an unclaimed standby as destination.
	// Apply sets Epoch, CreatedAt, Steps and, for kinds that move traffic, Restore.
	StartOperation struct{ Operation forestall.Operation }
	// ApproveOperation lets a proposed operation run.
	ApproveOperation struct {
		ID     forestall.OperationID
		Actor  string
		Reason string
	}
	// AdvanceOperation ends step From and begins step To. It fails harmlessly with
	// ErrConflict if From is no longer the current step. Before the point of no return, a
	// hold blocks automatic operations from advancing unless Undo is set.
	AdvanceOperation struct {
		ID          forestall.OperationID
		From, To    string
		Message     string
		Weight      int                  // destination's current share of traffic, in percent
		Destination forestall.ResourceID // set if the destination is chosen during the operation
		Undo        bool                 // start rolling back; rejected past the point of no return
		Escalate    bool                 // turn a switchover whose source failed into a failover (reactive budget)
		Paused      time.Duration        // see forestall.StepRecord
	}
	// CommitEpoch advances the group's epoch, which is the operation's point of no return.
	// Later tasks carry the new epoch. Single-writer groups require Proof. Position is the
	// former writer's final replication position, which is stored in the operation (safety
	// rule 3). It is zero if unknown or if the group holds no data.
	CommitEpoch struct {
		Operation forestall.OperationID
		Epoch     uint64 // must be the group's next epoch
		Proof     Proof
		Position  forestall.Position `json:",omitzero"`
	}
	// EndOperation ends an operation and releases its claims. No claimed resource may
	// still be draining or activating, and a rollback must have restored the route
	// weights. A rollout's baseline instance stops receiving traffic and starts retiring.
	EndOperation struct {
		ID      forestall.OperationID
		State   forestall.OperationState
		Error   string
		Outcome *forestall.Outcome
		Moved   bool                 // the group moved, so its cool-down starts at Entry.At
		Drilled bool                 // the operation was a successful drill
		Code    forestall.ReasonCode // classifies Error; see State.Storable
		// Cause and Remedy are set for a failed rejoin, and are stored in the destination's Repair.
		Cause  forestall.RepairCause
		Remedy string
	}
	// LabelOperation records the outcome of a finished operation.
	LabelOperation struct {
		ID      forestall.OperationID
		Outcome forestall.Outcome
	}
	// PutRoute replaces a group's route. Version must be the current version plus one, and
	// Epoch must be the group's. Only active, activating and baseline resources may have a
	// positive weight. While a healthy resource is active, a route that sends all traffic
	// to baseline, failed, fenced or quarantined resources is rejected.
	PutRoute struct {
		Route     forestall.Route
		Operation forestall.OperationID // the running operation, or empty for a manual redirect
	}
	// RecordDecision stores a decision. The leader proposes it when the chosen operation,
	// first failing guard or reason class changes.
	RecordDecision struct{ Decision forestall.Decision }
	// SetHold sets a pause, maintenance or kill switch.
	SetHold struct{ Hold forestall.Hold }
	// LiftHold removes a pause, maintenance or kill switch.
	LiftHold struct {
		Mode  forestall.Mode
		Scope forestall.ScopeKind
		Name  string
		Actor string
	}
	// LatchStorm enables storm mode for an environment.
	LatchStorm struct{ Storm forestall.Storm }
	// ClearStorm disables storm mode for an environment.
	ClearStorm struct {
		Environment forestall.EnvironmentID
		Actor       string
		Reason      string
	}
	// PutToken stores a new join token.
	PutToken struct{ Token forestall.JoinToken }
	// UseToken consumes a token on behalf of By. It is idempotent for the same By. It is
	// rejected if the token has expired or was used by another party.
	UseToken struct {
		ID   string
		Hash []byte
		Role string
		By   string
	}
	// DeleteToken deletes a token. If a user has logged in with it, it is kept as a
	// record that the user's access is revoked.
	DeleteToken struct{ ID string }
	// RaiseAlert records that an alert is firing, and EndAlert that it is resolved, so
	// that a new leader knows which notifications were sent. Both are idempotent.
	RaiseAlert struct{ Alert forestall.Alert }
	// EndAlert records that an alert is resolved.
	EndAlert struct {
		Name    string
		Group   forestall.GroupID
		Subject string
	}
	// SetFenceable records the mechanism that stops a writer when its lease expires, as
	// reported by its agent. A later leader needs it if the agent stops reporting.
	SetFenceable struct {
		Resource  forestall.ResourceID
		Fenceable string // empty if no mechanism is known
	}
	// NoteFollower records that a standby has replicated from the current writer.
	NoteFollower struct {
		Resource forestall.ResourceID
	}
	// OrderSync records a new synchronous standby set before the writer is configured with
	// it. SettleSync confirms that the writer uses the set and that enough members have
	// reached From, the writer's position at that time. Order is the log index of the
	// OrderSync being confirmed.
	OrderSync struct {
		Group  forestall.GroupID
		Epoch  uint64 // must equal the group's epoch
		Next   forestall.SyncSet
		Broken bool // the writer was using an unexpected set, so earlier guarantees are void
	}
	// SettleSync confirms the change begun by [OrderSync].
	SettleSync struct {
		Group forestall.GroupID
		Order uint64
		From  forestall.Position
		Have  []FlushedPosition
	}
	// NoteEpoch records an epoch that a node has seen but the servers have no record of.
	// This follows a break-glass promotion or a loss of server state.
	NoteEpoch struct {
		Group forestall.GroupID
		Epoch uint64
	}
	// SetPeer records the address at which other agents reach a node's agent. An empty
	// Peer clears the address.
	SetPeer struct {
		Node forestall.NodeID
		Peer string
	}
	// ConfirmMembers records that the writer of Epoch has received the member list and
	// control-loss policy as of Index or later. Until the first such command of an epoch,
	// the writer is instructed to stop if it loses contact with the servers.
	ConfirmMembers struct {
		Group forestall.GroupID
		Epoch uint64
		Index uint64
	}
	// NoteSnapshot emits an audit event for a saved snapshot. It changes no state.
	NoteSnapshot struct{}
	// StageSnapshot stores one part of a snapshot file. Parts are kept until
	// RestoreSnapshot restores the file or an upload of another file begins.
	StageSnapshot struct {
		ID   string
		Part int // zero-based part number
		Data []byte
	}
	// RestoreSnapshot restores the file uploaded with [StageSnapshot].
	RestoreSnapshot struct {
		ID     string
		Parts  int
		SHA256 []byte // checksum of the whole file
		Reason string
	}
	// NoteHoldings records a node's inventory during recovery. WaiveNode excludes a lost
	// node from recovery. AcceptGroup adopts the reported inventories as a group's state.
	NoteHoldings struct {
		Node     forestall.NodeID
		Holdings Inventory
	}
	// WaiveNode stops waiting for a lost node's inventory.
	WaiveNode struct {
		Node   forestall.NodeID
		Reason string
	}
	// AcceptGroup ends a group's recovery and allows operations again.
	AcceptGroup struct {
		Group  forestall.GroupID
		Reason string
	}
	// PutModel registers, promotes or demotes a model. For a registered model, only
	// Standing, Actor, Reason and Merit change.
	PutModel struct{ Model forestall.Model }
	// RecordAlarm stores or updates a positive prediction. Automatic updates never
	// overwrite an outcome set by an operator.
	RecordAlarm struct{ Alarm forestall.Alarm }
	// NoteRefusal is always rejected with Message. Servers propose it to audit requests
	// that they rejected before reaching Raft (safety rule 11). It changes no state.
	NoteRefusal struct{ Message string }
	// TakeLead emits an event that announces the new leader. It changes no state.
	TakeLead struct {
		Server forestall.ServerID
		Term   uint64
	}
)

func (InitCluster) command()       {}
func (PutEnvironment) command()    {}
func (DeleteEnvironment) command() {}
func (PutNode) command()           {}
func (DeleteNode) command()        {}
func (PutGroup) command()          {}
func (DeleteGroup) command()       {}
func (AddResource) command()       {}
func (Transition) command()        {}
func (RemoveResource) command()    {}
func (StartOperation) command()    {}
func (ApproveOperation) command()  {}
func (AdvanceOperation) command()  {}
func (CommitEpoch) command()       {}
func (EndOperation) command()      {}
func (LabelOperation) command()    {}
func (PutRoute) command()          {}
func (RecordDecision) command()    {}
func (SetHold) command()           {}
func (LiftHold) command()          {}
func (LatchStorm) command()        {}
func (ClearStorm) command()        {}
func (PutToken) command()          {}
func (UseToken) command()          {}
func (DeleteToken) command()       {}
func (RaiseAlert) command()        {}
func (EndAlert) command()          {}
func (SetFenceable) command()      {}
func (NoteFollower) command()      {}
func (OrderSync) command()         {}
func (SettleSync) command()        {}
func (NoteEpoch) command()         {}
func (SetPeer) command()           {}
func (SetAddress) command()        {}
func (ConfirmMembers) command()    {}
func (NoteSnapshot) command()      {}
func (StageSnapshot) command()     {}
func (RestoreSnapshot) command()   {}
func (NoteHoldings) command()      {}
func (WaiveNode) command()         {}
func (AcceptGroup) command()       {}
func (PutModel) command()          {}
func (RecordAlarm) command()       {}
func (NoteRefusal) command()       {}
func (TakeLead) command()          {}
