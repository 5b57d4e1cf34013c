package scheduler

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// Version identifies this planner. A stored decision can be re-run only by the version
// that made it, so raise it with every change that can alter a decision or its text.
const Version = "plan/20"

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
	Streaks    []Streak                              `json:"streaks,omitempty"`    // recent runs of automatic failovers
	Asked      *Request                              `json:"asked,omitempty"`      // an operator's request; nil for an automatic decision
	Unit       *Unit                                 `json:"unit,omitempty"`       // dependent groups; nil if there are none
	Federation *Federation                           `json:"federation,omitempty"` // nil unless the group is cross-site
	Sizing     *Sizing                               `json:"sizing,omitempty"`     // nil unless the group uses capacity management
	Remedies   []forestall.RemedyAttempt             `json:"remedies,omitempty"`   // oldest first
	Took       Durations                             `json:"took,omitzero"`        // measured only while a score is elevated
	VM         VMContext                             `json:"vm,omitzero"`
	Checks     []TakeoverCheck                       `json:"checks,omitempty"` // they only rank destinations
}

// Status is the part of a group's replicated state that the planner uses.
type Status struct {
	// Deprecated: The planner no longer reads these three fields.
	Legacy         bool `json:"legacy,omitempty"`
	LegacyRecovery bool `json:"legacy_recovery,omitempty"`
	Remedies       bool `json:"remedies,omitempty"`

	// FixedPort is true unless two instances can listen on one host.
	FixedPort bool `json:"fixed_port,omitempty"`

	Epoch         uint64               `json:"epoch"`
	Operation     *RunningOperation    `json:"operation,omitempty"`
	FreshStart    bool                 `json:"fresh_start,omitempty"` // see fsm.FreshStart
	Routed        bool                 `json:"routed"`                // the group has had an active instance
	MovedAt       time.Time            `json:"moved_at,omitzero"`
	CoolDownUntil time.Time            `json:"cool_down_until,omitzero"`
	DrilledAt     time.Time            `json:"drilled_at,omitzero"`
	Held          forestall.SyncSet    `json:"held,omitzero"`      // standbys that hold every acknowledged write
	Artifact      string               `json:"artifact,omitempty"` // release for new instances
	Recovery      string               `json:"recovery,omitempty"` // cause of a state recovery that no operator has accepted yet
	NextID        forestall.ResourceID `json:"next_id"`            // unused ID for a new resource

	Revision int                `json:"revision,omitempty"` // process configuration for new instances
	Pending  *forestall.Version `json:"pending,omitempty"`  // applied, but not rolled out yet

	// RollsOut is true if the planner may replace and remove working instances.
	RollsOut bool `json:"rolls_out,omitempty"`

	Worker bool `json:"worker,omitempty"` // see forestall.GroupSpec.IsWorker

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
	Signal      string                   `json:"signal,omitempty"`
}

// Member is a resource of the group with its current score and observations. Either is
// nil if unknown.
type Member struct {
	forestall.Resource `json:"resource"`
	Score              *Score       `json:"score,omitempty"`
	Seen               *Observation `json:"seen,omitempty"`
	// RestartedAt is when its last restart in place ended, or zero.
	RestartedAt time.Time `json:"restarted_at,omitzero"`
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
	Nodes    []forestall.NodeID      `json:"nodes,omitempty"` // nodes on which the failed operations placed resources
}

// Withdrawn is the prefix of the error of a proposal that Assess withdrew. Unlike an
// operator's cancellation, a withdrawal does not suppress the same proposal for a
// cool-down.
const Withdrawn = fsm.Withdrawn

// predictiveLimit returns the number of concurrent predictive operations allowed: a
// share of the fleet, but at least 1.
func predictiveLimit(fleet int) int { return max(1, fleet*2/100) }

// domainLimit is how many predictive operations may leave one environment at a time.
const domainLimit = 1

// fleetTotals holds the inputs that the snapshots of all groups share, so that they are
// computed once per plan.
type fleetTotals struct {
	state        fsm.State
	view         View
	now          time.Time
	budgets      Budgets
	inEnv        map[forestall.EnvironmentID]int // resources that this plan adds
	onNode       map[forestall.NodeID]int        // the same, by node
	starts       map[forestall.NodeID]int        // see NodeInfo.Starting
	storms       map[forestall.EnvironmentID]bool
	holds        []forestall.Hold
	vms          vmTotals
	units        map[forestall.GroupID][]forestall.GroupID
	related      map[forestall.GroupID]*RelatedGroup
	environments map[forestall.EnvironmentID]EnvironmentInfo // cache, filled on demand
	manual       bool                                        // the snapshot is for an operator's request
}

func newFleetTotals(s fsm.State, v View, now time.Time) *fleetTotals {
	c := &fleetTotals{
		state: s, view: v, now: now.UTC().Round(0), vms: newVMTotals(),
		budgets: Budgets{PredictiveIn: map[forestall.EnvironmentID]int{}, DrillsIn: map[forestall.EnvironmentID]int{}},
		inEnv:   map[forestall.EnvironmentID]int{}, onNode: map[forestall.NodeID]int{}, starts: map[forestall.NodeID]int{},
		storms: map[forestall.EnvironmentID]bool{}, units: s.Units(), related: map[forestall.GroupID]*RelatedGroup{}, environments: map[forestall.EnvironmentID]EnvironmentInfo{},
	}
	c.budgets.Fleet = s.FleetSize()
	for _, op := range s.RunningOperations() {
		if op.State != forestall.AwaitingApproval && !s.Stalled(op, now) { // a proposal uses budget only once it is approved
			c.chargeBudgets(op)
		}
	}
	for _, st := range s.Storms() {
		c.storms[st.Environment] = true
	}
	for _, h := range s.HoldsAt(now) {
		if h.Until.IsZero() || h.Until.After(c.now) {
			c.holds = append(c.holds, h)
		}
	}
	return c
}

// chargeBudgets counts one operation against the budgets.
func (c *fleetTotals) chargeBudgets(op forestall.Operation) {
	if op.Kind == forestall.Failover && op.Relocates() {
		c.starts[op.Node]++
	}
	if fsm.Arriving(op) {
		c.onNode[op.Node]++
		delete(c.environments, op.Environment)
	}
	if r, ok := c.state.Resource(op.Destination); ok && op.Kind == forestall.Drill {
		c.budgets.DrillsIn[r.Environment]++
	}
	c.reserveMemory(op)
	if c.joinsEvacuation(op) {
		return
	}
	switch fsm.BudgetFor(op) {
	case fsm.PredictiveBudget:
		c.budgets.Predictive++
		c.budgets.PredictiveIn[c.state.Domain(op)]++
	case fsm.ReactiveBudget:
		c.budgets.Reactive++
	case fsm.NoBudget:
	}
}

// account charges a decision that will start an operation to the fleet's budgets and slot
// counts, so that later decisions in this plan see its effect.
func (c *fleetTotals) account(d forestall.Decision) {
	if d.Operation != "" && d.Node != "" { // also a proposal, so that only one of two VMs is moved apart
		c.vms.planned[d.Group] = Start(d, "", c.state)
	}
	if d.Operation == "" || d.Autonomy == forestall.Approve {
		return
	}
	c.chargeBudgets(Start(d, "", c.state))
	if c.units[d.Group] != nil && moves(d.Operation) {
		c.relatedGroup(d.Group).Moves = "the " + string(d.Operation) + " that is starting"
	}
	if _, there := c.state.Resource(d.Destination); (d.Operation == forestall.PreProvision || d.Operation == forestall.Rollout) && !there {
		c.budgets.Fleet++
		c.inEnv[d.Environment]++
		c.onNode[d.Node]++
		delete(c.environments, d.Environment)
	}
}

// NewSnapshot returns the input of Decide for group g.
func NewSnapshot(s fsm.State, v View, g forestall.Group, now time.Time) Snapshot {
	return newFleetTotals(s, v, now).snapshot(g)
}

// NewRequestSnapshot is like NewSnapshot for an operator's request.
func NewRequestSnapshot(s fsm.State, v View, g forestall.Group, now time.Time, a Request) Snapshot {
	c := newFleetTotals(s, v, now)
	c.manual = true
	in := c.snapshot(g, a.Environment)
	in.Asked = &a
	c.resolvePoweredOff(&in)
	return in
}

// snapshot returns the planner's input for g, including its dependent groups.
func (c *fleetTotals) snapshot(g forestall.Group, more ...forestall.EnvironmentID) Snapshot {
	in := c.groupSnapshot(g, more...)
	in.Unit = c.unit(g)
	return in
}

// groupSnapshot returns the planner's input for g without its dependent groups. It includes
// the environments that the spec and the resources use, and those listed in more.
func (c *fleetTotals) groupSnapshot(g forestall.Group, more ...forestall.EnvironmentID) Snapshot {
	spec := g.Spec.WithDefaults()
	spec.Process, spec.Probes, spec.Listen, spec.Metrics = nil, nil, nil, forestall.MetricsSpec{}
	spec.Libvirt, spec.Remedies = plannerLibvirt(spec.Libvirt), plannerRemedies(spec.Remedies)
	in := Snapshot{
		Planner: Version, Now: c.now, Spec: spec, Federation: federationOf(c.state, g),
		Status: Status{
			Epoch: g.Epoch, Routed: len(g.Route.Endpoints) > 0,
			MovedAt: g.MovedAt, CoolDownUntil: g.CoolDownUntil, DrilledAt: g.DrilledAt, Held: g.Sync.Held,
			FixedPort: g.Spec.Process == nil || g.Spec.Process.Port != 0,
		},
		Budgets: c.budgets, Remedies: g.Remedies,
	}
	if g.Spec.Process != nil {
		in.Status.Artifact, in.Status.Revision, in.Status.Pending = g.Spec.Process.Artifact, g.Revisions.Stable, pendingVersion(c.state, g)
		_, assumed := c.state.Assumed(g.Spec.ID)
		in.Status.RollsOut = !assumed && g.Spec.RollsOutChanges()
	}
	in.Status.FreshStart, in.Status.Worker = fsm.FreshStart(g.Spec), g.Spec.IsWorker()
	if g.Recovery != nil {
		in.Status.Recovery = g.Recovery.Cause
	}
	in.Budgets.PredictiveIn, in.Budgets.DrillsIn = map[forestall.EnvironmentID]int{}, map[forestall.EnvironmentID]int{}
	want := append([]forestall.EnvironmentID{spec.Home}, more...)
	if m := spec.Capabilities().Migration; m != nil {
		want = append(want, m.Environments...)
	}
	for _, r := range spec.Standbys {
		want = append(want, r.Environment)
	}
	for _, r := range c.state.ResourcesOf(spec.ID) {
		want = append(want, r.Environment)
		in.Members = append(in.Members, c.member(r))
	}
	in.Adoptees = c.adoptees(spec)
	for _, a := range in.Adoptees {
		want = append(want, a.Environment)
	}
	slices.Sort(want)
	for _, id := range slices.Compact(want) {
		if n := c.budgets.PredictiveIn[id]; n > 0 {
			in.Budgets.PredictiveIn[id] = n
		}
		if n := c.budgets.DrillsIn[id]; n > 0 {
			in.Budgets.DrillsIn[id] = n
		}
		if e, ok := c.state.Environment(id); ok {
			in.Places = append(in.Places, c.environment(e))
		}
	}
	for _, h := range c.holds {
		if in.concerns(h) {
			in.Holds = append(in.Holds, h)
		}
	}
	for _, t := range []forestall.Tier{forestall.Cold, forestall.Warm, forestall.Hot} {
		if d := c.view.Activation[t]; d > 0 {
			if in.Activation == nil {
				in.Activation = map[forestall.Tier]forestall.Duration{}
			}
			in.Activation[t] = forestall.Duration(d)
		}
	}
	if c.view.Prerequisites != nil {
		in.Checks = c.view.Prerequisites.Checks(spec.ID)
	}
	in.VM = c.vmContext(g, in.Members)
	c.measure(g, &in)
	c.addHistory(g, &in)
	c.applySizing(&in)
	return in
}

func (c *fleetTotals) member(r forestall.Resource) Member {
	m := Member{Resource: r}
	if r.VM.Definition != "" {
		m.VM.Definition = "omitted" // decisions depend only on its presence
	}
	if s, ok := c.view.Scores[r.ID]; ok {
		s.At, s.ElevatedAt = encodable(s.At), encodable(s.ElevatedAt)
		s.Recent = slices.Clone(s.Recent[:min(len(s.Recent), 32)])
		m.Score = &s
	}
	if s, ok := c.view.Seen[r.ID]; ok {
		s.At, s.ReadyAt, s.FailingSince = encodable(s.At), encodable(s.ReadyAt), encodable(s.FailingSince)
		m.Seen = &s
	}
	return m
}

// environment returns the EnvironmentInfo of e. The result is cached for all groups until a
// decision takes a slot there.
func (c *fleetTotals) environment(e forestall.Environment) EnvironmentInfo {
	if p, ok := c.environments[e.ID]; ok {
		return p
	}
	p := EnvironmentInfo{Environment: e, Storm: c.storms[e.ID], Used: c.state.ResourceCount(e.ID) + c.inEnv[e.ID]}
	nodes := c.state.Occupancy(e.ID)
	p.Nodes = slices.Grow(p.Nodes, len(nodes))
	for _, n := range nodes {
		seen := c.view.Nodes[n.Node]
		p.Nodes = append(p.Nodes, NodeInfo{ID: n.Node, Labels: n.Labels, Slots: n.Slots, Used: n.Used + c.onNode[n.Node], Alive: seen.Alive, Connected: seen.Connected, Late: seen.Late, Starting: c.starts[n.Node], Fence: seen.Fence, Risk: placementRisk(seen.Risk), DiskFree: seen.DiskFree, MemoryFree: c.memoryFree(n.Node, seen)})
		if site := &p.Nodes[len(p.Nodes)-1]; seen.Connected && !seen.ShutdownSince.IsZero() {
			site.ShutdownSince, site.HandsOver = encodable(seen.ShutdownSince), true
		}
	}
	c.addSupply(&p)
	c.noteEnvironment(&p)
	c.environments[e.ID] = p
	return p
}

// concerns reports whether the pause, maintenance or kill switch h applies to the group, or to
// any resource, node or environment that its decision may use.
func (in *Snapshot) concerns(h forestall.Hold) bool {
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

// encodable returns t in UTC. If JSON cannot encode its year, the clock is wrong, and it
// returns the zero time, which means unknown.
func encodable(t time.Time) time.Time {
	if y := t.Year(); y < 1 || y > 9999 {
		return time.Time{}
	}
	return t.UTC().Round(0)
}
