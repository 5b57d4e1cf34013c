package scheduler

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// Assess returns the commands that follow from the leader's observations: changes of
// health (T4 to T7, T17) and of standby readiness (T2, T3), the start and end of storm mode,
// the results of remedies, and the withdrawal of outdated proposals. It returns none if nothing
// changed. The caller must propose each command separately, so that a rejected one does not affect
// the others.
func Assess(s fsm.State, v View, now time.Time) []fsm.Command {
	return AssessGroups(s, v, s.GroupIDs(), now)
}

// AssessGroups is like Assess for the given groups only. v need not cover the others.
func AssessGroups(s fsm.State, v View, groups []forestall.GroupID, now time.Time) []fsm.Command {
	now = now.UTC().Round(0)
	holds := s.HoldsAt(now)
	policies := map[forestall.GroupID]forestall.Policy{}
	all := make([]patient, 0, 2*len(groups))
	// Somebody does the work, as its own agent just saw: whoever is lost must be in
	// doubt before a standby that followed it has not been ready for a whole TTL.
	writing := map[forestall.GroupID]bool{}
	// What is handed back is not seen any more from then on, and has not failed. Where an
	// older state was taken up, what there is may be something else.
	released := map[forestall.GroupID]bool{}
	holdsData := map[forestall.GroupID]bool{}
	restarting := map[forestall.ResourceID]bool{} // planned downtime is not a failure
	for r := range s.ResourcesIn(groups) {
		if at, ok := v.Seen[r.ID]; ok && r.IsActive() && r.Phase == forestall.Steady && r.Health != forestall.HealthFailed && recent(at.At, now) && now.Sub(at.At) <= evidenceTTL/2 && at.Running == "yes" && !at.Unreachable {
			writing[r.Group] = true
		}
	}
	for r := range s.ResourcesIn(groups) {
		p, ok := policies[r.Group]
		if !ok {
			g, _ := s.Group(r.Group)
			op, _ := s.Operation(g.Operation)
			p, released[r.Group] = g.Spec.WithDefaults().Policy, fsm.HandBackMode(op) != "" || g.Recovery != nil
			policies[r.Group], restarting[fsm.Restarting(op)] = p, true
			holdsData[r.Group] = g.Spec.Capabilities().HoldsData
			if op.Relocates() && op.NoReturn { // its new node has not reported yet
				restarting[op.Source] = true
			}
			if g.Spec.WriterPolicy == forestall.Multi {
				writing[r.Group] = true
			}
		}
		if released[r.Group] || restarting[r.ID] {
			continue
		}
		one := patientOf(r, p, v, holds, now)
		one.adrift, one.legacy, one.holdsData = !writing[r.Group], !s.Has(fsm.Availability), holdsData[r.Group]
		if one.adrift && r.Role == forestall.RoleStandby {
			claim, _ := s.Operation(r.Claim)
			one.heir = s.Successor(r, v.Seen[r.ID].Flushing || v.Seen[r.ID].CaughtUp) && (r.Claim == "" || moves(claim.Kind)) || moves(claim.Kind) && r.Phase == forestall.Steady
		}
		all = append(all, one)
	}
	var changes []fsm.Transition
	for i := range all {
		if t, ok := all[i].assess(); ok {
			changes = append(changes, t)
		}
	}
	out := stormsInTheWay(s, changes)
	unblocked := len(out) > 0
	for _, t := range changes {
		out = append(out, t)
	}
	if !unblocked {
		out = append(out, stormCommands(s, changes, holds, now)...)
	}
	for g := range s.GroupsIn(groups) {
		out = append(out, judgeRemedies(s, v, g, now)...)
		op, _ := s.Operation(g.Operation)
		if g.UnitMove != nil && op.ForGroup != "" { // it is to follow, however well all of them are
			continue
		}
		if why := stale(op, all); why != "" {
			out = append(out, fsm.EndOperation{ID: op.ID, State: forestall.Cancelled, Error: Withdrawn + why})
		}
	}
	return out
}

// patient is a resource with all that its health depends on.
type patient struct {
	forestall.Resource
	heir   bool // a standby that is needed because its primary is down
	legacy bool // see Status.Legacy
	policy forestall.Policy
	score  *Score
	seen   *Observation
	since  time.Time // when the leader began to collect; zero: not known
	upheld bool      // maintenance: nothing bad is learned about it
	adrift bool      // its group has a single writer, and that is not seen to work
	now    time.Time

	holdsData bool // its group is a replicated database
}

func patientOf(r forestall.Resource, pol forestall.Policy, v View, holds []forestall.Hold, now time.Time) patient {
	p := patient{Resource: r, policy: pol, since: v.Since, now: now}
	if s, ok := v.Scores[r.ID]; ok && sane(s) {
		p.score = &s
	}
	if s, ok := v.Seen[r.ID]; ok {
		p.seen = &s
	}
	p.upheld = inMaintenance(&r, holds, now)
	return p
}

func inMaintenance(r *forestall.Resource, holds []forestall.Hold, now time.Time) bool {
	return slices.ContainsFunc(holds, func(h forestall.Hold) bool {
		return h.Mode == forestall.Maintenance && (h.Until.IsZero() || h.Until.After(now)) &&
			(h.Scope == forestall.ScopeFleet || h.Scope == forestall.ScopeGroup && h.Name == string(r.Group) ||
				h.Scope == forestall.ScopeResource && h.Name == string(r.ID) || reaches(h, r.Environment, r.Node))
	})
}

func (p *patient) scored() bool  { return p.score != nil && recent(p.score.At, p.now) }
func (p *patient) visible() bool { return p.seen != nil && recent(p.seen.At, p.now) }

// silent: nothing fresh is known of it. What this leader never heard of counts
// as silent only once it has listened for long enough.
func (p *patient) silent() bool {
	if p.scored() || p.visible() {
		return false
	}
	return p.score != nil || p.seen != nil || !p.since.IsZero() && p.listened()
}

// listened: this leader has led for long enough that what it did not hear was
// not said. True where it is not known since when it leads.
func (p *patient) listened() bool { return p.now.Sub(p.since) > 2*evidenceTTL }

// gone: its own agent sees that the whole process set is gone, and it should run.
func (p *patient) gone() bool {
	should := p.IsActive() || p.Role == forestall.RoleStandby && p.Tier == forestall.Hot || p.Phase == forestall.Quarantine || p.Phase == forestall.Baseline
	// What was seen before the last change of health is what that change was for.
	return p.visible() && p.seen.Running == "no" && should && p.seen.At.After(p.HealthSince)
}

// readOnly: it is the writer, and its own agent sees that it runs as a standby:
// somebody started it by other means than ours.
func (p *patient) readOnly() bool {
	return p.Role == forestall.RoleWriter && p.Phase == forestall.Steady && p.visible() && p.seen.ReadOnly
}

// stuck: probes fail and none passes. What failed since before the resource came
// to its phase, such as a server that was started again since, is given the grace
// to be seen anew.
func (p *patient) stuck() bool {
	if !p.PhaseSince.IsZero() && p.seen != nil && p.seen.FailingSince.Before(p.PhaseSince) && p.now.Sub(p.PhaseSince) < p.policy.OnFailure.Grace.D() {
		return false
	}
	return p.visible() && len(p.seen.FailingFrom) > 0 && (len(p.seen.PassingFrom) == 0 || p.seen.Isolated)
}

// busyGrace is how long one command may block a server before it counts as hung.
const busyGrace = time.Minute

// down: enough vantage points have seen no progress for the grace. A writer that
// commits for those who are in, and lets nobody new in for lack of CPU or of
// connections, is overloaded: another one would be so too, and have lost them all.
func (p *patient) down() bool {
	f := p.policy.OnFailure
	if p.seen != nil && p.seen.Busy {
		f.Grace = max(f.Grace, forestall.Duration(busyGrace))
	}
	return p.stuck() && (!p.seen.Commits || p.seen.Isolated) && len(p.seen.FailingFrom)+len(p.seen.Confirmed) >= f.Observers &&
		!p.seen.FailingSince.IsZero() && p.now.Sub(p.seen.FailingSince) >= f.Grace.D()
}

// still says what speaks against a failure.
func (p *patient) still() string {
	if p.seen.Commits {
		return "; existing sessions can still commit"
	}
	if p.seen.Busy {
		return "; it is running and may be executing a slow command"
	}
	return ""
}

// suspect: k of m over the enter threshold, from two signals or a hard fault.
// It ignores a standby that has just become ready, whose recent scores include the probes
// that failed while it was starting.
func (p *patient) suspect() bool {
	if p.Role == forestall.RoleStandby && p.now.Sub(p.PhaseSince) < evidenceTTL {
		return false
	}
	return p.scored() && (p.score.Signals >= 2 || p.score.Hard) && over(p.score, p.policy.PreProvision, p.policy.Suspicion)
}

// clear: fresh, running, nothing fails, and below the exit threshold for the
// hold-down.
func (p *patient) clear() bool {
	return p.scored() && p.visible() && !p.gone() && !p.readOnly() && !p.starting() && len(p.seen.FailingFrom) == 0 && below(p.score, p.policy)
}

// holdDown is until when a recovered resource is not eligible: it doubles with
// each flap, at most 32-fold.
func (p *patient) holdDown() time.Time {
	return p.now.Add(p.policy.HoldDown.D() << min(p.Flaps, 5))
}

// assess is the transition that follows, if any. What is being provisioned,
// activated or retired belongs to its operation, and so does the recovery of
// what an operation is at.
func (p *patient) assess() (fsm.Transition, bool) {
	t := fsm.Transition{Resource: p.ID}
	to := func(trigger fsm.Trigger, h forestall.Health, format string, args ...any) (fsm.Transition, bool) {
		t.Trigger, t.Health, t.Reason = trigger, h, fmt.Sprintf(format, args...)
		return t, true
	}
	switch p.Phase {
	case forestall.Provisioning:
		return p.readyAgain()
	case forestall.Activating, forestall.Retiring:
		return t, false
	}
	long := p.now.Sub(p.HealthSince) >= p.policy.HoldDown.D()<<min(p.Flaps, 5)
	switch {
	case p.gone() && !p.upheld && p.Health != forestall.HealthFailed:
		t.Hard, t.Observers = true, []forestall.NodeID{p.Node}
		return to(fsm.TriggerFail, forestall.HealthFailed, "its agent reports that all its processes have exited%s", because(p.seen.Why))
	case p.readOnly() && !p.upheld && p.Claim == "" && p.Health != forestall.HealthFailed &&
		p.seen.At.Sub(later(p.PhaseSince, p.HealthSince)) >= p.policy.OnFailure.Grace.D(): // what was seen before it became the writer is no news
		t.Hard, t.Observers = true, []forestall.NodeID{p.Node}
		return to(fsm.TriggerFail, forestall.HealthFailed, "it was started outside Forestall and is read-only")
	case p.down() && !p.upheld && (p.Health == forestall.HealthDegraded || p.Health == forestall.Unknown):
		t.Observers = append(slices.Compact(slices.Sorted(slices.Values(p.seen.FailingFrom))), p.seen.Confirmed...)
		return to(fsm.TriggerFail, forestall.HealthFailed, "failing for %s, observed by %s", p.now.Sub(p.seen.FailingSince).Round(100*time.Millisecond), names(t.Observers))
	case p.IsActive() && p.Phase == forestall.Fencing && p.Health == forestall.Unknown && p.silent() && !p.upheld && !p.legacy:
		// No node probes a primary that is being stopped.
		return to(fsm.TriggerFail, forestall.HealthFailed, "its node stopped reporting while it was being stopped")
	case p.Health == forestall.HealthFailed && p.canSucceed() && p.seen.At.After(p.HealthSince):
		return to(fsm.TriggerRecover, forestall.HealthDegraded, "running again, and needed because the primary is down")
	case p.silent() && p.Health != forestall.Unknown && p.Health != forestall.HealthFailed:
		return to(fsm.TriggerExpire, forestall.Unknown, "no reports for %s", evidenceTTL)
	case p.Health == forestall.Healthy && !p.upheld && p.stuck():
		return to(fsm.TriggerDegrade, forestall.HealthDegraded, "probes fail from %s%s", names(p.seen.FailingFrom), p.still())
	case p.Health == forestall.Healthy && !p.upheld && p.Claim == "" && p.starting() && p.listened() && p.now.Sub(later(p.seen.ReadyAt, p.PhaseSince)) > 2*evidenceTTL:
		return to(fsm.TriggerDegrade, forestall.HealthDegraded, "running, but not confirmed to accept writes%s", because(p.seen.Why))
	case p.Health == forestall.Healthy && !p.upheld && p.suspect() && p.score.nearsOwnLimit():
		return to(fsm.TriggerDegrade, forestall.HealthDegraded, nearsLimit+"score %s%s", pct(p.score.Permille), because(p.score.Why))
	case p.Health == forestall.Healthy && !p.upheld && p.suspect():
		return to(fsm.TriggerDegrade, forestall.HealthDegraded, "score %s%s", pct(p.score.Permille), because(p.score.Why))
	case p.Health == forestall.HealthDegraded && p.clear() && long:
		t.HoldDown = p.holdDown()
		return to(fsm.TriggerClear, forestall.Healthy, "score %s, below the clear threshold %d for %s", pct(p.score.Permille), p.policy.Clear, p.policy.HoldDown)
	case p.Health == forestall.HealthFailed && p.Claim == "" && p.clear() && p.running() && p.now.Sub(p.HealthSince) >= p.policy.OnFailure.Grace.D():
		t.HoldDown = p.holdDown()
		return to(fsm.TriggerRecover, forestall.Healthy, "running again, score %s", pct(p.score.Permille))
	case p.Health == forestall.HealthFailed && p.Claim == "" && p.works() && p.now.Sub(p.HealthSince) >= p.policy.OnFailure.Grace.D():
		// As one that failed it would get no standby, which it needs now more than ever.
		return to(fsm.TriggerRecover, forestall.HealthDegraded, "running again but not yet healthy, score %s", pct(p.score.Permille))
	case p.Health == forestall.Unknown && stoppedStandby(&p.Resource) && !p.scored() && p.visible() && p.seen.Ready:
		return to(fsm.TriggerRecover, forestall.Healthy, "reporting again")
	case p.Health == forestall.Unknown && p.scored() && p.visible() && !p.gone() && (!p.starting() || p.now.Sub(p.HealthSince) > evidenceTTL):
		t.HoldDown = p.now.Add(p.policy.HoldDown.D())
		if p.stuck() || p.suspect() || p.starting() || p.score.WasDegraded && !below(p.score, p.policy) {
			return to(fsm.TriggerRecover, forestall.HealthDegraded, "reporting again but unhealthy, score %s", pct(p.score.Permille))
		}
		return to(fsm.TriggerRecover, forestall.Healthy, "reporting again, score %s", pct(p.score.Permille))
	}
	return p.lostReadiness()
}

// works reports whether a failed resource is usable again, whatever its score. A node that
// is still cut off from it does not keep it failed.
func (p *patient) works() bool {
	return p.scored() && p.running() && (p.IsActive() || p.Role == forestall.RoleStandby && p.seen.Ready && p.score.Permille < p.policy.Clear*10) &&
		!p.readOnly() && !p.starting() && len(p.seen.PassingFrom) > 0 &&
		(len(p.seen.FailingFrom) == 0 || slices.Contains(p.seen.PassingFrom, p.Node) && !p.seen.Unreachable)
}

// canSucceed reports whether the resource is a running standby that a failover needs.
func (p *patient) canSucceed() bool {
	return p.heir && p.running() && p.seen.ReadOnly && !p.seen.Silent && !p.down()
}

func (p *patient) running() bool { return p.visible() && p.seen.Running == "yes" }

// stoppedStandby reports whether r is a standby that does not run, and so may have no score.
func stoppedStandby(r *forestall.Resource) bool {
	return r.Role == forestall.RoleStandby && (r.Tier == forestall.Warm || r.Tier == forestall.Cold)
}

func because(why string) string {
	if why == "" {
		return ""
	}
	return ": " + why
}

// lostReadiness is T3: a standby whose agent says that it is not ready, for
// longer than readiness lasts. A new leader knows of no readiness yet, and that
// of an agent which comes to it after the others it learns last. One that cannot
// follow because its writer is gone is just what is needed then.
func (p *patient) lostReadiness() (fsm.Transition, bool) {
	// A frozen standby is not probed, so only this notices that its processes are gone.
	checked := p.Tier == forestall.Hot || p.Tier == forestall.Warm && p.visible() && p.seen.Running == "no"
	if p.Role != forestall.RoleStandby || p.Phase != forestall.Steady || !checked || p.Health == forestall.HealthFailed || p.upheld || p.adrift || p.Claim != "" || !p.visible() || p.seen.Ready || !p.listened() || p.now.Sub(later(p.seen.ReadyAt, p.ReadyAt)) <= evidenceTTL {
		return fsm.Transition{}, false
	}
	return fsm.Transition{
		Resource: p.ID, Trigger: fsm.TriggerUnready, Phase: forestall.Provisioning,
		Reason: "not ready for more than " + evidenceTTL.String() + because(p.seen.Why),
	}, true
}

// readyAgain is T2 of a standby that had lost its readiness.
func (p *patient) readyAgain() (fsm.Transition, bool) {
	back := p.Role == forestall.RoleStandby && p.Claim == "" && p.visible() && p.seen.Ready && recent(p.seen.ReadyAt, p.now) && !p.gone() && !p.stuck()
	if !back && p.canSucceed() {
		return fsm.Transition{Resource: p.ID, Trigger: fsm.TriggerReady, ReadyAt: p.seen.At, Reason: "has the log of a primary that is down"}, true
	}
	if !back {
		return fsm.Transition{}, false
	}
	return fsm.Transition{
		Resource: p.ID, Trigger: fsm.TriggerReady, Role: forestall.RoleStandby, Health: forestall.Healthy, Phase: forestall.Steady,
		ReadyAt: p.seen.ReadyAt, HoldDown: p.holdDown(), Reason: "ready again",
	}, true
}

// endangers: p is why op is to move anything.
func (p *patient) endangers(op forestall.Operation) bool {
	if op.ForGroup != "" {
		return p.Group == op.ForGroup && p.IsActive()
	}
	return p.ID == op.Source
}

// stale says why a proposal that awaits approval no longer holds: a predictive
// one when its source is well again, a drill when the group is not well, and
// may need what it rehearses. Empty: it holds.
func stale(op forestall.Operation, all []patient) string {
	if op.State != forestall.AwaitingApproval || op.RequestedBy != fsm.ActorPlanner {
		return ""
	}
	for i := range all {
		p := &all[i]
		switch {
		case op.Kind == forestall.Drill && p.Group == op.Group && (p.IsActive() || p.ID == op.Destination) && (p.Health != forestall.Healthy || p.suspect()):
			return fmt.Sprintf("%s is not healthy enough for a drill: %s", p.ID, p.State())
		case op.Kind == forestall.Deprovision && p.Group == op.Group && p.holdsData && p.IsActive() && (p.Health == forestall.HealthFailed || p.starting()):
			return fmt.Sprintf("the primary %s is not serving, so the data on %s may be needed", p.ID, op.Destination)
		case op.Kind == forestall.Remedy && p.ID == op.Source && p.listened() && (p.clear() || p.scored() && riskOf(p.score, op.Signal) == 0):
			return fmt.Sprintf("%s no longer puts %s at risk", op.Signal, p.ID)
		case op.Predictive && op.Kind != forestall.Failback && p.endangers(op) && p.clear():
			return fmt.Sprintf("the score of %s is %s, below the clear threshold %d", p.ID, pct(p.score.Permille), p.policy.Clear)
		}
	}
	return ""
}
