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

// This file implements the moves of a single-writer group (docs/adr/0040). Unlike in a
// multi-writer move, the source is stopped, with proof, before the destination is activated.
// The source is in phase draining while clients are queued, and in phase fencing from before
// the stop request until the proof. Once the next epoch is committed, attempts continue until
// the group has a writer.

// singleSwitchover moves the writer: check (and prepare), connect, hold, drain, stop,
// activate.
func (r run) singleSwitchover() Step {
	verb := r.verb()
	switch {
	case r.op.NoReturn:
		return r.completePromotion(verb)
	case r.src.Health == forestall.HealthFailed && (r.src.Phase != forestall.Fencing || !r.reachable(r.src)): // a stopped source looks failed
		if !r.mayEscalate() {
			return r.abort("%s failed, and a failover could lose writes: %s", r.src.ID, r.src.Reason)
		}
		return r.escalate()
	case r.dst.Health == forestall.HealthFailed:
		return r.abort("the destination failed: %s", r.dst.Reason)
	}
	switch verb {
	case "check":
		if step, pending := r.awaitRelease(r.src); pending {
			return step
		}
		if why := r.blocker(); why != "" {
			if step, pending := r.prepareStandby(); pending { // blocked replay may be the cause
				return step
			}
			return r.awaitReady(why)
		}
		if r.urgent() {
			return r.queueClients(fmt.Sprintf("%s is ready; %s fails its clients, so it is stopped without preparation", r.dst.ID, r.src.ID))
		}
		t := r.prepareTask(r.src)
		t.Source, t.Lossless = r.dst.Address, r.keepsUnreplicated()
		res, done, failure := r.outcome(t)
		switch {
		case !done:
			return r.inFlight(t, res)
		case res.Refused, !r.reachable(r.src) && failure != "":
			return r.abort("%s cannot be switched over now: %s", r.src.ID, failure)
		}
		if step, pending := r.prepareStandby(); pending {
			return step
		}
		message := fmt.Sprintf("%s is ready; %s: %s", r.dst.ID, r.src.ID, cmp.Or(failure, res.Message, "not prepared"))
		if l := r.spec.Listen; l != nil && l.PassFile != "" && r.openConnections(r.src.ID) > 0 && r.src.Phase == forestall.Steady {
			return do(r.route(routing.Ahead(r.g.Route, r.dst.ID, r.dst.Address), r.g.Epoch), r.advance("connect", "%s", message))
		}
		return r.queueClients(message)
	case "connect":
		// Wait for the routers to open connections to the destination for the client sessions that
		// they can migrate.
		_, behind := r.routeConfirmations()
		of := r.openConnections(r.src.ID)
		_, loggedIn := r.connections(r.dst.ID)
		if (behind != "" || loggedIn < of) && r.since() < connectWithin {
			return wait("%d of %d sessions have logged in at %s", loggedIn, of, r.dst.ID)
		}
		if why := r.blocker(); why != "" {
			return r.awaitReady(why)
		}
		return r.queueClients(fmt.Sprintf("%d of %d sessions have logged in at %s", loggedIn, of, r.dst.ID))
	case "hold":
		if _, behind := r.routeConfirmations(); behind != "" && r.waited() < appliedWithin {
			return wait("%s", behind)
		}
		if r.steps("drain") > 0 {
			return do(r.newStep("drain", "routers are queueing new requests"))
		}
		return do(r.advance("drain", "routers are queueing new requests"))
	case "drain":
		t := r.drainTask(r.src)
		res, done, failure := r.drained(t)
		switch {
		case res.Refused: // serve the queued clients, and wait for the open work meanwhile
			return do(r.route(serving(r.g.Route, r.src.ID), r.g.Epoch), r.newStep("check", "%s", failure))
		case failure != "":
			return r.abort("could not drain %s: %s", r.src.ID, failure)
		case !done:
			return r.inFlight(t, res)
		case r.openConnections(r.src.ID) > 0 && r.since() < settleWithin && r.spec.Listen.HoldsSessions():
			return wait("%d sessions may still have a request in flight to %s", r.openConnections(r.src.ID), r.src.ID)
		case r.blocker() != "" && r.waited() < freshFor:
			return wait("%s cannot be promoted: %s", r.dst.ID, r.blocker())
		case r.blocker() != "":
			return r.abort("%s cannot be promoted: %s", r.dst.ID, r.blocker())
		default:
			return do(r.transition(r.src.ID, fsm.TriggerFence, "drained"), r.advance("stop", "%s%s", cmp.Or(res.Message, "drained"), r.cutByStop(r.src.ID)))
		}
	case "stop":
		return r.stopSource()
	}
	return r.abort("unknown step %q", r.op.Step)
}

// drained is like outcome for the drain task t. A manual repair ignores a failed drain only if the source accepts no
// session, because a drain of one that is merely slow still protects its writes.
func (r run) drained(t forestall.Task) (res forestall.TaskResult, done bool, failure string) {
	cannotDrain := r.manualRepair() && r.v.Seen[t.Resource].Evidence != nil && r.v.Seen[t.Resource].Evidence.Failure == forestall.ProbeNoSession
	if res, done, failure = r.outcome(t); r.urgent() || cannotDrain && failure != "" && !res.Refused {
		return forestall.TaskResult{Message: "not drained"}, true, ""
	}
	return res, done, failure
}

// urgent reports whether the switchover repairs a source that fails most of its clients. Its open work and its
// checkpoint then cannot refuse or delay the move. The final position is still compared.
func (r run) urgent() bool {
	seen := r.v.Seen[r.src.ID].Evidence
	return r.s.LeavesImpaired(r.op) && seen != nil && seen.Service.Down && !seen.Service.DueSince.IsZero()
}

// keepsUnreplicated reports whether data that only the source has must block a planned move. It must not
// if the source cannot stay, or if an operator has accepted the loss.
func (r run) keepsUnreplicated() bool {
	return r.op.Code != forestall.ReasonLossAccepted && !r.s.LeavesImpaired(r.op) && !r.s.HandsOver(r.op)
}

// queueClients makes routers queue new requests, and puts the source into phase draining.
func (r run) queueClients(message string) Step {
	if r.src.Phase == forestall.Draining { // set by an earlier attempt
		return do(r.queueingRoute(), r.advance("hold", "%s", message))
	}
	return do(r.transition(r.src.ID, fsm.TriggerDrain, "%s", r.op.Reason), r.queueingRoute(), r.advance("hold", "%s", message))
}

// queueingRoute returns the command that sets all weights to 0, which makes routers queue
// clients.
func (r run) queueingRoute() fsm.PutRoute {
	return r.route(routing.WithWeights(r.g.Route, nil), r.g.Epoch)
}

// stopSource stops the source gracefully and obtains its final replication position. The
// confirmed stop is the fencing proof, and the next writer must reach that position.
func (r run) stopSource() Step {
	t := r.task(forestall.VerbFence, r.src, r.plannedStopLimit(r.src))
	t.How, t.Source = forestall.FenceGraceful, r.dst.Address // the stop waits for no other standby
	res, done, failure := r.outcome(t)
	killed := failure == "" && res.Empty && !res.Position.Known()
	switch {
	case !done:
		return r.inFlight(t, res)
	case killed && r.continuesAsFailover(r.acceptedLoss()), failure != "" && r.urgent() && r.continuesAsFailover(facts.LossNone):
		if r.src.Health == forestall.HealthFailed {
			return r.escalate()
		}
		return do(fsm.Transition{Resource: r.src.ID, Trigger: fsm.TriggerFail, Hard: true, Observers: []forestall.NodeID{r.src.Node}, Reason: "it did not stop cleanly"})
	case failure != "":
		return r.abort("%s did not stop: %s", r.src.ID, failure)
	case !res.Empty:
		return r.abort("could not confirm that all processes of %s have exited: %s", r.src.ID, res.Message)
	case !res.Position.Known():
		if data, sure := r.holdsData(); data || !sure && r.waited() > proveWithin {
			return r.abort("%s stopped without reporting its final replication position", r.src.ID)
		} else if !sure {
			return wait("%s stopped without reporting its final replication position; waiting for all members to report whether they hold data", r.src.ID)
		}
	}
	quarantine := r.transition(r.src.ID, fsm.TriggerQuarantine, "stopped: %s", res.Message)
	quarantine.Proof = fsm.ProofSelfFence
	return do(quarantine, r.nextEpoch(fsm.ProofSelfFence, res.Position),
		r.advance("activate", "%s stopped at position %s; the new epoch is %d", r.src.ID, res.Position, r.g.NextEpoch()))
}

// continuesAsFailover reports whether the repair of a database, whose source did not stop cleanly, can fail over with
// at most the given loss. A rollback would start the source again on the host that fails its clients.
func (r run) continuesAsFailover(atMost facts.LossKind) bool {
	p := &r.spec.Policy
	return r.spec.Capabilities().HoldsData && r.s.LeavesImpaired(r.op) && r.loss(r.dst).Kind <= atMost &&
		cmp.Or(p.AutonomyFor[forestall.Failover], p.Autonomy) == forestall.Auto
}

// holdsData reports whether any member has reported a replication position. sure is true if
// all members have reported.
func (r run) holdsData() (data, sure bool) {
	sure = true
	for _, m := range r.s.ResourcesOf(r.op.Group) {
		s, ok := r.v.Seen[m.ID]
		data, sure = data || s.Replayed.Known(), sure && ok
	}
	return data, sure
}

// verb returns the name of the current step without its number and attempt.
func (r run) verb() string {
	if i := strings.IndexAny(r.op.Step, "-."); i >= 0 {
		return r.op.Step[:i]
	}
	return r.op.Step
}

// newStep begins a step that may occur more than once, by appending a unique number to its
// name.
func (r run) newStep(step, format string, args ...any) fsm.AdvanceOperation {
	return r.advance(fmt.Sprintf("%s-%d", step, len(r.op.Steps)), format, args...)
}

func (r run) nextEpoch(p fsm.Proof, final forestall.Position) fsm.CommitEpoch {
	return fsm.CommitEpoch{Operation: r.op.ID, Epoch: r.g.NextEpoch(), Proof: p, Position: final}
}

// singleFailover fences a failed writer, and then continues with completePromotion.
func (r run) singleFailover() Step {
	verb := r.verb()
	if r.op.NoReturn {
		return r.completePromotion(verb)
	}
	switch {
	case r.src.ID == "" && r.g.ExternalPrimary() != "":
		return r.cutOver()
	case r.src.ID == "":
		if other := r.otherActive(); other != "" {
			return r.abort("%s is active; specify it as the source", other)
		}
		return r.grantToSuccessor(nil, fsm.ProofGone, "the group has no primary") // every former writer was fenced with proof
	case r.src.Phase != forestall.Fencing && r.src.Health != forestall.HealthFailed:
		return r.abort("%s has recovered: %s", r.src.ID, r.src.Reason)
	case r.src.Phase != forestall.Fencing:
		if next, _, why := r.successor(); next.ID == "" { // without a successor, leave the source unfenced: it may still serve some clients
			return r.awaitCandidate(why)
		}
		c := []fsm.Command{r.transition(r.src.ID, fsm.TriggerFenceFailed, "%s", r.op.Reason)}
		if slices.ContainsFunc(r.g.Route.Endpoints, func(e forestall.Endpoint) bool { return e.Weight > 0 }) {
			c = append(c, r.queueingRoute())
		}
		return do(append(c, r.newStep("fence", "fencing %s", r.src.ID))...)
	case verb != string(forestall.VerbFence): // a graceful stop was running when the move became a failover
		return do(r.newStep("fence", "fencing %s without a clean shutdown", r.src.ID))
	case r.outlivedFence():
		return r.abort("%s works again, and could not be fenced", r.src.ID)
	}
	step := r.awaitFenceProof(r.src, func(quarantine fsm.Transition) Step {
		return r.grantToSuccessor(&quarantine, quarantine.Proof, quarantine.Reason)
	})
	if next, _, why := r.successor(); step.Waiting != "" && next.ID == "" && !r.s.Replaceable(r.g) && r.waited() > freshFor {
		step.Waiting = r.awaitsSuccessor(why) + "; " + step.Waiting // its peer lease grants continue until there is one
	}
	return step
}

// outlivedFence reports whether the source of an automatic failover is an external endpoint that
// works again before its host was powered off. The evidence must be newer than the start of the fencing.
func (r run) outlivedFence() bool {
	ready, _ := r.serves(r.src)
	return r.spec.Capabilities().Unmanaged && r.op.RequestedBy == fsm.ActorPlanner && ready && r.reachable(r.src) && r.v.PoweredOff[r.src.Node] == "" &&
		r.now.Sub(StepStart(r.op)) > freshFor
}

// awaitFenceProof waits for proof that res, which is in phase fencing, has stopped (safety
// rule 1), and then calls the function with. Proof is the agent's confirmation that all
// processes have exited and the epoch is revoked, a confirmed power-off, or the expiry of a
// lease that stops res. A timeout is never proof. Until there is proof, the step reports what
// the agent or an operator must do.
func (r run) awaitFenceProof(res forestall.Resource, with func(fsm.Transition) Step) Step {
	t := r.task(forestall.VerbFence, res, retireWithin)
	t.How = forestall.FenceImmediate
	got, done, failure := r.outcome(t)
	quarantine := r.transition(res.ID, fsm.TriggerQuarantine, "its agent confirmed that all its processes have exited")
	over, missing := r.leaseExpiry(res)
	switch {
	case done && failure == "" && got.Empty:
		quarantine.Proof = fsm.ProofSelfFence
		return with(quarantine)
	case r.poweredOff(res):
		quarantine.Proof, quarantine.Reason = fsm.ProofPower, fmt.Sprintf("%s confirmed that %s is powered off", r.op.RequestedBy, res.Node)
		return with(quarantine)
	case r.v.PoweredOff[res.Node] != "":
		quarantine.Proof, quarantine.Reason = fsm.ProofPower, r.v.PoweredOff[res.Node]
		return with(quarantine)
	case missing == "":
		quarantine.Proof, quarantine.Lease = fsm.ProofLease, over
		quarantine.Reason = fmt.Sprintf("its lease for epoch %d was not renewed for %s, and %s", over.Epoch, over.Idle.Round(time.Millisecond), r.fencing(res).Guardian)
		return with(quarantine)
	case done && r.v.Connected[res.Node] && r.since() >= r.backoff(string(forestall.VerbFence)): // the agent is connected, so retry
		return do(r.nextAttempt("fencing not confirmed: %s", cmp.Or(failure, "some of its processes may still be running")))
	}
	s := r.inFlight(t, got)
	s.Tasks = append(s.Tasks, r.stopGrantsTasks(res)...)
	if failure != "" {
		s.Waiting += ": " + failure
	}
	s.Waiting += "; " + missing
	if successor, needed := r.needsPowerOff(res); needed {
		s.PowerOff, s.Successor = res.ID, successor
	}
	return s
}

// leaseExpiry returns the leader's evidence that the lease of res has expired. If that is not
// yet proof of fencing, missing explains why.
func (r run) leaseExpiry(res forestall.Resource) (over fsm.LeaseOver, missing string) {
	expiry := forestall.LeaseExpiryWait(r.s.LongestLease(r.g))
	by := r.grantsStoppedBy(res)
	mayContinue := r.s.CheckStopsWithoutGrants(res, by)
	switch {
	case r.fencing(res).Guardian == "":
		return over, fmt.Sprintf("lease expiry does not prove that it has stopped (%s); %s",
			cmp.Or(r.v.Seen[res.ID].Unfenceable, "its agent has not confirmed that it can be fenced"), r.fenceHint(res))
	case r.v.LeaseIdle <= expiry:
		return over, fmt.Sprintf("its lease expires within %s", (expiry - r.v.LeaseIdle).Round(100*time.Millisecond))
	case mayContinue != nil:
		return over, mayContinue.Error() + "; if this persists, " + r.fenceHint(res)
	}
	return fsm.LeaseOver{Epoch: r.g.Epoch, Idle: r.v.LeaseIdle, Withheld: by}, ""
}

// grantToSuccessor grants the next epoch to the best standby. quarantine is the transition
// that records the former writer's fencing, or nil if none is needed.
func (r run) grantToSuccessor(quarantine *fsm.Transition, p fsm.Proof, message string) Step {
	if held := r.g.Sync.Held; quarantine != nil && fsm.MustKeepCommits(r.g, r.op) && held.Quorum() > 1 {
		return do(*quarantine, r.nextEpoch(p, forestall.Position{}), r.newStep("choose", "%s; every acknowledged write is on %s, so their positions are compared next", message, held))
	}
	var c []fsm.Command
	if quarantine != nil {
		c = append(c, *quarantine)
	}
	best, unchecked, why := r.successor()
	if best.ID == "" {
		return r.awaitReplacement(c, why)
	}
	if unchecked {
		return do(append(c, r.lastResort(p, message+"; data loss accepted")...)...)
	}
	return do(append(c, r.nextEpoch(p, forestall.Position{}), r.newStepFor(forestall.VerbActivate, best, "%s; epoch %d granted to %s", message, r.g.NextEpoch(), best.ID))...)
}

// noSyncCopy reports whether the failover must keep all commits but the writer had no
// synchronous standby. No standby may then take over, and none can catch up with a stopped
// writer.
func (r run) noSyncCopy() bool { return fsm.MustKeepCommits(r.g, r.op) && r.g.Sync.Held.K == 0 }

// awaitCandidate waits for a promotable standby. Before the point of no return, it rolls back
// after a time limit, which reactivates the writer.
func (r run) awaitCandidate(why string) Step {
	limit := proveWithin
	if r.noSyncCopy() || r.src.IsActive() && r.reachable(r.src) {
		limit = freshFor // a new leader may not have received the standbys' reports yet
	}
	if r.waited() > limit && !r.op.NoReturn {
		return r.abort("no standby can be promoted: %s", why)
	}
	return wait("%s", r.awaitsSuccessor(why))
}

func (r run) awaitsSuccessor(why string) string {
	return "no standby can be promoted: " + why + "; " + r.forceHint()
}

// awaitReplacement waits for a promotable standby, like awaitCandidate, when the commands in
// fenced leave the group without a writer. Only the planner can provision or repair a standby,
// so the operation ends if the planner could replace the writer.
func (r run) awaitReplacement(fenced []fsm.Command, why string) Step {
	if r.s.Replaceable(r.g) && r.waited() > freshFor {
		return do(append(fenced, fsm.EndOperation{ID: r.op.ID, State: forestall.FailedOperation, Error: "no standby can be activated: " + cmp.Or(r.activationFailure(), why)})...)
	}
	return r.awaitCandidate(why)
}

// activationFailure returns why the operation's first activation failed, or "" if it has attempted none.
func (r run) activationFailure() string {
	for _, s := range r.op.Steps {
		if strings.HasPrefix(s.Name, string(forestall.VerbActivate)) && s.Message != "" {
			return s.Message
		}
	}
	return ""
}

// candidate returns the promotable standby that has flushed the most log, or why there is
// none.
func (r run) candidate() (best forestall.Resource, why string) {
	compared, short := r.flushedPositions()
	if short != "" {
		return best, short
	}
	why = "there is no standby"
	for _, m := range r.s.ResourcesOf(r.op.Group) {
		if m.Role != forestall.RoleStandby || m.Phase != forestall.Steady || m.ID == r.op.Source {
			continue
		}
		if fit, not := r.canPromote(m); !fit {
			why = not
			continue
		}
		if compared != nil {
			if _, short = r.notAheadOf(m.ID, compared); short != "" {
				why = short
				continue
			}
		}
		if r.op.Manual != nil && r.op.Manual.Target == m.ID {
			return m, why
		}
		most, its := r.v.Seen[best.ID].Received, r.v.Seen[m.ID].Received
		if best.ID == "" || most.Less(its) || its == most && r.prefers(m, best) {
			best = m
		}
	}
	return best, why
}

// prefers reports whether a should be promoted instead of b, which has the same data.
func (r run) prefers(a, b forestall.Resource) bool {
	return a.ID == r.op.Destination || b.ID != r.op.Destination && a.Standby.Priority > b.Standby.Priority
}

// canPromote reports whether m works and has all required data, and otherwise why not.
func (r run) canPromote(m forestall.Resource) (bool, string) {
	s, ok := r.v.Seen[m.ID]
	eligible, loss := facts.Eligibility(&m, r.op.ID), r.loss(m)
	switch final := r.op.Final; {
	case !eligible.OK:
		return false, eligible.Why
	case loss.Cause != facts.OtherCause && loss.Kind > r.acceptedLoss(): // flushedPositions checks the synchronous standbys
		return false, loss.Why
	case !ok || r.now.Sub(s.At) > freshFor:
		return false, "no recent report about " + string(m.ID)
	case s.evidence().OtherCollation && (r.op.Manual == nil || r.op.Manual.Target != m.ID):
		return false, fmt.Sprintf("%s has other collations than the primary; %s", m.ID, facts.CollationRemedy(r.op.Group, m.ID))
	case final.Known() && !s.Replayed.Contains(final):
		return false, fmt.Sprintf("%s has replayed up to %s and must reach %s", m.ID, s.Replayed, final)
	case r.s.MayActivate(r.op, m, r.now) != nil && r.op.NoReturn:
		return false, r.s.MayActivate(r.op, m, r.now).Error()
	case s.Ready, m.Tier == forestall.Cold, s.Running == "yes" && s.Replayed.Known():
		return true, "" // a running standby may report that it is not ready because its primary is down
	}
	return false, string(m.ID) + " is not ready: " + cmp.Or(s.Why, "no reason reported")
}

// completePromotion runs the steps after the point of no return. They end with a verified
// writer, which need not be the original destination.
func (r run) completePromotion(verb string) Step {
	switch verb {
	case "activate":
		if r.dst.Phase == forestall.Activating {
			return r.awaitPromotion()
		}
		_, why := r.canPromote(r.dst)
		compared, short := r.flushedPositions()
		if compared != nil {
			compared, short = r.notAheadOf(r.dst.ID, compared)
		}
		if why = cmp.Or(why, short); why != "" {
			if r.waited() < catchUpWithin && r.dst.Health != forestall.HealthFailed {
				return r.awaitReplay(why)
			}
			return do(r.newStep("choose", "%s", why))
		}
		seen := r.v.Seen[r.dst.ID]
		begin := r.transition(r.dst.ID, fsm.TriggerActivate, "activating")
		begin.Phase, begin.ReadyAt, begin.Position = forestall.Activating, seen.At, seen.Replayed
		begin.Compared = compared
		if err := r.try([]fsm.Command{begin}); err != nil && r.waited() >= catchUpWithin {
			return do(r.newStep("choose", "%s: %v", r.dst.ID, err))
		}
		return do(begin)
	case string(forestall.VerbFence):
		for _, m := range r.s.ResourcesOf(r.op.Group) {
			if m.Phase == forestall.Fencing {
				return r.fenceSuccessor(m)
			}
		}
		return do(r.newStep("choose", "the primary is already fenced"))
	case "choose":
		return r.choose()
	}
	return wait("unknown step %q", r.op.Step)
}

// awaitPromotion waits until the destination is the writer, and ends the move. If the
// promotion fails, the destination is retried or fenced, because it may have begun to write.
func (r run) awaitPromotion() Step {
	t := r.task(forestall.VerbActivate, r.dst, r.activationLimit())
	t.UnseenRestarts = r.unseenRestarts()
	t.Lossless = r.spec.Capabilities().Sync.Standbys > 0 && !fsm.AcceptsLoss(r.op) && !r.op.Final.Known()
	if r.op.Kind == forestall.Failover && r.spec.Capabilities().Synchronous && r.dst.ID != r.src.ID && r.acknowledgedFence() {
		t.Source = r.src.Address // the standby first fetches the log that it has not received
	}
	if r.dst.ID != r.src.ID && r.dst.ID != r.g.Sync.Writer {
		t.Sync = r.initialSyncSet() // the group may have been asynchronous when the standby was provisioned
	}
	if !fsm.AcceptsLoss(r.op) && t.MinPosition.Less(r.op.Final) {
		t.MinPosition = r.op.Final
	}
	res, done, failure := r.outcome(t)
	if !done && r.agentSilent(r.dst) && !r.isLastCandidate() {
		failure = fmt.Sprintf("the agent on %s stopped reporting", r.dst.Node)
	}
	switch {
	case failure != "" && res.Done && res.Progress > 0 && r.spec.Capabilities().Synchronous && r.reachable(r.dst) && !r.reachable(r.src):
		return r.retryPromotion(res, failure) // it is replaying its log, and a fence would undo that work
	case failure != "" && r.mayRetryPromotion():
		// Retry on the same host: it may have acknowledged writes that no other member has.
		return r.retryPromotion(res, failure)
	case failure != "" && (!r.v.Seen[r.dst.ID].Glass.IsZero() || r.isLastCandidate() && r.attempts() < attemptsBeforeFence):
		return r.retryWithBackoff("activate", failure)
	case failure != "":
		return r.abandonPromotion(failure)
	case !done:
		return r.inFlight(t, res)
	}
	serving := r.transition(r.dst.ID, fsm.TriggerActivate, "promoted: %s", res.Message)
	serving.Role, serving.Phase, serving.Address = forestall.RoleWriter, forestall.Steady, res.Address
	end := r.end()
	end.Moved = r.op.Destination != r.op.Source
	if !end.Moved && (r.op.Manual == nil || r.steps("activate") > 1) {
		end.State, end.Error = forestall.FailedOperation, "no standby could be promoted: "+string(r.op.Source)+" is the primary again"
		if r.op.Escalated && r.op.Final.Known() {
			end.Error = "the destination was lost during its promotion, with any writes that it had acknowledged: " + string(r.op.Source) + " is the primary again"
		}
	}
	return r.afterStart(r.dst, res, append(r.withRoute(serving, cmp.Or(res.Address, r.dst.Address)), end)...)
}

// mayRetryPromotion reports whether a failed promotion may be retried immediately on the same host.
func (r run) mayRetryPromotion() bool {
	return r.reachable(r.dst) && r.v.Seen[r.dst.ID].Glass.IsZero() &&
		r.attempts() < attemptsBeforeFence && r.now.Sub(StepStart(r.op)) < activateWithin
}

// retryPromotion repeats the destination's activation. Only a refused task gets a new epoch,
// because the current one may be revoked. After any other failure, a new epoch would stop a
// server that is still starting.
func (r run) retryPromotion(res forestall.TaskResult, failure string) Step {
	if !res.Refused {
		return do(r.nextAttempt("%s", failure))
	}
	return do(r.nextEpoch("", forestall.Position{}), r.nextAttempt("%s; epoch %d granted to %s for another attempt", failure, r.g.NextEpoch(), r.dst.ID))
}

// attempts returns the attempt count of the current step, which is 0 until its first retry.
func (r run) attempts() int { return r.op.Steps[len(r.op.Steps)-1].Attempts }

// isLastCandidate reports whether no other resource could take over if the destination were
// fenced.
func (r run) isLastCandidate() bool {
	best, _ := r.candidate()
	return best.ID == "" && !r.reachable(r.src) && !r.s.Replaceable(r.g)
}

// choose selects the next candidate. If no standby can be promoted, it falls back to the
// stopped former primary, which has all of its own data.
func (r run) choose() Step {
	// Try one promotion per member without a delay, and back off after that.
	n := r.steps("choose") - len(r.s.ResourcesOf(r.op.Group))
	if n > 0 && r.s.Replaceable(r.g) {
		return r.fail("%s", strings.TrimSuffix("no member could be activated: "+r.activationFailure(), ": "))
	}
	if pause := min(retryAfter<<min(max(n, 0), 10), retryAtMost); n > 0 && r.since() < pause {
		return wait("retrying after %s", pause)
	}
	best, unchecked, why := r.successor()
	back := r.src.Phase == forestall.Quarantine && r.reachable(r.src)
	named := func(id forestall.ResourceID) bool {
		return r.op.Manual != nil && r.op.Manual.Target == id && !r.tried()
	}
	// If a resource is still a standby after two attempts to promote it, both attempts were
	// refused.
	refused := best.ID == r.dst.ID && r.steps("activate") > 1
	retry := fsm.Promoted(r.src, r.dst) && r.reachable(r.dst)
	if retry && (named(r.dst.ID) || best.ID == "" && !back) {
		return do(r.lastResort(fsm.ProofGone, "retrying the promotion")...)
	}
	if best.ID != "" && !(back && (named(r.src.ID) || refused || unchecked && !named(best.ID))) {
		return r.grantToSuccessor(nil, fsm.ProofGone, "the next candidate is "+string(best.ID))
	}
	if _, short := r.flushedPositions(); short != "" && r.waited() < freshFor {
		return wait("%s", short) // wait for the standbys to report their positions
	}
	if back {
		return do(r.fallBack()...)
	}
	return r.awaitReplacement(nil, why)
}

// fallBack returns the commands that begin to restart the fenced former primary as the writer.
func (r run) fallBack() []fsm.Command {
	again := r.transition(r.src.ID, fsm.TriggerRejoin, "restarting as the primary on its own data")
	again.Role, again.Health, again.Phase, again.Position, again.Epoch = forestall.RoleStandby, forestall.Unknown, forestall.Activating, r.op.Final, r.g.NextEpoch()
	next := r.newStepFor(forestall.VerbActivate, r.src, "falling back to the former primary: epoch %d granted to %s", r.g.NextEpoch(), r.src.ID)
	return []fsm.Command{r.nextEpoch(fsm.ProofGone, forestall.Position{}), again, next}
}

// regrant rolls back a stop by reactivating the same writer in the next epoch. Each attempt
// gets a new epoch, because the previous one may be revoked.
func (r run) regrant(undone fsm.EndOperation) Step {
	if best, _ := r.candidate(); best.ID != "" && r.src.Health == forestall.HealthFailed && !r.reachable(r.src) && r.mayEscalate() {
		return r.escalate() // the source's agent is unreachable, and a standby can take over
	}
	again := func(format string, args ...any) Step {
		return do(r.nextEpoch("", forestall.Position{}), r.nextAttempt(format, args...))
	}
	switch {
	case !r.v.Connected[r.src.Node]:
		return wait("cannot restart %s as the primary: the agent on %s is not connected; %s", r.src.ID, r.src.Node, r.forceHint())
	case r.op.Step == "undo":
		return again("epoch %d granted to %s to restart it as the primary", r.g.NextEpoch(), r.src.ID)
	}
	t := r.task(forestall.VerbActivate, r.src, r.startLimit(activateWithin))
	res, done, failure := r.outcome(t)
	switch {
	case failure != "":
		best, _ := r.candidate()
		lostData := res.Refused && r.spec.Capabilities().Volatile // only the standbys still have the data
		switch {
		case best.ID == "":
		case r.src.Health == forestall.HealthFailed && (r.mayEscalate() || lostData):
			return r.escalate()
		case lostData:
			return do(fsm.Transition{Resource: r.src.ID, Trigger: fsm.TriggerFail, Hard: true, Observers: []forestall.NodeID{r.src.Node}, Reason: failure})
		}
		if pause := r.backoff("undo"); r.since() < pause {
			return wait("could not restart %s as the primary: %s; retrying after %s", r.src.ID, failure, pause)
		}
		return again("could not restart %s as the primary: %s", r.src.ID, failure)
	case !done:
		return r.inFlight(t, res)
	}
	back := r.transition(r.src.ID, fsm.TriggerRollBack, "rolled back: primary again in epoch %d", r.g.Epoch)
	back.Phase, back.Address = forestall.Steady, res.Address
	c := []fsm.Command{back}
	if r.op.Restore != nil && (!routing.SameWeights(r.g.Route, *r.op.Restore) || r.g.Route.Epoch != r.g.Epoch) {
		c = append(c, r.route(routing.Restore(r.g.Route, *r.op.Restore), r.g.Epoch))
	}
	return r.afterStart(r.src, res, append(c, undone)...)
}
