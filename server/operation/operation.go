// Package operation executes the planner's decisions step by step.
//
// [Next] is a pure function. It takes the cluster state and the leader's observations,
// and returns the commands to propose and the tasks to send to agents. The leader
// calls it repeatedly until the operation ends.
//
// The package keeps no state, so a new leader resumes an operation where the previous
// one stopped. Each command names the step that it ends, which prevents two leaders
// from both advancing an operation. A task's ID consists of the operation and the
// step, so an agent runs it only once. Commands are first applied to a copy of the
// state, which keeps rejected proposals out of the Raft log. A task's timeout starts
// no earlier than the current leadership.
//
// The package performs no I/O and contains no driver-specific logic.
package operation

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// View holds the leader's current observations, which are not replicated. A missing
// entry means that nothing is known.
type View struct {
	Since     time.Time // start of this leadership; earlier silence is not evidence
	Tasks     map[forestall.TaskID]forestall.TaskResult
	Seen      map[forestall.ResourceID]Observation
	Routers   map[forestall.NodeID]forestall.RouterStatus // status of this group's route, by node
	Connected map[forestall.NodeID]bool                   // whether the node's agent is connected to the leader and reporting
	// LeaseIdle is the minimum time since the lease of the group's epoch was last renewed,
	// by this leader's clock. It is zero while the lease can still be renewed.
	LeaseIdle time.Duration
	// LeaseEpoch is the highest epoch for which this leader has granted a lease, or zero.
	// It is set together with LeaseIdle.
	LeaseEpoch uint64
	// PoweredOff holds the confirmations of fence devices, by node. See Step.PowerOff.
	PoweredOff map[forestall.NodeID]string
	// Progressed is when the current step's task last reported new progress, or zero.
	Progressed time.Time
	// Replaceable is true if the planner would fail over without approval once the running
	// restart has failed.
	Replaceable bool
	// Verdict is the current result of comparing the destination with the source or
	// baseline.
	Verdict forestall.Verdict
	// SourceFails is the lower bound of the time at which the source is predicted to fail,
	// or zero.
	SourceFails time.Time
	// Serving holds which groups in libvirt.start_after are serving. It is set in StepOrder.
	Serving map[forestall.GroupID]bool
	// ShuttingDown holds when each of the group's nodes announced its shutdown, if it has.
	ShuttingDown map[forestall.NodeID]time.Time
	// Unused is true if the group has had no client traffic for a while.
	Unused bool
	// Contact holds the connection times of the group's nodes and of a VM's destination.
	Contact map[forestall.NodeID]Contact
	// Confirmed has when each synchronous standby last flushed the log, according to the primary.
	Confirmed map[forestall.ResourceID]time.Time
	// Guest is the state of the VM that the operation moves.
	Guest forestall.GuestState
	// Round begins the next round of a rollout, unless RoundBlocked gives a reason to wait.
	Round        fsm.SteerRollout
	RoundBlocked string
	// Outdated holds the nodes whose agents are not sent removals until they are upgraded.
	Outdated map[forestall.NodeID]bool
}

// Contact describes an agent's connection to the leader.
type Contact struct {
	Connected  time.Time // when it connected; zero if it is not reporting
	LastReport time.Time
	Lost       time.Time // the last report before it reconnected; zero if this leader had none
	PoweredOff bool      // a fence device has found the host off since its last report
}

// Observation is the latest observation of a resource, mostly as reported by its own agent.
type Observation struct {
	// Evidence is the planner's observation, a scheduler.Observation. Conditions and losses follow from it.
	Evidence *facts.Observation
	// Failing is true if probes fail on the resource's own node and pass on none.
	Failing bool
	// Isolated is true if the resource works but no other node can reach it.
	Isolated bool
	// Paused is why a VM is paused, or empty.
	Paused forestall.PauseCause
	// Reached is true if probes pass on another node.
	Reached bool
	// UnreachedSince is when probes began to fail, if they fail on other nodes and pass on none of them.
	UnreachedSince time.Time
	// Flush is a standby's progress in flushing the primary's log.
	Flush Flush
	// Config reports whether the group spec is in effect. It is nil if that is unknown.
	Config *forestall.ConfigState

	Running string // yes, no, unknown
	Ready   bool
	At      time.Time
	Why     string
	Address string         // host:port that the resource listens on
	CPU     float64        // CPUs in use
	CPUs    float64        // CPU limit; 0 if unknown
	Role    forestall.Role // actual replication role, writer or standby; empty if unknown
	// Replayed is the replay position, or zero if it is unknown or the resource holds no
	// data. Unfenceable, if not empty, explains why lease expiry would not reliably stop
	// the resource.
	Replayed    forestall.Position
	Unfenceable string
	Received    forestall.Position // position stored on disk
	HadReplayed forestall.Position // a standby's highest Replayed, even if it has stopped or lost data since
	Unreplayed  bool               // Received may be less than what is on disk
	Waits       *forestall.SyncSet // a primary's synchronous standby set; nil if unknown
	Glass       time.Time          // time of a break-glass promotion; zero if there was none
	// Report is the latest report of the resource's agent, or nil.
	Report *forestall.Observed
}

// Step is what an operation needs next: commands to propose as one request, or tasks
// to keep running. If there are no commands, Waiting explains what the operation is
// waiting for.
type Step struct {
	Commands []fsm.Command
	Tasks    []forestall.Task
	Waiting  string
	// PowerOff is a resource that can be fenced only by powering off its host.
	PowerOff forestall.ResourceID
	// Successor is the node that takes over from PowerOff. It is empty if the planner must
	// first provision or repair a standby.
	Successor forestall.NodeID
}

// undoes reports whether the step starts a rollback.
func (s Step) undoes() bool {
	if len(s.Commands) != 1 {
		return false
	}
	c, ok := s.Commands[0].(fsm.AdvanceOperation)
	return ok && c.Undo
}

// Time limits of steps. When a task times out, its result describes what the driver observed
// (drivers/README.md). The operation is then rolled back or, past the point of no return,
// continues.
const (
	provisionWithin = 5 * time.Minute
	copyWithin      = 24 * time.Hour   // a database's initial copy, as long as it makes progress
	prepareWithin   = 20 * time.Second // for a driver to check and prepare a move
	activateWithin  = 30 * time.Second
	restartWithin   = 30 * time.Second
	proveWithin     = time.Minute // for readiness, and for the state machine to accept a rejected proposal
	drillWithin     = 5 * time.Minute
	retireWithin    = time.Minute
	undoWithin      = 10 * time.Second  // safety rule 4
	appliedWithin   = 10 * time.Second  // for routers to confirm a route, after which they are ignored
	freshFor        = facts.EvidenceTTL // maximum age of an agent's report
	taskSlack       = 10 * time.Second  // added to a task's timeout, for its result to arrive
	connectWithin   = 3 * time.Second   // for routers to log in at the destination while the source still serves
	settleWithin    = time.Second       // a session that is not held by then cannot be migrated
	retryAfter      = 10 * time.Second  // doubles with each attempt past the point of no return
	retryAtMost     = 10 * time.Minute
	// attemptsBeforeFence is how often an operation tries to activate an adopted database, or
	// the last promotable standby, before it fences that resource. An attempt can fail because
	// its epoch was revoked.
	attemptsBeforeFence = 3
)

// run holds the inputs from which Next computes one step of an operation.
type run struct {
	s        fsm.State
	op       forestall.Operation
	g        forestall.Group
	spec     forestall.GroupSpec
	src, dst forestall.Resource // zero if the operation has none, or none yet
	base     forestall.Resource // a rollout's baseline, or zero
	v        View
	now      time.Time
}

// Next returns the next step of operation id.
func Next(s fsm.State, id forestall.OperationID, v View, now time.Time) Step {
	op, ok := s.Operation(id)
	if !ok || op.State.Final() {
		return Step{}
	}
	g, _ := s.Group(op.Group) // a group with an operation cannot be deleted
	r := run{s: s, op: op, g: g, spec: g.Spec.WithDefaults(), v: v, now: now}
	r.src, _ = s.Resource(op.Source)
	r.dst, _ = s.Resource(op.Destination)
	r.base, _ = s.Resource(op.Baseline)
	r.spec.Policy = r.effectivePolicy()
	r.op.Rollout = roundSpec(op)
	switch op.State {
	case forestall.AwaitingApproval:
		return r.awaitApproval()
	case forestall.Undoing:
		return r.validated(r.undo())
	default:
		return r.validated(r.running())
	}
}

// running returns the next step of a running operation. Before the point of no return, a kill
// switch rolls back automatic operations. Under a pause or maintenance, the current step's
// tasks continue and a rollback may start, but no other step does.
func (r run) running() Step {
	for _, m := range r.s.ResourcesOf(r.op.Group) {
		if at := r.v.Seen[m.ID].Glass; !at.IsZero() && !RequestedAfter(r.op, at) {
			return wait("%s was promoted with break-glass after this operation began, so an operator must decide which writes to keep; run forestall group failover %[3]s --to %[1]s --accept-data-loss, forestall operation cancel %[2]s, or, past the point of no return, forestall group release %[3]s --as-is", m.ID, r.op.ID, r.op.Group)
		}
	}
	h, effect, held := Hold(r.s, r.op, r.now)
	if held && effect.RunningUndone && !r.onlyDestinationWorks() && !Reverting(r.op) {
		return r.abort("%s", describeHold(h))
	}
	if why := r.obstructsShutdown(); why != "" {
		return r.abort("%s", why)
	}
	step := r.byKind()
	if !held || step.undoes() || fsm.Migrating(r.op) {
		return step
	}
	return Step{Tasks: step.Tasks, Waiting: describeHold(h)}
}

// RequestedAfter reports whether an operator requested op after the break-glass promotion at
// the given time. Only such an operation may act on the promoted resource.
func RequestedAfter(op forestall.Operation, broken time.Time) bool {
	return op.RequestedBy != fsm.ActorPlanner && op.CreatedAt.After(broken)
}

func describeHold(h forestall.Hold) string {
	return strings.TrimSpace(fmt.Sprintf("%s of %s %s", h.Mode, h.Scope, h.Name)) + " by " + h.Actor + ": " + h.Reason
}

// Hold returns the pause, maintenance or kill switch that blocks the next step of op, preferring one
// that forces a rollback.
func Hold(s fsm.State, op forestall.Operation, now time.Time) (h forestall.Hold, effect fsm.ModeEffect, held bool) {
	if op.RequestedBy != fsm.ActorPlanner || op.NoReturn {
		return h, effect, false
	}
	for _, e := range fsm.Modes() {
		for _, res := range []forestall.ResourceID{op.Source, op.Destination} {
			if found, ok := s.HoldAt(now, e.Mode, op.Group, res); ok && e.RunningWait && (!held || e.RunningUndone) {
				h, effect, held = found, e, true
			}
		}
	}
	return h, effect, held
}

func (r run) byKind() Step {
	if r.op.Step == StepOrder {
		return r.awaitStartOrder()
	}
	if r.op.Relocates() {
		return r.relocate()
	}
	if r.op.Step == stepDeactivate {
		return r.deactivateSource()
	}
	switch r.op.Kind {
	case forestall.PreProvision:
		return r.preProvision()
	case forestall.Switchover, forestall.Failback:
		return r.switchover()
	case forestall.Failover:
		return r.failover()
	case forestall.Restart:
		return r.restart()
	case forestall.StopVM:
		if r.spec.Capabilities().Migration == nil {
			return r.stopInstance()
		}
		return r.stopVM()
	case forestall.StartVM:
		if r.spec.Capabilities().Migration == nil {
			return r.startInstance()
		}
		return r.startStopped()
	case forestall.RollingRestart:
		return r.rollingRestart()
	case forestall.Deprovision:
		return r.deprovision()
	case forestall.Redirect:
		return r.redirect()
	case forestall.RestoreBackup:
		return r.restoreBackup()
	case forestall.Remedy:
		return r.remedy()
	case forestall.Drill:
		return r.drill()
	case forestall.Rollout:
		return r.rollout()
	}
	return r.fail("this release does not support operations of kind %s", r.op.Kind)
}

// validated applies the step's commands to a copy of the state. A rejection may be temporary,
// for example until a hold-down ends or a budget is free. If it persists, the operation is
// rolled back where possible.
func (r run) validated(step Step) Step {
	err := r.try(step.Commands)
	if err == nil {
		return step
	}
	if r.op.State == forestall.Running && !r.op.NoReturn && r.waited() > proveWithin {
		if undo := r.abort("refused: %v", err); r.try(undo.Commands) == nil {
			return undo
		}
	}
	return wait("refused, will retry: %v", err)
}

func (r run) try(commands []fsm.Command) error { return try(r.s, r.now, commands) }

// try applies commands to a copy of the state.
func try(s fsm.State, now time.Time, commands []fsm.Command) error {
	if len(commands) == 0 {
		return nil
	}
	_, results, _ := s.Apply(s.Index()+1, fsm.Entry{At: now, Requests: []fsm.Request{{Actor: fsm.ActorLeader, Commands: commands}}})
	return results[0].Err
}

// FirstStep returns the name of the first step of an operation of kind k.
func FirstStep(k forestall.OperationKind) string {
	switch k {
	case forestall.PreProvision, forestall.Rollout:
		return "place"
	case forestall.Switchover, forestall.Failback, forestall.RollingRestart, forestall.Migrate:
		return "check"
	case forestall.Failover:
		return "fence"
	default:
		return string(k)
	}
}

func wait(format string, args ...any) Step { return Step{Waiting: fmt.Sprintf(format, args...)} }

func do(c ...fsm.Command) Step { return Step{Commands: c} }

// since returns the age of the current step. waited returns the part of that time during which
// this server was the leader.
func (r run) since() time.Duration { return r.now.Sub(r.op.StepSince) }

func (r run) waited() time.Duration {
	if r.v.Since.After(r.op.StepSince) {
		return r.now.Sub(r.v.Since)
	}
	return r.since()
}

func (r run) advance(to, format string, args ...any) fsm.AdvanceOperation {
	return fsm.AdvanceOperation{ID: r.op.ID, From: r.op.Step, To: to, Message: fmt.Sprintf(format, args...), Weight: r.op.Weight}
}

func (r run) end() fsm.EndOperation {
	return fsm.EndOperation{ID: r.op.ID, State: forestall.Succeeded}
}

func (r run) fail(format string, args ...any) Step {
	return do(fsm.EndOperation{ID: r.op.ID, State: forestall.FailedOperation, Error: fmt.Sprintf(format, args...)})
}

// abort starts a rollback (safety rule 4). The state machine rejects it past the point of no
// return.
func (r run) abort(format string, args ...any) Step {
	c := r.advance("undo", format, args...)
	c.Undo = true
	return do(c)
}

// transition returns a transition of res with the operation's ID and the group's epoch.
func (r run) transition(res forestall.ResourceID, trigger fsm.Trigger, format string, args ...any) fsm.Transition {
	return fsm.Transition{Resource: res, Trigger: trigger, Operation: r.op.ID, Epoch: r.g.Epoch, Reason: fmt.Sprintf(format, args...)}
}

// TaskOf returns the ID of the task of the current step of op. Each step has at most
// one such task, which runs once.
func TaskOf(op forestall.Operation) forestall.TaskID {
	if p := op.Progress; p != nil && p.Round > 0 { // each round repeats the steps
		return forestall.TaskID(fmt.Sprintf("%s.%d.%s", op.ID, p.Round, op.Step))
	}
	if n := (run{op: op}).steps("undo"); n > 1 && strings.HasPrefix(op.Step, "undo") { // an earlier rollback was escalated
		return forestall.TaskID(fmt.Sprintf("%s.%s-%d", op.ID, op.Step, n))
	}
	return forestall.TaskID(string(op.ID) + "." + op.Step)
}

// task returns the current step's task for the node of res.
func (r run) task(verb forestall.TaskVerb, res forestall.Resource, timeout time.Duration) forestall.Task {
	return r.withVM(forestall.Task{
		ID:       TaskOf(r.op),
		Node:     res.Node,
		Verb:     verb,
		Group:    r.op.Group,
		Resource: res.ID,
		Epoch:    r.g.Epoch,
		Role:     r.roleFor(verb, res),
		Tier:     res.Tier,
		Timeout:  forestall.Duration(timeout),

		MinPosition: r.minPosition(verb, res),
		DiscardData: verb == forestall.VerbDeprovision && r.mayDelete(res) && !r.driverChecksFiles(res),
	}, res)
}

// roleFor returns the role that a task applies to. It is the active role if res is active, is
// to be activated or may have begun to serve, and standby otherwise.
func (r run) roleFor(verb forestall.TaskVerb, res forestall.Resource) forestall.Role {
	if verb == forestall.VerbActivate || res.IsActive() || res.Phase == forestall.Activating || res.Phase == forestall.Fencing {
		return r.activeRole()
	}
	return forestall.RoleStandby
}

// activeRole returns the role of the group's active instances.
func (r run) activeRole() forestall.Role {
	if r.single() {
		return forestall.RoleWriter
	}
	return forestall.RoleServing
}

func (r run) single() bool { return r.spec.WriterPolicy == forestall.Single }

// outcome returns the result of task t so far. done is false while it is pending. failure is
// the error message if it has failed or timed out.
func (r run) outcome(t forestall.Task) (res forestall.TaskResult, done bool, failure string) {
	res, ok := r.v.Tasks[t.ID]
	switch {
	case ok && res.Done && res.OK:
		return res, true, ""
	case ok && res.Done:
		return res, true, cmp.Or(res.Message, "the task failed without an error message")
	case r.waited() > t.Timeout.D()+taskSlack:
		return res, true, fmt.Sprintf("no result from %s within %s (last progress: %s)", t.Node, t.Timeout, cmp.Or(res.Message, "nothing"))
	}
	return res, false, ""
}

func (r run) inFlight(t forestall.Task, res forestall.TaskResult) Step {
	if why := r.removalDelay(t); why != "" {
		return wait("%s", why)
	}
	s := Step{Tasks: []forestall.Task{t}, Waiting: fmt.Sprintf("%s of %s on %s", t.Verb, cmp.Or(string(t.Resource), string(t.Group)), t.Node)}
	switch {
	case res.Message != "":
		s.Waiting += ": " + res.Message
	case !r.v.Connected[t.Node]:
		s.Waiting += ": its agent is not connected"
	}
	return s
}

// ready reports whether a recent report shows res as ready, and otherwise why not. A cold
// standby is ready as soon as its agent reports it.
func (r run) ready(res forestall.Resource) (bool, string) {
	s, ok := r.v.Seen[res.ID]
	switch {
	case !ok:
		return false, "its agent has not reported it yet"
	case r.now.Sub(s.At) > freshFor:
		return false, fmt.Sprintf("last report %s ago", r.now.Sub(s.At).Round(time.Second))
	case s.Ready && s.Failing && res.Phase == forestall.Steady && res.Role == forestall.RoleStandby && r.op.Manual == nil:
		return false, "its probes fail"
	case !s.Ready && res.Tier != forestall.Cold:
		return false, cmp.Or(s.Why, "no reason reported")
	}
	return true, ""
}

// awaitReady waits for the destination to become ready. Before the point of no return, it
// rolls back after proveWithin.
func (r run) awaitReady(why string) Step {
	if r.waited() > proveWithin && !r.op.NoReturn {
		return r.abort("%s is not ready: %s", r.dst.ID, why)
	}
	return wait("waiting for %s to become ready: %s", r.dst.ID, why)
}

// activate makes the destination active with one task. The callback after receives the
// destination's address, and returns the commands to commit together with the role change.
func (r run) activate(after func(address string) []fsm.Command) Step {
	if r.dst.Phase != forestall.Activating {
		switch ready, why := r.ready(r.dst); {
		case !ready && r.destinationAgentGone():
			return r.abort("the agent on %s stopped reporting", r.dst.Node)
		case !ready:
			return r.awaitReady(why)
		}
		begin := r.transition(r.dst.ID, fsm.TriggerActivate, "activating")
		begin.Phase, begin.ReadyAt = forestall.Activating, r.v.Seen[r.dst.ID].At
		return do(begin)
	}
	within := r.activationLimit()
	if r.dst.Tier == forestall.Cold {
		within = max(within, provisionWithin)
	}
	t := r.task(forestall.VerbActivate, r.dst, within)
	if r.src.Health != forestall.HealthFailed {
		t.Source = r.src.Address
	}
	res, done, failure := r.outcome(t)
	switch {
	case failure != "" && r.op.NoReturn && !r.v.Seen[r.dst.ID].Glass.IsZero():
		return r.retryWithBackoff("activate", failure) // after a break-glass promotion it is the only working instance
	case failure != "" && r.op.NoReturn && r.adopts() && !r.adoptionNeedsRestart():
		return r.retryWithBackoff("activate", failure) // an adopted server keeps running as before
	case failure != "" && r.op.NoReturn: // the destination may have begun to write, so it must be fenced
		return do(r.transition(r.dst.ID, fsm.TriggerAbort, "activation failed: %s", failure), r.newStepFor(forestall.VerbFence, r.dst, "activation of %s failed: %s", r.dst.ID, failure))
	case failure != "":
		return r.abort("activation of %s failed: %s", r.dst.ID, failure)
	case !done && r.destinationAgentGone():
		return r.abort("activation of %s failed: the agent on %s stopped reporting", r.dst.ID, r.dst.Node)
	case !done:
		return r.inFlight(t, res)
	}
	serving := r.transition(r.dst.ID, fsm.TriggerActivate, "activated: %s", res.Message)
	serving.Role, serving.Phase, serving.Address = r.activeRole(), forestall.Steady, res.Address
	return do(append([]fsm.Command{serving}, after(cmp.Or(res.Address, r.dst.Address))...)...)
}

// route returns the command that makes next the group's route in the given epoch. It drops the
// endpoints of removed resources unless no other is left, in which case they record that the
// group had an active instance.
func (r run) route(next forestall.Route, epoch uint64) fsm.PutRoute {
	gone := func(e forestall.Endpoint) bool {
		_, exists := r.s.Resource(e.Resource)
		return !exists
	}
	if left := slices.DeleteFunc(slices.Clone(next.Endpoints), gone); len(left) > 0 {
		next.Endpoints = left
	}
	next.Group, next.Version, next.Epoch = r.op.Group, r.g.Route.Version+1, epoch
	if r.spec.Listen != nil {
		next.Listen = r.s.ListenOf(r.spec)
	}
	return fsm.PutRoute{Route: next, Operation: r.op.ID}
}

// handOver returns the route in which the destination has taken over the source's traffic.
// Other active instances keep their weights. If the source fails during a rollout while others
// serve, the unproven release keeps its current share, or gets 1 % if it had only mirrored
// requests.
func (r run) handOver(address string) forestall.Route {
	next := r.g.Route
	switch {
	case r.op.Kind == forestall.Rollout && r.steps("escalated") > 0: // an earlier canary still has only its share
		next = withEqualWeights(next)
	case r.op.Rollout == nil || !r.othersServe():
		next = routing.Shift(next, r.op.Source, r.dst.ID, address, 100)
	case r.op.Weight == 0:
		next = routing.Shift(next, r.op.Source, r.dst.ID, address, 1)
	}
	next.Endpoints = slices.DeleteFunc(next.Endpoints, func(e forestall.Endpoint) bool {
		other, _ := r.s.Resource(e.Resource)
		inRollout := other.Claim != "" && other.Claim == r.g.Suspended
		return e.Resource == r.op.Source || e.Resource != r.dst.ID && !other.IsActive() && !inRollout
	})
	if len(next.Endpoints) == 1 {
		return routing.Only(next, r.dst.ID, address)
	}
	return next
}

// othersServe reports whether traffic goes to a working active instance other than the source
// and destination.
func (r run) othersServe() bool {
	return slices.ContainsFunc(r.g.Route.Endpoints, func(e forestall.Endpoint) bool {
		other, _ := r.s.Resource(e.Resource)
		return e.Resource != r.op.Source && e.Resource != r.dst.ID && e.Weight > 0 && other.IsActive() && other.Health != forestall.HealthFailed
	})
}
