package fsm

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
)

// The kinds of operation that may order a transition.
var (
	provisioners = []forestall.OperationKind{forestall.PreProvision, forestall.Failover, forestall.Rollout}
	movers       = []forestall.OperationKind{forestall.Switchover, forestall.Failback, forestall.Rollout}
	fencers      = []forestall.OperationKind{forestall.Switchover, forestall.Failback, forestall.Rollout, forestall.Failover}
	activators   = []forestall.OperationKind{forestall.Switchover, forestall.Failback, forestall.Rollout, forestall.Failover, forestall.PreProvision}
	undoers      = activators
	failovers    = []forestall.OperationKind{forestall.Failover}
	// A deprovision has claimed a carrier only where the whole group is deleted.
	drainers = append(slices.Clone(movers), forestall.Deprovision)
	stoppers = append(slices.Clone(fencers), forestall.Deprovision)
	endings  = append(slices.Clone(activators), forestall.Deprovision)
	gone     = append(slices.Clone(failovers), forestall.Deprovision)
	retirers = []forestall.OperationKind{forestall.Deprovision, forestall.PreProvision, forestall.Rollout}
	restarts = []forestall.OperationKind{forestall.Restart}
	rollouts = []forestall.OperationKind{forestall.Rollout}
)

// rule is one row of the table of transitions. From and to are
// role/health/phase; in each field: alternatives between |, * for any, and in
// to: = for unchanged. A field that a command leaves empty keeps its value
// where to allows that, else it becomes the first alternative of to.
//
// With kinds, the resource is ordered about by the group's running operation,
// which is of one of these kinds, has claimed it and names the group's epoch;
// begins marks what a hold bars before the point of no return. Without kinds it
// is an observation, which needs no operation and grants nothing.
type rule struct {
	trigger  Trigger
	why      string
	from, to string
	kinds    []forestall.OperationKind
	begins   bool
	guards   []guard
}

// guard is a named predicate; check's error begins with "guard NAME".
type guard struct {
	name  string
	check func(*tx, *move) error
}

// move is a transition about to be made.
type move struct {
	Transition
	before, after forestall.Resource
	group         forestall.Group
	operation     forestall.Operation // zero for observations
}

// rules is the transition table; see docs/dev/architecture.md. T1 is AddResource, T15 ends with RemoveResource,
// T12 is PutRoute with AdvanceOperation, T16 is StartOperation of a failback.
//
// Two encodings that the design leaves open. A restart in place (operation kind
// restart) moves no role or phase: the carrier stays failed until T17, which
// for its running restart may also go to unknown, and may give the new address;
// restarts are counted when they start. A source that a multi group moved away
// from goes T8, T9, T10 (in one request, if one likes) and runs on in
// quarantine, where its health is still followed.
var rules = []rule{
	{TriggerReady, "readiness evidence complete", "none/*/provisioning", "standby/healthy/steady", provisioners, false, []guard{ready, addressed, lasting}},
	{TriggerReady, "serving as the baseline for a new release", "none/*/provisioning", "none/healthy/baseline", rollouts, false, []guard{ready, addressed, baseline}},
	{TriggerReady, "ready again", "standby/*/provisioning", "standby/healthy/steady", nil, false, []guard{ready}},
	{TriggerUnready, "readiness expired, or a drill failed", "standby/*/steady", "=/=/provisioning", nil, false, nil},
	{TriggerDegrade, "score above the degraded threshold, or the progress probe is failing", "*/healthy/*", "=/degraded/=", nil, false, []guard{learned}},
	{TriggerClear, "score below the clear threshold for the hold-down period", "*/degraded/*", "=/healthy/=", nil, false, nil},
	{TriggerExpire, "evidence expired", "*/healthy|degraded|failed/*", "=/unknown/=", nil, false, nil},
	{TriggerFail, "reported down by enough observers or by its own agent", "*/healthy|degraded|unknown/*", "=/failed/=", nil, false, []guard{learned, observed}},
	{TriggerDrain, "draining before a move", "serving|writer/healthy|degraded|unknown/steady", "=/=/draining", drainers, true, nil},
	{TriggerFence, "drained", "serving|writer/*/draining", "=/=/fencing", stoppers, true, nil},
	{TriggerQuarantine, "fencing confirmed", "standby|serving|writer/*/fencing", "none/=/quarantine", endings, false, []guard{fenced}},
	{TriggerActivate, "activation begins", "standby/healthy|degraded/steady", "=/=/activating", activators, true, []guard{ready, fit, rested, committed, wanted, replayed, kept}},
	{TriggerActivate, "activation is verified", "standby/healthy|degraded|unknown/activating", "serving|writer/=|healthy/steady", activators, false, []guard{policyRole, committed, sole, wanted}},
	{TriggerActivate, "promoted as a last resort", "none|standby/*/steady|provisioning|quarantine", "standby/unknown/activating", fencers, true, []guard{destination, single, committed, alone, lastResort}},
	{TriggerFenceFailed, "fencing the failed active instance", "serving|writer/failed/steady|draining", "=/=/fencing", gone, true, nil},
	{TriggerRejoin, "resynchronized from the active instance", "none/healthy/quarantine", "standby/=/steady", activators, false, []guard{ready, rested, addressed}},
	{TriggerRejoin, "rejoining as a standby of the current writer", "none/*/quarantine", "=/unknown/provisioning", provisioners, true, []guard{rejoinable}},
	{TriggerRejoin, "reactivated because its data reaches the final position", "none/*/quarantine", "standby/unknown/activating", fencers, true, []guard{source, single, committed, replayed, alone}},
	{TriggerRetire, "standby is no longer needed", "standby/*/steady|provisioning", "none/=/retiring", retirers, false, []guard{idle}},
	{TriggerRetire, "quarantine ended, or provisioning was rolled back", "none/*/quarantine|provisioning", "none/=/retiring", retirers, false, []guard{idle}},
	{TriggerRecover, "fresh evidence", "*/unknown|failed/*", "=/healthy|degraded/=", nil, false, nil},
	{TriggerRecover, "restarted in place, awaiting evidence", "serving|writer/failed/steady", "=/unknown/=", restarts, false, nil},
	{TriggerAbort, "provisioning failed", "none/*/provisioning", "none/failed/quarantine|retiring", provisioners, false, nil},
	{TriggerAbort, "activation failed; fencing is required", "standby/*/activating", "=/failed/fencing", activators, false, nil},
	{TriggerAbort, "activation failed in a multi-writer group", "standby/*/activating", "none/failed/quarantine", activators, false, []guard{many}},
	{TriggerRollBack, "drain rolled back", "serving|writer/*/draining", "=/=/steady", undoers, false, []guard{undoing, source}},
	{TriggerRollBack, "fencing rolled back", "serving|writer/*/fencing", "=/=/steady", undoers, false, []guard{undoing, source, regranted}},
	{TriggerRollBack, "completed fence rolled back", "none/*/quarantine", "serving|writer/=/steady", undoers, false, []guard{undoing, source, regranted, policyRole, sole}},
	{TriggerRollBack, "unfinished activation rolled back", "standby/*/activating", "=/=/steady", undoers, false, []guard{undoing, destination}},
	{TriggerRollBack, "activation rolled back while the source is still serving", "serving/*/steady|draining", "standby/=/steady", undoers, false, []guard{undoing, destination, many, another, idle}},
	{TriggerDrain, "drained for a rolling restart", "serving|writer/healthy|degraded|unknown/steady", "=/=/draining", rollers, true, nil},
	{TriggerActivate, "covers for an instance that restarts", "standby/healthy|degraded/steady", "=/=/activating", rollers, true, []guard{many, destination, ready}},
	{TriggerActivate, "serves while an instance restarts", "standby/healthy|degraded|unknown/activating", "serving/=/steady", rollers, false, []guard{many, destination}},
	{TriggerRollBack, "back in service after a rolling restart", "serving|writer/*/steady|draining", "=/=/steady", rollers, false, nil},
	{TriggerRollBack, "still a standby after a rolling restart", "standby/*/steady|activating", "=/=/steady", rollers, false, nil},
	{TriggerRollBack, "becomes a standby after a rolling restart", "serving/*/steady", "standby/=/steady", rollers, false, []guard{many, another, idle}},
}

var (
	ready = guard{"readiness", func(t *tx, m *move) error {
		switch at := m.after.ReadyAt; {
		case at.IsZero():
			return no("guard readiness: %s has never passed a readiness check", m.Resource)
		case (m.after.Tier == "" || m.after.Tier == forestall.Hot) && t.now.Sub(at) > ReadinessTTL:
			return no("guard readiness: %s was last ready %s ago; the limit is %s", m.Resource, t.now.Sub(at), ReadinessTTL)
		}
		return nil
	}}
	addressed = guard{"address", func(_ *tx, m *move) error {
		if m.after.Address == "" && m.after.Tier != forestall.Cold {
			return no("guard address: %s has no known address", m.Resource)
		}
		return nil
	}}
	learned = guard{"hold", func(t *tx, m *move) error {
		r := m.before // where it is counts, not where its group is at home
		for _, e := range Modes() {
			if h, ok := t.holdOf(t.now, e.Mode, place{[]forestall.EnvironmentID{r.Environment}, r.Node, r.Group, r.ID}); ok && e.NothingLearned {
				return heldBy(h)
			}
		}
		return nil
	}}
	observed = guard{"observers", checkObserved}
	fenced   = guard{"proof", func(t *tx, m *move) error {
		if m.Proof == ProofLease && writers(m.group) == forestall.Single {
			return t.leaseOver(m)
		}
		return proven(m.group, m.Proof)
	}}
	replayed   = guard{"final-position", checkReplayed}
	kept       = guard{"synchrony", checkKept}
	fit        = guard{"health", func(t *tx, m *move) error { return t.healthyEnough(m.operation, m.before) }}
	rested     = guard{"hold-down", func(t *tx, m *move) error { return t.heldDown(m.operation, m.before, t.now) }}
	lastResort = guard{"acknowledged-writes", checkLastResort}
	committed  = guard{"commit-epoch", func(_ *tx, m *move) error {
		if writers(m.group) == forestall.Single && !(m.operation.NoReturn && m.operation.Epoch == m.group.Epoch) {
			return no("guard commit-epoch: the operation must commit an epoch with fencing proof before activating a single writer")
		}
		return nil
	}}
	wanted = guard{"instances", func(t *tx, m *move) error {
		want := max(1, m.group.Spec.WithDefaults().Instances)
		if n := t.carriers(m.before.Group); m.operation.Kind == forestall.PreProvision && n >= want {
			return no("guard instances: %d of %d instances are already active", n, want)
		}
		return nil
	}}
	policyRole = guard{"writer-policy", func(_ *tx, m *move) error {
		if want := carrierRole(m.group); m.after.Role != want {
			return no("guard writer-policy: policy %s requires role %s, not %s", writers(m.group), want, m.after.Role)
		}
		return nil
	}}
	sole = guard{"sole-writer", func(t *tx, m *move) error {
		if writers(m.group) == forestall.Single && t.carriers(m.before.Group) > 0 {
			return no("guard sole-writer: %s already has a writer", m.before.Group)
		}
		return nil
	}}
	alone = guard{"sole-writer", func(t *tx, m *move) error {
		for _, r := range t.ResourcesOf(m.before.Group) {
			if r.ID != m.Resource && mayWrite(r) {
				return no("guard sole-writer: %s may write too: it is %s in phase %s", r.ID, r.Role, r.Phase)
			}
		}
		return nil
	}}
	idle = guard{"route", func(t *tx, m *move) error { return t.unrouted(m.before) }}
	many = guard{"writer-policy", func(_ *tx, m *move) error {
		if writers(m.group) != forestall.Multi {
			return no("guard writer-policy: policy %s requires fencing proof", writers(m.group))
		}
		return nil
	}}
	single = guard{"writer-policy", func(_ *tx, m *move) error {
		if writers(m.group) != forestall.Single {
			return no("guard writer-policy: a group with policy %s has no final replication position", writers(m.group))
		}
		return nil
	}}
	rejoinable = guard{single.name, func(t *tx, m *move) error {
		if m.group.Spec.Members() != nil {
			return nil
		}
		return single.check(t, m)
	}}
	undoing = guard{"undo", func(_ *tx, m *move) error {
		if m.operation.State != forestall.Undoing {
			return no("guard undo: operation %s is %s, not rolling back", m.operation.ID, m.operation.State)
		}
		return nil
	}}
	source      = guard{"source", is("source", func(o forestall.Operation) forestall.ResourceID { return o.Source })}
	destination = guard{"destination", is("destination", func(o forestall.Operation) forestall.ResourceID { return o.Destination })}
	baseline    = guard{"baseline", is("baseline", func(o forestall.Operation) forestall.ResourceID { return o.Baseline })}
	lasting     = guard{"lasting", func(_ *tx, m *move) error {
		if m.Resource == m.operation.Baseline {
			return no("guard lasting: %s is the baseline of rollout %s and cannot become a standby", m.Resource, m.operation.ID)
		}
		return nil
	}}
	regranted = guard{"epoch", func(_ *tx, m *move) error {
		if writers(m.group) == forestall.Single && m.Epoch <= m.before.Epoch {
			return no("guard epoch: writes were stopped in epoch %d; commit a new epoch first", m.before.Epoch)
		}
		return nil
	}}
	another = guard{"last", func(t *tx, m *move) error {
		if t.carriers(m.before.Group) < 2 {
			return no("guard last: %s has no other active instance", m.before.Group)
		}
		return nil
	}}
)

func is(part string, of func(forestall.Operation) forestall.ResourceID) func(*tx, *move) error {
	return func(_ *tx, m *move) error {
		if of(m.operation) != m.Resource {
			return no("guard %s: %s is not the %s of operation %s", part, m.Resource, part, m.operation.ID)
		}
		return nil
	}
}

// checkReplayed is rule 3 of a planned move: who takes over has replayed all
// that the writer before had when it was stopped, on the same timeline. One on a
// later timeline has had a writer of its own, which may have parted from ours
// before: nothing here can tell, so it is refused.
func checkReplayed(_ *tx, m *move) error {
	final := m.operation.Final
	switch at := m.Position; {
	case writers(m.group) != forestall.Single:
		return nil
	case !final.Known() && at.Known() && slices.Contains(movers, m.operation.Kind):
		return no("guard final-position: %s holds data, but the former writer's final position is unknown", m.Resource)
	case final.Known() && (at.Timeline != final.Timeline || at.Offset < final.Offset):
		return no("guard final-position: %s has replayed to %s but must reach %s", m.Resource, at, final)
	}
	return nil
}

// mayWrite reports whether r, of a group with a single writer, writes, is about
// to, or has not been proven to have stopped.
func mayWrite(r forestall.Resource) bool {
	return r.IsActive() || r.Phase == forestall.Activating || r.Phase == forestall.Fencing
}

// leaseOver is rule 1's proof (b): it says whose lease, and that this ended, by
// the leader's clock and the drift, and that its end stops the resource.
func (t *tx) leaseOver(m *move) error {
	ttl := t.cluster.LeaseTTL
	switch l := m.Lease; {
	case l.Epoch != m.group.Epoch:
		return no("guard proof: the expired lease is for epoch %d, but %s is at epoch %d", l.Epoch, m.before.Group, m.group.Epoch)
	case l.Idle <= forestall.LeaseExpiryWait(ttl):
		return no("guard proof: the lease of %s may have been renewed %s ago, and lasts %s", m.Resource, l.Idle, forestall.LeaseExpiryWait(ttl))
	case m.before.Fenceable == "" && !(t.Has(Availability) && m.before.Role == forestall.RoleStandby): // a standby that never obtained the lease
		return no("guard proof: nothing other than its agent is known to stop %s when its lease expires", m.Resource)
	}
	return t.CheckStopsWithoutGrants(m.before, m.Lease.Withheld)
}

func (t *tx) setFenceable(c SetFenceable) error {
	r, ok := t.Resource(c.Resource)
	switch {
	case !ok:
		return unknown("resource", c.Resource)
	case !t.HoldsLease(r):
		return no("fenceable: %s has role %s, and only a writer has a lease", r.ID, r.Role)
	}
	r.Fenceable, r.Index = c.Fenceable, t.index
	t.putResource(r)
	return nil
}

// MayRenew returns an error if resource r may not renew its lease for epoch. A failed
// resource that is being fenced may not, or its lease would never expire. A source
// that is stopping gracefully may renew until it has stopped, and again if the stop is
// rolled back.
func (s State) MayRenew(r forestall.ResourceID, epoch uint64) error {
	res, ok := s.Resource(r)
	if !ok {
		return unknown("resource", r)
	}
	g, _ := s.Group(res.Group)
	op, _ := s.Operation(g.Operation)
	switch {
	case epoch != g.Epoch:
		return fmt.Errorf("epoch %d: %s is at %d: %w", epoch, g.Spec.ID, g.Epoch, forestall.ErrStaleEpoch)
	case res.Phase == forestall.Activating:
		return nil
	case res.Role != forestall.RoleWriter:
		return no("%s has role %s (%s)", r, res.Role, res.Phase)
	case res.Phase == forestall.Fencing && !(op.Source == r && (op.State == forestall.Undoing || slices.Contains(movers, op.Kind))):
		return no("%s is being fenced", r)
	}
	return nil
}

// checkObserved is the guard of T7: the resource's own agent saw the whole
// process set gone, or enough vantage points agree; these are not enough for a
// resource that seems healthy. Below ConcurrentRecovery, they are not enough in storm mode.
func checkObserved(t *tx, m *move) error {
	if m.Hard && (len(m.Observers) == 0 || slices.Contains(m.Observers, m.before.Node)) {
		return nil
	}
	if m.Hard {
		return no("guard observers: only the agent on node %s can confirm that the processes exited, not %v", m.before.Node, m.Observers)
	}
	if m.before.Health == forestall.Healthy {
		return no("guard observers: %s is healthy; only its own agent can mark it failed immediately", m.Resource)
	}
	if t.Has(Availability) && m.before.Phase == forestall.Fencing && m.before.Health == forestall.Unknown {
		return nil // it is already out of service, and no node probes it
	}
	if storm, ok := t.storms.get(string(m.before.Environment)); ok && !t.Has(ConcurrentRecovery) && m.Proof != ProofPower && m.Proof != ProofGone {
		return no("guard storm: %s is in storm mode (%s); out-of-band confirmation of the failure is required", m.before.Environment, storm.Reason)
	}
	seen := slices.Compact(slices.Sorted(slices.Values(m.Observers)))
	if want := policy(m.group).OnFailure.Observers; len(seen) < want {
		return no("guard observers: %d observers reported the failure; %d are required", len(seen), want)
	}
	return nil
}

// carrierRole is the role of what carries a group's work.
func carrierRole(g forestall.Group) forestall.Role {
	if writers(g) == forestall.Multi {
		return forestall.RoleServing
	}
	return forestall.RoleWriter
}

// transition is the only way by which role, health or phase of a resource
// changes, but for the baseline of an operation that ends.
func (t *tx) transition(c Transition) error {
	r, ok := t.Resource(c.Resource)
	if !ok {
		return unknown("resource", c.Resource)
	}
	g, _ := t.Group(r.Group)
	if c.Role == "" && (c.Trigger == TriggerActivate && r.Phase == forestall.Activating || c.Trigger == TriggerRollBack && r.Phase == forestall.Quarantine) {
		c.Role = carrierRole(g)
	}
	m := &move{Transition: c, before: r, group: g}
	var first error
	for i := range rules {
		row := &rules[i]
		if row.trigger != c.Trigger || !row.matches(r) {
			continue
		}
		if m.after, ok = row.result(c, r); !ok {
			continue
		}
		err := t.permit(row, m)
		if err == nil {
			t.move(row, m)
			return nil
		}
		if first == nil {
			first = err
		}
	}
	from, to := triple(r.Role, r.Health, r.Phase), wish(c)
	if first != nil {
		return fmt.Errorf("%s of %s from %s to %s: %w", c.Trigger, r.ID, from, to, first)
	}
	return no("%s of %s from %s to %s: %s", c.Trigger, r.ID, from, to, notListed(c.Trigger))
}

// notListed says where a trigger leads, for a refusal.
func notListed(trigger Trigger) string {
	switch trigger {
	case TriggerAdd:
		return "resources are added by AddResource"
	case TriggerShiftTraffic:
		return "traffic is moved by PutRoute"
	case TriggerFailback:
		return "a failback is a separate operation"
	}
	var rows []string
	for _, row := range rules {
		if row.trigger == trigger {
			rows = append(rows, row.from+" -> "+row.to)
		}
	}
	if len(rows) == 0 {
		return "unknown trigger"
	}
	return "this trigger only allows " + strings.Join(rows, ", or ")
}

// permit checks what the row asks for, in a fixed order.
func (t *tx) permit(row *rule, m *move) error {
	m.operation = forestall.Operation{}
	if row.kinds != nil {
		if err := t.ordered(row, m); err != nil {
			return err
		}
	}
	for _, g := range row.guards {
		if err := g.check(t, m); err != nil {
			return err
		}
	}
	return nil
}

// ordered checks that the group's running operation may order this.
func (t *tx) ordered(row *rule, m *move) error {
	o, err := t.running(m.group, m.Operation)
	if err != nil {
		return err
	}
	m.operation = o
	switch {
	case !slices.Contains(row.kinds, o.Kind):
		return no("guard operation: a %s operation may not request this transition", o.Kind)
	case m.before.Claim != o.ID && !(m.before.Claim == "" && row.trigger == TriggerRetire):
		return no("guard claim: operation %s has not claimed the resource (current claim: %q)", o.ID, m.before.Claim)
	case row.begins && o.State == forestall.Undoing:
		return no("guard undo: operation %s is rolling back", o.ID)
	}
	if err := checkEpoch(m.group, m.Epoch); err != nil {
		return err
	}
	if err := t.undelegatedIn(o.Group, m.before.Environment); err != nil {
		return err
	}
	if row.begins {
		return t.mayStep(o)
	}
	return nil
}

// mayStep refuses a further step of the planner's operation where a hold bars
// it before the point of no return.
func (t *tx) mayStep(o forestall.Operation) error {
	if o.RequestedBy != ActorPlanner || o.NoReturn || o.State == forestall.Undoing || Migrating(o) {
		return nil
	}
	return t.heldBack(func(e ModeEffect) bool { return e.RunningWait }, o.Group, o.Source, o.Destination)
}

// running returns the operation of the group that runs, if it is id.
func (t *tx) running(g forestall.Group, id forestall.OperationID) (forestall.Operation, error) {
	o, ok := t.Operation(id)
	switch {
	case id == "":
		return o, no("guard operation: the running operation of %s must be specified", g.Spec.ID)
	case !ok:
		return o, unknown("operation", id)
	case g.Operation != id:
		return o, no("guard operation: %s is not the running operation of %s (current: %q)", id, g.Spec.ID, g.Operation)
	case o.State == forestall.AwaitingApproval:
		return o, no("guard operation: %s awaits approval", id)
	}
	return o, nil
}

// move carries out what was permitted.
func (t *tx) move(row *rule, m *move) {
	r := m.after
	p := policy(m.group)
	r.Index, r.Reason = t.index, m.Reason
	if r.Reason == "" {
		r.Reason = row.why
	}
	if m.operation.ID != "" {
		r.Epoch = m.Epoch
	}
	if r.Health != m.before.Health {
		if t.now.Sub(m.before.HealthSince) >= p.CoolDown.D() { // a whole cool-down of calm
			r.Flaps, r.Restarts = 0, 0
		}
		if row.trigger == TriggerClear || m.before.Health == forestall.HealthFailed && row.trigger == TriggerRecover {
			r.Flaps++
		}
		r.HealthSince = t.now
	}
	if r.Phase != m.before.Phase {
		r.PhaseSince = t.now
	}
	switch {
	case r.Role != forestall.RoleStandby && r.Role != forestall.RoleNone, r.Phase == forestall.Quarantine:
		r.Tier = ""
	case r.Role == forestall.RoleStandby && r.Tier == "":
		r.Tier = forestall.Hot
	}
	if r.Role != m.before.Role {
		r.Fenceable = "" // its agent says anew what stops it in this role
	}
	if r.Role == forestall.RoleWriter {
		t.anotherWriter(r)
		if row.trigger == TriggerActivate && t.Has(Followers) {
			r.StaleSince = time.Time{} // whatever it lacked, this is the data now
			t.leftBehind(r)
		}
	}
	if row.trigger == TriggerAbort && r.Phase != forestall.Fencing {
		r.Claim = "" // a candidate that failed is free to be looked into
	}
	t.putResource(r)
	t.emitMove(row, m, r)
}

func (t *tx) emitMove(row *rule, m *move, r forestall.Resource) {
	b := m.before
	if b.Health != r.Health {
		severity := info
		switch {
		case r.Health == forestall.HealthFailed && r.IsActive():
			severity = critical
		case r.Health == forestall.HealthFailed, r.Health == forestall.HealthDegraded:
			severity = warning
		}
		t.emitResource(EventResourceHealth, severity, r, "%s is %s, was %s (%s: %s)", r.ID, r.Health, b.Health, row.trigger, r.Reason)
	}
	if b.Role != r.Role {
		t.emitResource(EventResourceRole, info, r, "%s has role %s, had %s (%s: %s)", r.ID, r.Role, b.Role, row.trigger, r.Reason)
	}
	if b.Phase != r.Phase {
		t.emitResource(EventResourcePhase, info, r, "%s is in phase %s, was in %s (%s: %s)", r.ID, r.Phase, b.Phase, row.trigger, r.Reason)
	}
}

// matches reports whether r is in a state from which the row goes.
func (row *rule) matches(r forestall.Resource) bool {
	role, health, phase := split(row.from)
	return among(role, string(r.Role)) && among(health, string(r.Health)) && among(phase, string(r.Phase))
}

// result is r as the command wants it, if the row leads there.
func (row *rule) result(c Transition, r forestall.Resource) (forestall.Resource, bool) {
	role, health, phase := split(row.to)
	newRole, ok1 := next(role, string(r.Role), string(c.Role))
	newHealth, ok2 := next(health, string(r.Health), string(c.Health))
	newPhase, ok3 := next(phase, string(r.Phase), string(c.Phase))
	r.Role, r.Health, r.Phase = forestall.Role(newRole), forestall.Health(newHealth), forestall.Phase(newPhase)
	if c.Tier != "" {
		r.Tier = c.Tier
	}
	if c.Address != "" {
		r.Address = c.Address
	}
	if c.ReadyAt.After(r.ReadyAt) {
		r.ReadyAt = c.ReadyAt
	}
	if c.HoldDown.After(r.HoldDownUntil) {
		r.HoldDownUntil = c.HoldDown
	}
	return r, ok1 && ok2 && ok3
}

// next is one field after a transition: what was asked for, else unchanged
// where that is allowed, else the first alternative.
func next(alternatives, was, asked string) (string, bool) {
	unchanged := among(alternatives, "=") || among(alternatives, was)
	switch {
	case asked == "" && unchanged:
		return was, true
	case asked == "":
		first, _, _ := strings.Cut(alternatives, "|")
		return first, true
	default:
		return asked, asked == was && unchanged || among(alternatives, asked)
	}
}

// among reports whether word is one of the alternatives.
func among(alternatives, word string) bool {
	for a := range strings.SplitSeq(alternatives, "|") {
		if a == "*" || a == word {
			return true
		}
	}
	return false
}

func split(pattern string) (role, health, phase string) {
	role, rest, _ := strings.Cut(pattern, "/")
	health, phase, _ = strings.Cut(rest, "/")
	return role, health, phase
}

func triple(role forestall.Role, health forestall.Health, phase forestall.Phase) string {
	return string(role) + "/" + string(health) + "/" + string(phase)
}

// wish is what a command asks for, with = for what it leaves open.
func wish(c Transition) string {
	open := func(s string) string {
		if s == "" {
			return "="
		}
		return s
	}
	return triple(forestall.Role(open(string(c.Role))), forestall.Health(open(string(c.Health))), forestall.Phase(open(string(c.Phase))))
}
