package operation

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

// The ways of a group with a single writer (docs/adr/0040). What differs
// from many writers: the source is stopped, and that is proven, before the
// destination begins. The phase of the source says how far it is: draining while
// work is held back, fencing from before it is asked to stop until the proof.
// Past the next epoch an attempt follows another until there is a writer.

// singleSwitchover moves the writer: check (and prepare), connect, hold, drain, stop,
// activate.
func (r run) singleSwitchover() Step {
	verb := r.verb()
	switch {
	case r.op.NoReturn:
		return r.forward(verb)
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
		t := r.prepareTask(r.src)
		t.Source = r.dst.Address
		res, done, bad := r.outcome(t)
		switch {
		case !done:
			return r.inFlight(t, res)
		case res.Refused, !r.reachable(r.src) && bad != "":
			return r.abort("%s cannot be switched over now: %s", r.src.ID, bad)
		}
		if step, pending := r.prepareStandby(); pending {
			return step
		}
		said := fmt.Sprintf("%s is ready; %s: %s", r.dst.ID, r.src.ID, cmp.Or(bad, res.Message, "not prepared"))
		if l := r.spec.Listen; l != nil && l.PassFile != "" && r.open(r.src.ID) > 0 && r.src.Phase == forestall.Steady {
			return do(r.route(routing.Ahead(r.g.Route, r.dst.ID, r.dst.Address), r.g.Epoch), r.advance("connect", "%s", said))
		}
		return r.holdBack(said)
	case "connect":
		// Routers log the sessions that they can carry over in at the destination.
		_, behind := r.applied()
		of := r.open(r.src.ID)
		_, there := r.connections(r.dst.ID)
		if (behind != "" || there < of) && r.since() < connectWithin {
			return wait("%d of %d sessions have logged in at %s", there, of, r.dst.ID)
		}
		if why := r.blocker(); why != "" {
			return r.awaitReady(why)
		}
		return r.holdBack(fmt.Sprintf("%d of %d sessions have logged in at %s", there, of, r.dst.ID))
	case "hold":
		if _, behind := r.applied(); behind != "" && r.waited() < appliedWithin {
			return wait("%s", behind)
		}
		if r.steps("drain") > 0 {
			return do(r.another("drain", "routers are queueing new requests"))
		}
		return do(r.advance("drain", "routers are queueing new requests"))
	case "drain":
		t := r.drainTask(r.src)
		switch res, done, bad := r.outcome(t); {
		case res.Refused: // serve the queued clients, and wait for the open work meanwhile
			return do(r.route(serving(r.g.Route, r.src.ID), r.g.Epoch), r.another("check", "%s", bad))
		case bad != "":
			return r.abort("could not drain %s: %s", r.src.ID, bad)
		case !done:
			return r.inFlight(t, res)
		case r.open(r.src.ID) > 0 && r.since() < settleWithin && r.spec.Listen.HoldsSessions():
			return wait("%d sessions may still have a request in flight to %s", r.open(r.src.ID), r.src.ID)
		case r.blocker() != "" && r.waited() < freshFor:
			return wait("%s cannot be promoted: %s", r.dst.ID, r.blocker())
		case r.blocker() != "":
			return r.abort("%s cannot be promoted: %s", r.dst.ID, r.blocker())
		default:
			return do(r.order(r.src.ID, fsm.TriggerFence, "drained"), r.advance("stop", "%s", cmp.Or(res.Message, "drained")))
		}
	case "stop":
		return r.stopped()
	}
	return r.abort("unknown step %q", r.op.Step)
}

// holdBack has the routers keep new work back, and the source finish what it has.
func (r run) holdBack(said string) Step {
	if r.src.Phase == forestall.Draining { // since an earlier attempt
		return do(r.nobody(), r.advance("hold", "%s", said))
	}
	return do(r.order(r.src.ID, fsm.TriggerDrain, "%s", r.op.Reason), r.nobody(), r.advance("hold", "%s", said))
}

// nobody is the route with weight for nobody: routers hold what comes.
func (r run) nobody() fsm.PutRoute {
	return r.route(routing.WithWeights(r.g.Route, nil), r.g.Epoch)
}

// stopped asks the source to stop and to say where its data ends. That it has
// stopped is proof (a); where its data ends is what the next writer must have.
func (r run) stopped() Step {
	t := r.task(forestall.VerbFence, r.src, retireWithin)
	t.How = forestall.FenceGraceful
	res, done, bad := r.outcome(t)
	switch {
	case !done:
		return r.inFlight(t, res)
	case bad != "":
		return r.abort("%s did not stop: %s", r.src.ID, bad)
	case !res.Empty:
		return r.abort("could not confirm that all processes of %s have exited: %s", r.src.ID, res.Message)
	case !res.Position.Known():
		if data, sure := r.data(); data || !sure && r.waited() > proveWithin {
			return r.abort("%s stopped without reporting its final replication position", r.src.ID)
		} else if !sure {
			return wait("%s stopped without reporting its final replication position; waiting for all members to report whether they hold data", r.src.ID)
		}
	}
	away := r.order(r.src.ID, fsm.TriggerQuarantine, "stopped: %s", res.Message)
	away.Proof = fsm.ProofSelfFence
	return do(away, r.nextEpoch(fsm.ProofSelfFence, res.Position),
		r.advance("activate", "%s stopped at position %s; the new epoch is %d", r.src.ID, res.Position, r.g.NextEpoch()))
}

// data reports whether anything of the group says that it holds data; sure, that
// each has been heard.
func (r run) data() (data, sure bool) {
	sure = true
	for _, m := range r.s.ResourcesOf(r.op.Group) {
		s, ok := r.v.Seen[m.ID]
		data, sure = data || s.Replayed.Known(), sure && ok
	}
	return data, sure
}

// verb is what the running step is about: its name without number and attempt.
func (r run) verb() string {
	if i := strings.IndexAny(r.op.Step, "-."); i >= 0 {
		return r.op.Step[:i]
	}
	return r.op.Step
}

// another is the next step of a kind of which there may be several.
func (r run) another(step, format string, args ...any) fsm.AdvanceOperation {
	return r.advance(fmt.Sprintf("%s-%d", step, len(r.op.Steps)), format, args...)
}

func (r run) nextEpoch(p fsm.Proof, final forestall.Position) fsm.CommitEpoch {
	return fsm.CommitEpoch{Operation: r.op.ID, Epoch: r.g.NextEpoch(), Proof: p, Position: final}
}

// singleFailover replaces a writer that failed: fence, then as forward.
func (r run) singleFailover() Step {
	verb := r.verb()
	if r.op.NoReturn {
		return r.forward(verb)
	}
	switch {
	case r.src.ID == "":
		if other := r.otherCarrier(); other != "" {
			return r.abort("%s is active; specify it as the source", other)
		}
		return r.succeed(nil, fsm.ProofGone, "the group has no primary") // each of its resources left with a proof
	case r.src.Phase != forestall.Fencing && r.src.Health != forestall.HealthFailed:
		return r.abort("%s has recovered: %s", r.src.ID, r.src.Reason)
	case r.src.Phase != forestall.Fencing:
		if next, _, why := r.successor(); next.ID == "" { // it may still serve some clients
			return r.awaitCandidate(why)
		}
		c := []fsm.Command{r.order(r.src.ID, fsm.TriggerFenceFailed, "%s", r.op.Reason)}
		if slices.ContainsFunc(r.g.Route.Endpoints, func(e forestall.Endpoint) bool { return e.Weight > 0 }) {
			c = append(c, r.nobody())
		}
		return do(append(c, r.another("fence", "fencing %s", r.src.ID))...)
	case verb != string(forestall.VerbFence): // it was being stopped when the move became a failover
		return do(r.another("fence", "fencing %s without a clean shutdown", r.src.ID))
	case r.outlivedFence():
		return r.abort("%s works again, and could not be fenced", r.src.ID)
	}
	return r.proof(r.src, func(away fsm.Transition) Step { return r.succeed(&away, away.Proof, away.Reason) })
}

// outlivedFence reports whether the source of an automatic failover is an external endpoint that
// its owner has repaired, while its host could not be powered off.
func (r run) outlivedFence() bool {
	ready, _ := r.serves(r.src)
	return r.spec.Capabilities().Unmanaged && r.op.RequestedBy == fsm.ActorPlanner && ready && r.reachable(r.src) && r.v.PoweredOff[r.src.Node] == "" &&
		r.now.Sub(r.src.PhaseSince) > agentStopsWithin
}

// proof waits for rule 1's proof about res, which is in phase fencing: its
// agent's word that its process set was seen empty and its epoch burned; or the
// end of its lease, where that stops it. Nothing else will do, and never a
// time-out of ours: without, it waits, visibly, for its agent or for a person.
func (r run) proof(res forestall.Resource, with func(fsm.Transition) Step) Step {
	t := r.task(forestall.VerbFence, res, retireWithin)
	t.How = forestall.FenceImmediate
	got, done, bad := r.outcome(t)
	away := r.order(res.ID, fsm.TriggerQuarantine, "its agent confirmed that all its processes have exited")
	over, missing := r.leaseOver(res)
	switch {
	case done && bad == "" && got.Empty:
		away.Proof = fsm.ProofSelfFence
		return with(away)
	case r.poweredOff(res):
		away.Proof, away.Reason = fsm.ProofPower, fmt.Sprintf("%s confirmed that %s is powered off", r.op.RequestedBy, res.Node)
		return with(away)
	case r.v.PoweredOff[res.Node] != "":
		away.Proof, away.Reason = fsm.ProofPower, r.v.PoweredOff[res.Node]
		return with(away)
	case missing == "":
		away.Proof, away.Lease = fsm.ProofLease, over
		away.Reason = fmt.Sprintf("its lease for epoch %d was not renewed for %s, and %s", over.Epoch, over.Idle.Round(time.Millisecond), cmp.Or(res.Fenceable, "it never began its promotion"))
		return with(away)
	case done && r.v.Connected[res.Node] && r.since() >= r.pause(string(forestall.VerbFence)): // it is there: ask again
		return do(r.again("fencing not confirmed: %s", cmp.Or(bad, "some of its processes may still be running")))
	}
	s := r.inFlight(t, got)
	s.Tasks = append(s.Tasks, r.withhold(res)...)
	if bad != "" {
		s.Waiting += ": " + bad
	}
	s.Waiting += "; " + missing
	if successor, needed := r.needsPowerOff(res); needed {
		s.PowerOff, s.Successor = res.ID, successor
	}
	return s
}

// leaseOver is what the leader's clock says of the lease of res; missing, what
// that lacks as a proof.
func (r run) leaseOver(res forestall.Resource) (over fsm.LeaseOver, missing string) {
	lasts := forestall.LeaseExpiryWait(r.s.Cluster().LeaseTTL)
	by := r.withheld(res)
	goesOn := r.s.CheckStopsWithoutGrants(res, by)
	switch {
	case res.Fenceable == "" && !r.neverLeased(res):
		return over, fmt.Sprintf("lease expiry does not prove that it has stopped (%s); %s",
			cmp.Or(r.v.Seen[res.ID].Unfenceable, "its agent has not confirmed that it can be fenced"), r.fenceHint(res))
	case r.v.LeaseIdle <= lasts:
		return over, fmt.Sprintf("its lease expires within %s", (lasts - r.v.LeaseIdle).Round(100*time.Millisecond))
	case goesOn != nil:
		return over, goesOn.Error() + "; if this persists, " + r.fenceHint(res)
	}
	return fsm.LeaseOver{Epoch: r.g.Epoch, Idle: r.v.LeaseIdle, Withheld: by}, ""
}

// Fenceable returns the commands that record whether lease expiry stops the primary of
// group g, based on its agent's latest report.
func Fenceable(s fsm.State, g forestall.GroupID, seen map[forestall.ResourceID]Observation, now time.Time) []fsm.Command {
	var c []fsm.Command
	for _, res := range s.ResourcesOf(g) {
		at := seen[res.ID]
		// A standby obtains its lease before it starts.
		known := at.Running == "yes" || at.Running == "no" && res.Role != forestall.RoleWriter
		if !s.HoldsLease(res) || now.Sub(at.At) > freshFor || !known {
			continue
		}
		by := "the guardian on " + string(res.Node) + " stops it when the lease expires"
		if at.Unfenceable != "" {
			by = ""
		}
		if by != res.Fenceable {
			c = append(c, fsm.SetFenceable{Resource: res.ID, Fenceable: by})
		}
	}
	return c
}

// succeed gives the next epoch to the best standby, now that the holder before
// is proven stopped by away (nil: there was none).
func (r run) succeed(away *fsm.Transition, p fsm.Proof, said string) Step {
	if held := r.g.Sync.Held; away != nil && fsm.MustKeepCommits(r.g, r.op) && held.Quorum() > 1 {
		return do(*away, r.nextEpoch(p, forestall.Position{}), r.another("choose", "%s; every acknowledged write is on %s, so their positions are compared next", said, held))
	}
	var c []fsm.Command
	if away != nil {
		c = append(c, *away)
	}
	best, unchecked, why := r.successor()
	if best.ID == "" {
		return r.awaitReplacement(c, why)
	}
	if unchecked {
		return do(append(c, r.lastResort(p, said+"; data loss accepted")...)...)
	}
	return do(append(c, r.nextEpoch(p, forestall.Position{}), r.numbered(forestall.VerbActivate, best, "%s; epoch %d granted to %s", said, r.g.NextEpoch(), best.ID))...)
}

// uncopied reports that the writer waited for no standby's copy of its commits: none may
// take over, and none can catch up with a writer that is stopped.
func (r run) uncopied() bool { return fsm.MustKeepCommits(r.g, r.op) && r.g.Sync.Held.K == 0 }

// awaitCandidate waits for a standby; before the point of no return the way back
// is to start the writer again.
func (r run) awaitCandidate(why string) Step {
	patience := proveWithin
	if r.uncopied() || r.src.IsActive() && r.reachable(r.src) {
		patience = freshFor // a new leader may hear of one yet
	}
	if r.waited() > patience && !r.op.NoReturn {
		return r.abort("no standby can be promoted: %s", why)
	}
	return wait("no standby can be promoted: %s; %s", why, r.forceHint())
}

// awaitReplacement is like awaitCandidate, for a group in which nothing can write once the commands
// in fenced are committed. Only the planner can provision or repair a standby, so the operation
// ends if that would help.
func (r run) awaitReplacement(fenced []fsm.Command, why string) Step {
	if r.s.Replaceable(r.g) && r.waited() > freshFor {
		return do(append(fenced, fsm.EndOperation{ID: r.op.ID, State: forestall.FailedOperation, Error: "no standby can be activated: " + why})...)
	}
	return r.awaitCandidate(why)
}

// candidate is the standby with most of the log on disk, of those that may take
// over.
func (r run) candidate() (best forestall.Resource, why string) {
	compared, short := r.compared()
	if short != "" {
		return best, short
	}
	why = "there is no standby"
	for _, m := range r.s.ResourcesOf(r.op.Group) {
		if m.Role != forestall.RoleStandby || m.Phase != forestall.Steady || m.ID == r.op.Source || m.Claim != "" && m.Claim != r.op.ID {
			continue
		}
		if fit, not := r.fit(m); !fit {
			why = fmt.Sprintf("%s: %s", m.ID, not)
			continue
		}
		if compared != nil {
			if _, short = r.upTo(m.ID, compared); short != "" {
				why = short
				continue
			}
		}
		if r.op.Manual != nil && r.op.Manual.Target == m.ID {
			return m, why
		}
		most, its := r.v.Seen[best.ID].Received, r.v.Seen[m.ID].Received
		if best.ID == "" || most.Less(its) || its == most && m.ID == r.op.Destination {
			best = m
		}
	}
	return best, why
}

// fit reports whether m may be made the writer now: it works, and has all that
// it must have.
func (r run) fit(m forestall.Resource) (bool, string) {
	s, ok := r.v.Seen[m.ID]
	switch final := r.op.Final; {
	case m.Health == forestall.HealthFailed:
		return false, "it failed: " + m.Reason
	case !ok || r.now.Sub(s.At) > freshFor:
		return false, "no recent report from its agent"
	case final.Known() && (s.Replayed.Timeline != final.Timeline || s.Replayed.Offset < final.Offset):
		return false, fmt.Sprintf("it has replayed up to %s and must reach %s", s.Replayed, final)
	case r.s.MayActivate(r.op, m, r.now) != nil && r.op.NoReturn:
		return false, r.s.MayActivate(r.op, m, r.now).Error()
	case fsm.CheckReplicatedFrom(r.g, r.op, m) != nil:
		return false, fmt.Sprintf("it has not replicated from %s since that primary was promoted", r.op.Source)
	case s.Ready, m.Tier == forestall.Cold, s.Running == "yes" && s.Replayed.Known():
		return true, "" // without its source a standby that runs may call itself not ready
	}
	return false, cmp.Or(s.Why, "not ready")
}

// forward is the rest of a move past the point of no return: it ends with a
// verified writer, whoever that is.
func (r run) forward(verb string) Step {
	switch verb {
	case "activate":
		if r.dst.Phase == forestall.Activating {
			return r.promoted()
		}
		_, why := r.fit(r.dst)
		compared, short := r.compared()
		if compared != nil {
			compared, short = r.upTo(r.dst.ID, compared)
		}
		if why = cmp.Or(why, short); why != "" {
			if r.waited() < catchUpWithin && r.dst.Health != forestall.HealthFailed {
				return r.awaitReplay(why)
			}
			return do(r.another("choose", "%s: %s", r.dst.ID, why))
		}
		seen := r.v.Seen[r.dst.ID]
		begin := r.order(r.dst.ID, fsm.TriggerActivate, "activating")
		begin.Phase, begin.ReadyAt, begin.Position = forestall.Activating, seen.At, seen.Replayed
		begin.Compared = compared
		if err := r.try([]fsm.Command{begin}); err != nil && r.waited() >= catchUpWithin {
			return do(r.another("choose", "%s: %v", r.dst.ID, err))
		}
		return do(begin)
	case string(forestall.VerbFence):
		for _, m := range r.s.ResourcesOf(r.op.Group) {
			if m.Phase == forestall.Fencing {
				return r.proof(m, func(away fsm.Transition) Step {
					return do(away, r.another("choose", "%s: %s", m.ID, away.Reason))
				})
			}
		}
		return do(r.another("choose", "the primary is already fenced"))
	case "choose":
		return r.choose()
	}
	return wait("unknown step %q", r.op.Step)
}

// promoted waits until the destination is the writer, and ends the move; or it
// has it fenced, since it may have begun to write (T18).
func (r run) promoted() Step {
	t := r.task(forestall.VerbActivate, r.dst, r.startLimit(activateWithin))
	if r.op.Kind == forestall.Failover && r.spec.Capabilities().Synchronous && r.dst.ID != r.src.ID && r.acknowledgedFence() {
		t.Source = r.src.Address // the standby first fetches the log that it has not received
	}
	if !fsm.AcceptsLoss(r.op) && t.MinPosition.Less(r.op.Final) {
		t.MinPosition = r.op.Final
	}
	res, done, bad := r.outcome(t)
	if !done && r.lost(r.dst) && !r.last() {
		bad = fmt.Sprintf("the agent on %s stopped reporting", r.dst.Node)
	}
	switch {
	case bad != "" && r.reachable(r.dst) && r.v.Seen[r.dst.ID].Glass.IsZero() && r.attempts() < triesBeforeAFence && r.now.Sub(StepStart(r.op)) < activateWithin && (!res.Refused || r.s.Has(fsm.EpochRetry)):
		// It may have written before it failed, and then nobody else has that.
		return r.onceMore(res, bad)
	case bad != "" && (!r.v.Seen[r.dst.ID].Glass.IsZero() || r.last() && r.attempts() < triesBeforeAFence):
		return r.patiently("activate", bad)
	case bad != "":
		return do(r.order(r.dst.ID, fsm.TriggerAbort, "activation failed: %s", bad), r.numbered(forestall.VerbFence, r.dst, "activation of %s failed: %s", r.dst.ID, bad))
	case !done:
		return r.inFlight(t, res)
	}
	serving := r.order(r.dst.ID, fsm.TriggerActivate, "promoted: %s", res.Message)
	serving.Role, serving.Phase, serving.Address = forestall.RoleWriter, forestall.Steady, res.Address
	end := r.end()
	end.Moved = r.op.Destination != r.op.Source
	if !end.Moved && (r.op.Manual == nil || r.steps("activate") > 1) {
		end.State, end.Error = forestall.FailedOperation, "no standby could be promoted: "+string(r.op.Source)+" is the primary again"
	}
	return do(serving, r.route(routing.Only(r.g.Route, r.dst.ID, cmp.Or(res.Address, r.dst.Address)), r.g.Epoch), end)
}

// onceMore has the destination activated again. The next epoch is for an order that
// was refused, since the one before may be burned; with any other it would stop a
// server that is still on its way up.
func (r run) onceMore(res forestall.TaskResult, bad string) Step {
	if !res.Refused {
		return do(r.again("%s", bad))
	}
	return do(r.nextEpoch("", forestall.Position{}), r.again("%s; epoch %d granted to %s for another attempt", bad, r.g.NextEpoch(), r.dst.ID))
}

// attempts is how many further ones there were at the running step.
func (r run) attempts() int { return r.op.Steps[len(r.op.Steps)-1].Attempts }

// last: when the destination is stopped nobody is left who could take over.
func (r run) last() bool {
	best, _ := r.candidate()
	return best.ID == "" && !r.reachable(r.src) && !r.s.Replaceable(r.g)
}

// choose takes the next candidate, or, where no standby is fit, the holder that
// was stopped: it has all its own data.
func (r run) choose() Step {
	// Each member gets one attempt without a delay.
	n := r.steps("choose") - len(r.s.ResourcesOf(r.op.Group))
	if n > 0 && r.s.Replaceable(r.g) {
		return r.fail("no member could be activated")
	}
	if pause := min(retryAfter<<min(max(n, 0), 10), retryAtMost); n > 0 && r.since() < pause {
		return wait("retrying after %s", pause)
	}
	best, unchecked, why := r.successor()
	back := r.src.Phase == forestall.Quarantine && r.reachable(r.src)
	named := func(id forestall.ResourceID) bool {
		return r.op.Manual != nil && r.op.Manual.Target == id && !r.tried()
	}
	// A standby that was chosen twice and is still a standby was refused both times.
	refused := best.ID == r.dst.ID && r.steps("activate") > 1
	retry := r.s.Has(fsm.Availability) && fsm.Promoted(r.src, r.dst) && r.reachable(r.dst)
	if retry && (named(r.dst.ID) || best.ID == "" && !back) {
		return do(r.lastResort(fsm.ProofGone, "retrying the promotion")...)
	}
	if best.ID != "" && !(back && (named(r.src.ID) || refused || unchecked && !named(best.ID))) {
		return r.succeed(nil, fsm.ProofGone, "the next candidate is "+string(best.ID))
	}
	if _, short := r.compared(); short != "" && r.waited() < freshFor {
		return wait("%s", short) // they are being looked at
	}
	if back {
		again := r.order(r.src.ID, fsm.TriggerRejoin, "restarting as the primary on its own data")
		again.Role, again.Health, again.Phase, again.Position, again.Epoch = forestall.RoleStandby, forestall.Unknown, forestall.Activating, r.op.Final, r.g.NextEpoch()
		next := r.numbered(forestall.VerbActivate, r.src, "falling back to the former primary: epoch %d granted to %s", r.g.NextEpoch(), r.src.ID)
		return do(r.nextEpoch(fsm.ProofGone, forestall.Position{}), again, next)
	}
	return r.awaitReplacement(nil, why)
}

// regrant undoes a stop: the next epoch is for the same holder, which is made
// the writer again. Each attempt has an epoch of its own, since the one before
// may be burned.
func (r run) regrant(undone fsm.EndOperation) Step {
	if best, _ := r.candidate(); best.ID != "" && r.src.Health == forestall.HealthFailed && !r.reachable(r.src) && r.mayEscalate() {
		return r.escalate() // its own agent cannot be asked, and a standby is there
	}
	again := func(format string, args ...any) Step {
		return do(r.nextEpoch("", forestall.Position{}), r.again(format, args...))
	}
	switch {
	case !r.v.Connected[r.src.Node]:
		return wait("cannot restart %s as the primary: the agent on %s is not connected; %s", r.src.ID, r.src.Node, r.forceHint())
	case r.op.Step == "undo":
		return again("epoch %d granted to %s to restart it as the primary", r.g.NextEpoch(), r.src.ID)
	}
	t := r.task(forestall.VerbActivate, r.src, activateWithin)
	res, done, bad := r.outcome(t)
	switch {
	case bad != "":
		best, _ := r.candidate()
		lostData := res.Refused && r.spec.Capabilities().Volatile // the standbys have all that is left
		switch {
		case best.ID == "":
		case r.src.Health == forestall.HealthFailed && (r.mayEscalate() || lostData):
			return r.escalate()
		case lostData:
			return do(fsm.Transition{Resource: r.src.ID, Trigger: fsm.TriggerFail, Hard: true, Observers: []forestall.NodeID{r.src.Node}, Reason: bad})
		}
		if pause := r.pause("undo"); r.since() < pause {
			return wait("could not restart %s as the primary: %s; retrying after %s", r.src.ID, bad, pause)
		}
		return again("could not restart %s as the primary: %s", r.src.ID, bad)
	case !done:
		return r.inFlight(t, res)
	}
	back := r.order(r.src.ID, fsm.TriggerRollBack, "rolled back: primary again in epoch %d", r.g.Epoch)
	back.Phase, back.Address = forestall.Steady, res.Address
	c := []fsm.Command{back}
	if r.op.Restore != nil && (!routing.SameWeights(r.g.Route, *r.op.Restore) || r.g.Route.Epoch != r.g.Epoch) {
		c = append(c, r.route(routing.Restore(r.g.Route, *r.op.Restore), r.g.Epoch))
	}
	return do(append(c, undone)...)
}
