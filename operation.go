package forestall

import (
	"encoding/json"
	"time"
)

// OperationKind is what a saga does.
type OperationKind string

// The kinds of operation. Restart is the reactive repair in place (ADR 0009).
const (
	PreProvision OperationKind = "pre-provision"
	Switchover   OperationKind = "switchover" // the source cooperates
	Failover     OperationKind = "failover"   // the source is absent
	Failback     OperationKind = "failback"
	Deprovision  OperationKind = "deprovision"
	Redirect     OperationKind = "redirect"
	Drill        OperationKind = "drill"
	Rollout      OperationKind = "rollout"
	Restart      OperationKind = "restart"
	// RollingRestart restarts the running resources of a group one at a time. Only an
	// operator starts it.
	RollingRestart OperationKind = "rolling-restart"
)

// OperationState is how far a saga is.
type OperationState string

// The states of an operation. The last four are final.
const (
	AwaitingApproval OperationState = "awaiting_approval"
	Running          OperationState = "running"
	Undoing          OperationState = "undoing" // rule 4, towards Undone
	Succeeded        OperationState = "succeeded"
	FailedOperation  OperationState = "failed"
	Undone           OperationState = "undone"
	Cancelled        OperationState = "cancelled" // before it began
)

// Final reports whether the operation has ended.
func (s OperationState) Final() bool {
	return s == Succeeded || s == FailedOperation || s == Undone || s == Cancelled
}

// Operation is a resumable saga that carries out a decision. The FSM owns it;
// whoever leads continues it from Step.
type Operation struct {
	ID          OperationID   `json:"id"`
	Kind        OperationKind `json:"kind"`
	Group       GroupID       `json:"group"`
	Decision    DecisionID    `json:"decision,omitempty"`
	Source      ResourceID    `json:"source,omitempty"`
	Destination ResourceID    `json:"destination,omitempty"` // claimed for this operation
	// Environment, Node and Tier place a new standby (pre-provision); Weights
	// are those of a redirect by hand, percent by resource.
	Environment EnvironmentID      `json:"environment,omitempty"`
	Node        NodeID             `json:"node,omitempty"`
	Tier        Tier               `json:"tier,omitempty"`
	Weights     map[ResourceID]int `json:"weights,omitempty"`
	State       OperationState     `json:"state"`
	Step        string             `json:"step"` // the one that runs
	StepSince   time.Time          `json:"step_since,omitzero"`
	Steps       []StepRecord       `json:"steps,omitempty"` // in order, the running one last
	Epoch       uint64             `json:"epoch"`           // that its orders bear
	NoReturn    bool               `json:"no_return"`       // past the point of no return: forward only
	// Final is where the data of the writer ends that this operation stopped: who
	// takes over must have replayed it (rule 3). Zero: not known, or no data.
	Final      Position `json:"final,omitzero"`
	Predictive bool     `json:"predictive"` // which budget it draws on
	// ForGroup is the group of its unit for whose sake this one moves: nothing was
	// foretold about its own source. Alone leaves the rest of the unit where it is.
	ForGroup    GroupID   `json:"for_group,omitempty"`
	Alone       bool      `json:"alone,omitempty"`
	Escalated   bool      `json:"escalated,omitempty"`
	Restore     *Route    `json:"restore,omitempty"` // the route to restore when undone
	Weight      int       `json:"weight,omitempty"`  // percent that the destination has by now
	RequestedBy string    `json:"requested_by"`      // planner or an operator's identity
	ApprovedBy  string    `json:"approved_by,omitempty"`
	Reason      string    `json:"reason"` // in words
	Error       string    `json:"error,omitempty"`
	CreatedAt   time.Time `json:"created_at"`
	EndedAt     time.Time `json:"ended_at,omitzero"`
	Outcome     *Outcome  `json:"outcome,omitempty"`
	// GaveWayTo ended this one by beginning: nobody said no to it.
	GaveWayTo OperationID `json:"gave_way_to,omitempty"`
	// Sequence rises with each operation that begins; clocks may be turned back.
	Sequence uint64 `json:"sequence,omitempty"`
	// Manual is set for a failover that an operator requested.
	Manual *ManualFailover `json:"manual,omitempty"`
	// Rollout is what one brings; nil for the other kinds.
	Rollout *RolloutSpec `json:"rollout,omitempty"`
	// Baseline is the copy of the old release that a rollout's is compared with, and
	// BaselineNode where it goes; empty: the one that has the work.
	Baseline     ResourceID `json:"baseline,omitempty"`
	BaselineNode NodeID     `json:"baseline_node,omitempty"`
	Index        uint64     `json:"index"`
}

// RolloutSpec is a new release of a workload, and how it gets the work of an old one.
type RolloutSpec struct {
	Artifact string   `json:"artifact"`          // as in ProcessSpec
	Steps    []int    `json:"steps"`             // rising percentages of the old one's work, the last of them 100
	Soak     Duration `json:"soak"`              // of each step, at least
	Approve  []int    `json:"approve,omitempty"` // steps that a person lets begin
	Windows  []Window `json:"windows,omitempty"` // when steps after the first begin by themselves; empty = always
	Mirror   Duration `json:"mirror,omitempty"`  // before the first step: so long it gets copies of reads, and nobody waits for its answers; 0 = none
	Gate     string   `json:"gate,omitempty"`    // URL that lets steps after the first begin, by an answer of success; empty = none
	// Baseline has a new copy of the old release begin beside that of the new one, with as
	// much work up to 50 percent: the two are compared, not the new one with the old copy.
	Baseline bool `json:"baseline,omitempty"`
}

// Judgement is what a new release comes to beside the old one.
type Judgement string

// The judgements, worst first. Missing data is inconclusive.
const (
	Fail         Judgement = "fail"
	Inconclusive Judgement = "inconclusive"
	Pass         Judgement = "pass"
)

// Verdict is a judgement and, for people, why.
type Verdict struct {
	Judgement Judgement
	Why       string
}

// Foretold reports whether o began because its source was to fail; that it failed on
// the way does not change that.
func (o Operation) Foretold() bool { return (o.Predictive || o.Escalated) && o.ForGroup == "" }

// StepRecord is one step of an operation as it went, with all attempts at it.
type StepRecord struct {
	Name     string    `json:"name"`
	Began    time.Time `json:"began"` // the first attempt
	Ended    time.Time `json:"ended,omitzero"`
	Message  string    `json:"message,omitempty"`  // what was seen when it, or the attempt before, ended
	Attempts int       `json:"attempts,omitempty"` // with the running one; 0 is 1
}

// OutcomeLabel says what became known of the prediction behind an operation.
type OutcomeLabel string

// The labels; the one that acts hides the truth unless the source is watched on.
const (
	Verified OutcomeLabel = "verified" // the source failed as foretold
	Refuted  OutcomeLabel = "refuted"  // it was watched past the horizon and did not
	Censored OutcomeLabel = "censored" // nobody can know
)

// Outcome is the label of an operation, for people and for training.
type Outcome struct {
	Label    OutcomeLabel `json:"label"`
	Reason   string       `json:"reason"`
	LeadTime Duration     `json:"lead_time,omitempty"` // activation complete until the source failed
	At       time.Time    `json:"at"`
}

// TaskVerb is what an agent is asked to do through a driver.
type TaskVerb string

// The verbs of the driver contract (drivers/README.md).
const (
	VerbProvision   TaskVerb = "provision"
	VerbActivate    TaskVerb = "activate"
	VerbPrepare     TaskVerb = "prepare"
	VerbDrain       TaskVerb = "drain"
	VerbFence       TaskVerb = "fence"
	VerbRestart     TaskVerb = "restart"
	VerbDeprovision TaskVerb = "deprovision"
	VerbDrill       TaskVerb = "drill"
	VerbSynchronize TaskVerb = "synchronize" // have the writer wait for Task.Sync
	VerbRelease     TaskVerb = "release"
	// VerbReconfigure stops a running resource and starts it with the current spec, in
	// the same role. If that fails, the agent starts it with the previous spec.
	VerbReconfigure TaskVerb = "reconfigure"
	// VerbWithhold is for the agent itself: it promises the group's writer no more
	// that it may go on without servers, and is done when its last promise is over.
	VerbWithhold TaskVerb = "withhold"
	// VerbAsk is for the agent itself: it asks Task.Ask, and is done well by an answer
	// of success. Nothing is done to the resource.
	VerbAsk TaskVerb = "ask"
	// VerbBreakGlass is given by a person on the node itself, and by no server: activate
	// in the epoch for which glass was broken, without a lease.
	VerbBreakGlass TaskVerb = "break-glass"
)

// Task is one order to one agent. Its ID makes it idempotent: an agent that
// has the result of ID answers with that result, whoever asks again.
type Task struct {
	ID       TaskID          `json:"id"`
	Node     NodeID          `json:"node"`
	Verb     TaskVerb        `json:"verb"`
	Group    GroupID         `json:"group"`
	Resource ResourceID      `json:"resource"`
	Epoch    uint64          `json:"epoch"` // refused below the agent's stored one
	Spec     json.RawMessage `json:"spec"`  // the GroupSpec, so that an order stands alone
	Tier     Tier            `json:"tier,omitempty"`
	Source   string          `json:"source,omitempty"` // address to copy from, and to follow
	From     string          `json:"from,omitempty"`   // address of a standby that has the data too, and spares the source
	Role     Role            `json:"role,omitempty"`   // after the verb
	How      How             `json:"how,omitempty"`    // of a fence; default graceful
	// MinPosition must have been replayed before an activation (rule 3).
	MinPosition Position `json:"min_position,omitzero"`
	// Sync is what a writer is to wait for (synchronize), or a standby once it is one
	// (provision); nil: nothing is said.
	Sync *Synchrony `json:"sync,omitempty"`
	// Glass names the BrokenGlass about whose writer a person has decided this.
	Glass   string   `json:"glass,omitempty"`
	Ask     string   `json:"ask,omitempty"` // URL
	Timeout Duration `json:"timeout"`       // then: look, do not guess
}

// TaskResult is what came of a task. Done false means still at it.
type TaskResult struct {
	ID      TaskID `json:"id"`
	Done    bool   `json:"done"`
	OK      bool   `json:"ok"`
	Message string `json:"message,omitempty"` // progress or what went wrong, in words
	Address string `json:"address,omitempty"` // where the resource is now reached
	Empty   bool   `json:"empty,omitempty"`   // the whole process set was seen gone: rule 1 (d)
	Refused bool   `json:"refused,omitempty"` // it was not tried: Message says what forbids it
	// Position is the final one after a fence, else the replayed one; zero: unknown.
	Position Position `json:"position,omitzero"`
	Took     Duration `json:"took,omitempty"`
	Progress int      `json:"progress,omitempty"` // percent
}
