package situation

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// Sizing is the planner's input from the optimizer and the load measurements.
type Sizing struct {
	Target fsm.StandbyTarget `json:"target,omitzero"`
	Reason string            `json:"reason,omitempty"`
	Served map[string]int    `json:"served,omitempty"` // see fsm.Usage
}

// Supply describes the capacity that can still be added to an environment.
type Supply struct {
	Hourly  forestall.Money    `json:"hourly"`            // current spend
	Boot    forestall.Duration `json:"boot,omitempty"`    // measured time until a new host connects
	Blocked map[string]string  `json:"blocked,omitempty"` // by size: why no further host is available
	// Unproven is why the provider cannot be relied on to create a host, with the remedy. CheckedAt is
	// when it last responded. They affect only the protection status.
	Unproven  string    `json:"-"`
	CheckedAt time.Time `json:"-"`

	UnprovenSizes map[string]string // like Unproven, for each size
}

// ExternalPrimary is like forestall.Group.ExternalPrimary.
func (in *Snapshot) ExternalPrimary() string {
	if in.Status.Routed {
		return ""
	}
	return forestall.Group{Spec: in.Spec}.ExternalPrimary()
}

// Federation is the planner's input for a cross-site group. The first element of each
// failure domain is then a datacenter.
type Federation struct {
	Automatic bool     `json:"automatic"`           // see fsm.Federation
	Evacuated []string `json:"evacuated,omitempty"` // datacenters
	Grants    *Grants  `json:"grants,omitempty"`
	// Delegate is the datacenter that may be managing the group. DelegateOff is true if an operator
	// has confirmed that it is powered off, and none of its nodes is reporting.
	Delegate    string `json:"delegate,omitempty"`
	DelegateOff bool   `json:"delegate_off,omitempty"`
}

// Grants describes a writer that continues without servers on peer lease grants.
type Grants struct {
	Writer forestall.ResourceID `json:"writer"`
	// From lists the members that can make its lease expire by not granting it.
	From []forestall.ResourceID `json:"from,omitempty"`
}

// Adoptee is a member that the spec lists and that has no resource yet.
type Adoptee struct {
	ID          forestall.ResourceID    `json:"id"`
	Node        forestall.NodeID        `json:"node,omitempty"` // empty if any node can watch it
	Environment forestall.EnvironmentID `json:"environment"`
	Standby     bool                    `json:"standby,omitempty"`
	Tier        forestall.Tier          `json:"tier"`
}

func (in *Snapshot) HasMemberOn(node forestall.NodeID) bool {
	for i := range in.Members {
		if in.Members[i].Node == node {
			return true
		}
	}
	return false
}

// Request is an operator's request for an operation. The planner fills in the fields
// that are left empty. For a Snapshot with a request, Decide determines only whether
// the operation is allowed and which guards it overrides.
type Request struct {
	By          string                  `json:"by"`
	Reason      string                  `json:"reason"`
	Kind        forestall.OperationKind `json:"kind"`
	Source      forestall.ResourceID    `json:"source,omitempty"`
	Destination forestall.ResourceID    `json:"destination,omitempty"`
	Environment forestall.EnvironmentID `json:"environment,omitempty"` // where to place a new standby
	Alone       bool                    `json:"alone,omitempty"`       // do not move dependent groups
	Artifact    string                  `json:"artifact,omitempty"`    // release to roll out
	Baseline    bool                    `json:"baseline,omitempty"`    // compare with a new instance of the old release
	// AcceptDataLoss and PoweredOff are those of forestall.ManualFailover. A planned move also takes AcceptDataLoss.
	AcceptDataLoss bool             `json:"accept_data_loss,omitempty"`
	PoweredOff     forestall.NodeID `json:"powered_off,omitempty"`
	Node           forestall.NodeID `json:"node,omitempty"`   // destination of a VM, or the router that runs a command
	Signal         string           `json:"signal,omitempty"` // selects a remedy command
	// AcceptSpecLoss lets a failover lose what the spec accepts for an automatic one, and no more.
	AcceptSpecLoss bool `json:"accept_spec_loss,omitempty"`
	// Bulk is true if a drain or an environment move, and not the operator, has chosen Destination.
	Bulk bool `json:"bulk,omitempty"`
	// Progress holds the target of a rollout that covers the whole group.
	Progress *forestall.RolloutProgress `json:"progress,omitempty"`
}

// Version identifies this planner. A stored decision can be re-run only by the version
// that made it, so raise it with every change that can alter a decision or its text.
const Version = "plan/43"

// Snapshot is the planner's complete input for one group. It contains only integers,
// strings, UTC times and the decimals of the spec as written, so its JSON encoding is
// canonical.
type Snapshot struct {
	Planner    string                                `json:"planner"`
	Now        time.Time                             `json:"now"`
	Spec       forestall.GroupSpec                   `json:"spec"` // with defaults applied and unused sections removed
	Status     Status                                `json:"status"`
	Members    []Member                              `json:"members,omitempty"`  // sorted by resource ID
	Adoptees   []Adoptee                             `json:"adoptees,omitempty"` // in the order of the spec
	Places     []EnvironmentInfo                     `json:"places,omitempty"`   // sorted by environment ID
	Holds      []forestall.Hold                      `json:"holds,omitempty"`    // active pauses, maintenance and kill switches that affect the group
	Budgets    Budgets                               `json:"budgets"`
	Activation map[forestall.Tier]forestall.Duration `json:"activation,omitempty"` // measured provisioning time, by tier
	Attempts   []Attempt                             `json:"attempts,omitempty"`   // sorted by operation kind
	Asked      *Request                              `json:"asked,omitempty"`      // an operator's request; nil for an automatic decision
	Unit       *Unit                                 `json:"unit,omitempty"`       // dependent groups; nil if there are none
	Federation *Federation                           `json:"federation,omitempty"` // nil unless the group is cross-site
	Sizing     *Sizing                               `json:"sizing,omitempty"`     // nil unless the group uses capacity management
	Remedies   []forestall.RemedyAttempt             `json:"remedies,omitempty"`   // oldest first
	Took       Durations                             `json:"took,omitzero"`        // measured only while a score is elevated
	VM         VMContext                             `json:"vm,omitzero"`
	Checks     []TakeoverCheck                       `json:"checks,omitempty"` // they only rank destinations
	// Renewal is the next certificate that a remedy command should renew. For an operator's request
	// that names a router's node, it has only that node.
	Renewal *facts.Certificate `json:"renewal,omitempty"`
	// Effects lists those that are known, but not stored yet. Decisions read them through Member.Relapses.
	Effects []fsm.RecordEffect `json:"-"`
}

// Status is the part of a group's replicated state that the planner uses.
type Status struct {
	// FixedPort is true unless two instances can listen on one host.
	FixedPort bool `json:"fixed_port,omitempty"`

	Epoch           uint64               `json:"epoch"`
	Operation       *RunningOperation    `json:"operation,omitempty"`
	FreshStart      bool                 `json:"fresh_start,omitempty"`      // see fsm.FreshStart
	RestartsCrashes bool                 `json:"restarts_crashes,omitempty"` // see forestall.Group.RestartsCrashes
	Routed          bool                 `json:"routed"`                     // the group has had an active instance
	MovedAt         time.Time            `json:"moved_at,omitzero"`
	CoolDownUntil   time.Time            `json:"cool_down_until,omitzero"`
	DrilledAt       time.Time            `json:"drilled_at,omitzero"`
	Held            forestall.SyncSet    `json:"held,omitzero"`      // standbys that hold every acknowledged write
	Artifact        string               `json:"artifact,omitempty"` // release for new instances
	Recovery        string               `json:"recovery,omitempty"` // cause of a state recovery that no operator has accepted yet
	NextID          forestall.ResourceID `json:"next_id"`            // unused ID for a new resource

	// AwaitedDependency is the group in depends_on whose outage explains the faults of the active instances.
	AwaitedDependency forestall.GroupID `json:"awaited_dependency,omitempty"`

	Revision int                `json:"revision,omitempty"` // process configuration for new instances
	Pending  *forestall.Version `json:"pending,omitempty"`  // applied, but not rolled out yet

	// RollsOut is true if the planner may replace and remove working instances.
	RollsOut bool `json:"rolls_out,omitempty"`
	// SafeDefaults is true for a program or image once the cluster has that feature version.
	SafeDefaults bool `json:"safe_defaults,omitempty"`
	// ForLoad is how many of Spec.Instances the load needs beyond those that the operator has declared.
	ForLoad int `json:"for_load,omitempty"`
	// NeedsRescue is fsm.State.NeedsRescue. It is set only for an operator's request.
	NeedsRescue bool `json:"needs_rescue,omitempty"`

	Worker    bool `json:"worker,omitempty"`     // see forestall.GroupSpec.IsWorker
	RunsAlone bool `json:"runs_alone,omitempty"` // see forestall.GroupSpec.RunsAlone
	// ColdStandbys is forestall.GroupSpec.KeepsStandbysCold.
	ColdStandbys bool `json:"cold_standbys,omitempty"`

	// PrimaryOutdated is that of facts.Record.
	PrimaryOutdated bool `json:"primary_outdated,omitempty"`

	// Grants is like Federation.Grants for any group. It is set only for the protection status.
	Grants *Grants `json:"-"`
}

// RunningOperation describes the group's operation that has not ended yet.
type RunningOperation struct {
	ID          forestall.OperationID    `json:"id"`
	Kind        forestall.OperationKind  `json:"kind"`
	State       forestall.OperationState `json:"state"`
	RequestedBy string                   `json:"requested_by"`
	Source      forestall.ResourceID     `json:"source,omitempty"`
	Destination forestall.ResourceID     `json:"destination,omitempty"`
	CreatedAt   time.Time                `json:"created_at,omitzero"`
	NoReturn    bool                     `json:"no_return,omitempty"`   // past the point of no return
	CleanStop   bool                     `json:"clean_stop,omitempty"`  // the primary stopped at a known final position
	Deleting    bool                     `json:"deleting,omitempty"`    // the operation deletes or releases the group
	Suspendable bool                     `json:"suspendable,omitempty"` // a rollout that a repair may suspend
	// Replacing is true for a rollout that is replacing instances without analysis or a wait.
	Replacing bool `json:"replacing,omitempty"`
	// YieldsToRollout is fsm.State.YieldsToRollout.
	YieldsToRollout bool   `json:"yields_to_rollout,omitempty"`
	Signal          string `json:"signal,omitempty"`
}

// Member is a resource of the group with its current score and observations. Either is
// nil if unknown.
type Member struct {
	forestall.Resource `json:"resource"`
	Score              *Score       `json:"score,omitempty"`
	Seen               *Observation `json:"seen,omitempty"`
	// RestartedAt is when its last restart in place ended, or zero.
	RestartedAt time.Time `json:"restarted_at,omitzero"`
	// SwitchoverFailedAt is when the last switchover from it failed or was rolled back, or zero.
	SwitchoverFailedAt time.Time `json:"switchover_failed_at,omitzero"`
	// Relapses counts the moves and restarts that have not ended its current trouble.
	Relapses Relapses `json:"relapses,omitzero"`
	// OnDemand is true if a prediction provisioned it within policy.drill_age, and the group's latest
	// drill has not failed.
	OnDemand bool `json:"on_demand,omitempty"`
}

// EnvironmentInfo is an environment that the group uses or may use.
type EnvironmentInfo struct {
	forestall.Environment `json:"environment"`
	Storm                 bool       `json:"storm"`
	Used                  int        `json:"used"` // number of resources of all groups in the environment
	Nodes                 []NodeInfo `json:"nodes,omitempty"`
	Supply                *Supply    `json:"supply,omitempty"` // nil without a provider or a spend limit
	Omitted               Omitted    `json:"omitted,omitzero"`
	Evacuated             bool       `json:"evacuated,omitempty"` // see fsm.State.Evacuated
	Survivors             int        `json:"survivors,omitempty"` // hosts that report; set only with failover: approve
}

// NodeInfo is a node in an EnvironmentInfo.
type NodeInfo struct {
	ID        forestall.NodeID `json:"id"`
	Slots     int              `json:"slots"`
	Used      int              `json:"used"`
	Alive     bool             `json:"alive"`
	Connected bool             `json:"connected"`
	Late      bool             `json:"late,omitempty"`     // see NodeObservation
	Starting  int              `json:"starting,omitempty"` // VMs that are failing over to it
	Risk      int              `json:"risk,omitempty"`     // node score in percent; 0 below forestall.RiskyNodePercent
	Size      string           `json:"size,omitempty"`     // set if a provider created the host
	Fence     string           `json:"fence,omitempty"`    // see NodeObservation

	Labels forestall.Labels `json:"labels,omitempty"`

	Since      time.Time `json:"since,omitzero"`       // the last change of Connected
	Provisions bool      `json:"provisions,omitempty"` // a resource of any group is being provisioned on it

	DiskFree      int64     `json:"disk_free,omitempty"`     // see NodeObservation
	MemoryFree    int64     `json:"memory_free,omitempty"`   // see NodeObservation; less the VMs that are arriving
	ShutdownSince time.Time `json:"shutdown_since,omitzero"` // see NodeObservation; zero unless Connected
	HandsOver     bool      `json:"hands_over,omitempty"`    // it is shutting down
}

// Budgets counts the operations that are running in the fleet before the decision.
type Budgets struct {
	Fleet        int                             `json:"fleet"`      // number of resources
	Predictive   int                             `json:"predictive"` // running predictive operations
	Reactive     int                             `json:"reactive"`
	PredictiveIn map[forestall.EnvironmentID]int `json:"predictive_in,omitempty"` // by failure domain of the source
	DrillsIn     map[forestall.EnvironmentID]int `json:"drills_in,omitempty"`     // by environment of the drilled standby
	// Evacuating lists the group's nodes that a predictive operation is already leaving.
	Evacuating []forestall.NodeID `json:"evacuating,omitempty"`
}

// Attempt summarizes the results of the planner's recent operations of one kind.
type Attempt struct {
	// Destinations lists the resources that the failed operations acted on. An entry is
	// empty if the primary caused the failure.
	Destinations []forestall.ResourceID `json:"destinations,omitempty"`

	Kind     forestall.OperationKind `json:"kind"`
	Failures int                     `json:"failures"` // consecutive operations that failed or were rolled back
	Refused  bool                    `json:"refused"`  // an operator cancelled the last one
	EndedAt  time.Time               `json:"ended_at"`
	Why      string                  `json:"why,omitempty"`   // error of the last one
	Code     forestall.ReasonCode    `json:"code,omitempty"`  // of the last one
	Nodes    []forestall.NodeID      `json:"nodes,omitempty"` // nodes on which the failed operations placed resources
}

// Concerns reports whether the pause, maintenance or kill switch h applies to the group, or to
// any resource, node or environment that its decision may use.
func (in *Snapshot) Concerns(h forestall.Hold) bool {
	switch h.Scope {
	case forestall.ScopeFleet:
		return true
	case forestall.ScopeGroup:
		return h.Name == string(in.Spec.ID)
	case forestall.ScopeResource:
		return slices.ContainsFunc(in.Members, func(m Member) bool { return h.Name == string(m.ID) })
	}
	return slices.ContainsFunc(in.Places, func(p EnvironmentInfo) bool {
		return h.Scope == forestall.ScopeEnvironment && h.Name == string(p.Environment.ID) ||
			h.Scope == forestall.ScopeNode && slices.ContainsFunc(p.Nodes, func(n NodeInfo) bool { return h.Name == string(n.ID) })
	})
}

// Omitted summarizes the nodes that were left out of a stored EnvironmentInfo.
type Omitted struct {
	Nodes int `json:"nodes"`
	Slots int `json:"slots"`
}

// VMContext holds the inputs that only the decisions about VMs use.
type VMContext struct {
	// Avoid has an entry for each VM of another group with the same libvirt.anti_affinity: the
	// node on which it runs, or to which it is moving.
	Avoid []forestall.NodeID `json:"avoid,omitempty"`
	// Evacuation is the EvacuationTime, if the VM's hypervisor is the cause of a risk.
	Evacuation time.Duration `json:"evacuation,omitempty"`
	// Resets counts the automatic resets within ResetWindow and since an operator's last restart.
	Resets int `json:"resets,omitempty"`
}
