package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// rule is one case of the policy. Its class names the reason of a decision.
type rule struct {
	class  string
	yields bool // when it is vetoed, later cases are asked as well
	when   func(*situation) bool
	do     func(*situation) proposal
}

// policy is what the planner does, in order: the first case that holds wins.
// TestOrder pins each pair of neighbours that can hold together.
func policy() []rule {
	return []rule{
		{"operation-running", false, (*situation).busy, (*situation).awaitOperation},
		{"place", true, (*situation).unplaced, (*situation).placeFirst},
		{"no-carrier", false, func(k *situation) bool { return k.source == nil }, (*situation).reviveGroup},
		{"failed-restart", false, (*situation).restartable, (*situation).restart},
		{"failed-irreplaceable", true, (*situation).irreplaceable, (*situation).revive},
		{"failed-again", true, (*situation).keepsCrashing, (*situation).restartAgain},
		{ClassHung, true, (*situation).mustBeKilled, (*situation).killAndRestart},
		{"failed-move", false, (*situation).hasSuccessor, (*situation).failover},
		{"quarantine-full", true, func(k *situation) bool { return k.overflow() != nil && !k.urgent() }, (*situation).trimQuarantine},
		{"failed-no-standby", false, (*situation).failed, (*situation).replace},
		{"follow", true, (*situation).called, (*situation).follow},
		{"go-along", true, func(k *situation) bool { return k.leaver() != nil }, (*situation).goAlong},
		{"rejoin", true, func(k *situation) bool { return k.stray() != nil && !k.urgent() }, (*situation).rejoin},
		{"quarantine-in-the-way", true, func(k *situation) bool { return k.inTheWay() != nil && !k.urgent() }, (*situation).makeRoom},
		{"floor", true, func(k *situation) bool {
			return k.floorGap() != nil && !k.urgent() && !k.foreign() && !k.awaitsRejoin()
		}, (*situation).keepFloor},
		{"prediction-off", false, func(k *situation) bool { return k.pol.Prediction == "off" && k.risky() }, (*situation).consider},
		{"stale", false, func(k *situation) bool { return !k.scored(k.source) }, (*situation).consider},
		{"workload", false, func(k *situation) bool { return k.risky() && k.cause() == forestall.CauseWorkload }, (*situation).consider},
		{"path", false, func(k *situation) bool { return k.risky() && k.cause() == forestall.CausePath }, (*situation).consider},
		{"sensor", false, func(k *situation) bool { return k.risky() && k.cause() != forestall.CauseHost }, (*situation).consider},
		{"risk-move", false, (*situation).urgent, (*situation).consider},
		{"too-late", false, (*situation).tooLate, (*situation).consider},
		{"risk-provision", false, func(k *situation) bool { return k.wanted() != nil }, (*situation).consider},
		{"prepared", false, (*situation).risky, (*situation).standReady},
		{"prepare-along", true, (*situation).unprepared, (*situation).prepareAlong},
		{"standby-failed", true, func(k *situation) bool { return k.remains() != nil }, (*situation).retireFailed},
		{"standby-outdated", true, func(k *situation) bool { return k.calm() && !k.called() && k.outdated() != nil }, (*situation).renew},
		{"scale-down", true, func(k *situation) bool { return k.surplus() != nil }, (*situation).scaleDown},
		{"retire", true, func(k *situation) bool { return k.forensicsOver() != nil }, (*situation).retireSource},
		{"failback-prepare", true, func(k *situation) bool { return k.homeward() && len(k.at(k.in.Spec.Home)) == 0 }, (*situation).prepareHome},
		{"failback", true, (*situation).homeward, (*situation).goHome},
		{"drill", true, (*situation).rusty, (*situation).rehearse},
		{"steady", false, func(*situation) bool { return true }, (*situation).rest},
	}
}

// busy: the group's operation goes first; if its source fails, it escalates by
// itself. Only a proposal of the planner's own gives way to a failure, and a
// drill to whatever is in earnest.
func (k *situation) busy() bool {
	op := k.in.Status.Operation
	switch {
	case op == nil, op.Kind == forestall.Remedy: // see awaitsCommand
		return false
	case op.Kind == forestall.Drill:
		return k.source != nil && !k.failed() && !k.risky() && k.stray() == nil && len(k.broken)+len(k.lost) == 0
	}
	repair := proposal{}
	if len(k.standby) > 0 || k.restartable() || k.irreplaceable() || k.keepsCrashing() || k.mustBeKilled() {
		repair.kind = forestall.Failover
	}
	return !(k.failed() && k.givesWay(op, repair))
}

// givesWay reports that op does not stand in the way of p: the state machine
// ends it in the entry in which p's operation begins.
func (k *situation) givesWay(op *RunningOperation, p proposal) bool {
	if op.Kind == forestall.Remedy {
		return fsm.PreemptsRemedy(op.Kind, p.kind)
	}
	if op.Kind == forestall.Drill {
		return p.kind != forestall.Drill
	}
	return k.preempts(op, p) || op.State == forestall.AwaitingApproval && op.RequestedBy == fsm.ActorPlanner && !p.predictive
}

func (k *situation) awaitOperation() proposal {
	op := k.in.Status.Operation
	if op.State == forestall.AwaitingApproval {
		return proposal{why: fmt.Sprintf("%s %s is waiting for approval", op.Kind, op.ID)}
	}
	return proposal{why: fmt.Sprintf("%s %s is running", op.Kind, op.ID)}
}

// unplaced: nothing has ever carried the work, or fewer carry it at home than
// the spec wants, and those are well.
func (k *situation) unplaced() bool {
	if len(k.in.Members) == 0 {
		return !k.in.Status.Routed && k.in.Status.MovedAt.IsZero()
	}
	return k.missing() > 0 && k.quiet()
}

// missing is how many instances home lacks. It asks what the saga asks that lets
// one serve, or each would end as a standby and another would be bought.
func (k *situation) missing() int {
	carriers := make([]forestall.Resource, len(k.carry))
	for i, m := range k.carry {
		carriers[i] = m.Resource
	}
	return fsm.MissingInstances(k.in.Spec, carriers)
}

// placeFirst buys an instance at home, which its saga lets serve at once.
// Applying the spec was the consent. What is there beside the carriers was
// bought for that and has not come to serve: it goes first, or is put to use.
func (k *situation) placeFirst() proposal {
	why := "the group is new and has no active instance yet"
	if k.runsOn() != "" && k.virtual() {
		why += "; adopting the running domain on " + string(k.runsOn())
	} else if k.runsOn() != "" {
		why += fmt.Sprintf("; adopting the running server on %s with data directory %s", k.runsOn(), k.in.Spec.Capabilities().Adopt.DataDir)
	}
	if k.source != nil {
		why = fmt.Sprintf("%d of %d instances are active", len(k.carry), k.in.Spec.Instances)
		idle := slices.DeleteFunc(slices.Concat(k.standby, k.coming, k.lost, k.broken), func(m *Member) bool { return m.Environment != k.in.Spec.Home })
		if len(idle) >= k.missing() {
			return proposal{why: fmt.Sprintf("%s; idle resources in %s must be activated or removed before more are provisioned: %s", why, k.in.Spec.Home, names(ids(idle)))}
		}
	}
	return proposal{act: true, kind: forestall.PreProvision, source: k.source, place: k.placeHome(), consented: true, why: why}
}

// restartable: the source's process is gone, its agent is there to start it
// again, and the policy wants that or there is nothing better. A restart that
// failed, or that must ask where a move need not, is no better.
func (k *situation) restartable() bool {
	if k.in.Spec.Capabilities().Unmanaged || k.erasedByRestart() != nil {
		return false
	}
	if !k.failed() || !k.gone(k.source) && !k.readOnly(k.source) || !k.site(k.source).Connected || k.site(k.source).shuttingDown() || k.source.Restarts >= k.pol.OnFailure.Restarts {
		return false
	}
	freer := rank(k.autonomy(proposal{kind: forestall.Failover})) > rank(k.autonomy(proposal{kind: forestall.Restart}))
	return !k.hasSuccessor() || k.pol.OnFailure.Action == "restart" && k.attempt(forestall.Restart).Failures == 0 && !freer
}

// irreplaceable: what failed has data that nobody else has, so that nobody may take
// its place unasked, and its host works. Whatever the policy prefers, it is then
// started again, less often the oftener that was in vain.
func (k *situation) irreplaceable() bool {
	if k.in.Spec.WriterPolicy == forestall.Multi || !k.failed() || !k.gone(k.source) && !k.readOnly(k.source) || !k.site(k.source).Connected || k.erasedByRestart() != nil {
		return false
	}
	apart := k.in.Spec.Capabilities().Sync.Standbys == 0 && !k.abreast()
	return (len(k.standby) == 0 || apart || !kept(k, proposal{kind: forestall.Failover}).OK || k.in.Spec.Capabilities().HoldsData && k.cornered()) &&
		k.in.Now.Sub(k.attempt(forestall.Restart).EndedAt) >= k.restartDelay()
}

// abreast: a standby followed the source until that failed. One that did not lacks all
// that was acknowledged since.
func (k *situation) abreast() bool {
	return slices.ContainsFunc(k.standby, func(m *Member) bool {
		return m.Seen != nil && k.source.HealthSince.Sub(m.Seen.ReadyAt) <= evidenceTTL && m.StaleSince.IsZero()
	})
}

func (k *situation) revive() proposal {
	return proposal{act: true, kind: forestall.Restart, source: k.source, why: k.failure() + "; no standby is confirmed to have its acknowledged writes, so it restarts on its own data"}
}

func (k *situation) failure() string {
	m := k.source
	switch {
	case k.gone(m):
		return fmt.Sprintf("%s failed: all its processes have exited", m.Resource.ID)
	case k.leftStarting(m):
		return fmt.Sprintf("%s failed and does not accept writes after its restart%s", m.Resource.ID, because(m.Seen.Why))
	case k.readOnly(m):
		return fmt.Sprintf("%s failed: it was started outside Forestall and is read-only", m.Resource.ID)
	case m.Seen != nil && len(m.Seen.FailingFrom) > 0:
		return fmt.Sprintf("%s failed: probes fail from %s", m.Resource.ID, names(m.Seen.FailingFrom))
	}
	return fmt.Sprintf("%s failed: %s", m.Resource.ID, m.Reason)
}

func (k *situation) restart() proposal {
	why := fmt.Sprintf("%s; restart %d of %d, on its own data", k.failure(), k.source.Restarts+1, k.pol.OnFailure.Restarts)
	return proposal{act: true, kind: forestall.Restart, source: k.source, why: why}
}

func (k *situation) failover() proposal {
	return proposal{act: true, kind: forestall.Failover, source: k.source, dest: k.best(forestall.Failover, k.source), why: k.failure()}
}

// donor is the carrier whose data a new standby copies: the best of the others
// where there are any, since copying must not hasten a failure.
func (k *situation) donor() *Member {
	best := k.source
	for _, m := range k.carry {
		if k.trouble(m) < k.trouble(best) {
			best = m
		}
	}
	return best
}

// stray is what could follow the present writer and does not: a standby that is
// not ready, or failed; or, while fewer stand by than there should, what is in
// quarantine. After some tries in a row that failed it is left to be replaced.
func (k *situation) stray() *Member {
	writes := k.source != nil && k.source.Health != forestall.HealthFailed && k.source.Phase == forestall.Steady && k.seen(k.source) && k.source.Seen.Running == "yes"
	if k.in.Spec.WriterPolicy == forestall.Multi || !writes || !k.dispensable() {
		return nil
	}
	all := slices.Concat(k.lost, k.broken)
	all = append(all, slices.DeleteFunc(slices.Clone(k.quar), func(m *Member) bool {
		return k.sharesHost(m) || !k.wantsBack(m) && (!k.inOneDomain() && !k.lacksHotStandby() || k.shared(m.Environment))
	})...)
	for _, m := range k.rejoinOrder(all) {
		// One that fails again and again is tried at the pace of a standby that lost
		// its readiness.
		rested := m.Health != forestall.HealthFailed || m.Phase == forestall.Quarantine || k.in.Now.Sub(later(m.HealthSince, m.PhaseSince)) >= evidenceTTL
		rested = rested || k.gone(m) && k.in.Now.Sub(m.PhaseSince) >= evidenceTTL
		if m.Claim == "" && k.seen(m) && !m.Seen.Silent && k.site(m).Connected && !k.site(m).shuttingDown() && rested && k.repairable(m) && !k.partitioned(m) {
			return m
		}
	}
	return nil
}

// rejoin has it follow. That is what the group had before, so nobody is asked.
func (k *situation) rejoin() proposal {
	m := k.stray()
	return proposal{
		act: true, kind: forestall.PreProvision, source: k.source, dest: m, consented: true,
		why: fmt.Sprintf("%s is the primary, and %s is not replicating from it", k.source.Resource.ID, m.Resource.ID),
	}
}

// foreign: what is seen is not the host's fault; provisioning would add load.
func (k *situation) foreign() bool {
	return k.suspect(k.source, k.pol.PreProvision) && k.cause() != forestall.CauseHost
}

// floorGap are the rules whose floor is not reached.
func (k *situation) floorGap() []forestall.StandbyRule {
	if k.inOneDomain() {
		return k.permanentRules()
	}
	if k.lacksHotStandby() {
		return k.hotRules()
	}
	return k.unmet(func(r forestall.StandbyRule) bool { return r.When.Always })
}

func (k *situation) keepFloor() proposal {
	rules := k.floorGap()
	p := proposal{act: true, kind: forestall.PreProvision, source: k.donor(), place: k.placeBy(rules, false), why: k.floorStatus(rules[0]) + k.targetReason()}
	switch {
	case k.commitsBlocked() && k.have() < k.in.Spec.Capabilities().Sync.Standbys:
		p.place, p.why = k.placeReplacement(rules), p.why+"; commits are waiting for one"
	case k.inOneDomain() && k.have() >= k.floor():
		p.why = "all standbys are in the failure domain of " + string(k.source.Resource.ID)
	}
	return k.adoptReplica(p)
}

// consider is the predictive path: to move where the score is past activate and
// there is a standby, else to buy one. Several cases ask it, so that the ones
// that only wait show the guards of what they wait with.
func (k *situation) consider() proposal {
	p := proposal{act: k.risky() || k.urgent(), source: k.source, predictive: true}
	if rules := k.wanted(); rules != nil && !k.urgent() {
		p.kind, p.place = forestall.PreProvision, k.placeForRisk(rules)
		p.source = k.donor()
		p.why = k.score("preprovision", k.threshold(rules[0]))
		return p
	}
	p.kind, p.dest = forestall.Switchover, k.best(forestall.Switchover, k.source)
	p.why = k.score("activate", k.pol.Activate)
	if s := k.source.Score; s != nil && !k.scored(k.source) {
		p.why = fmt.Sprintf("the latest report about %s is from %s", k.source.Resource.ID, s.At.Format(time.TimeOnly))
	}
	return p
}

// tooLate: a standby is wanted, and none could be ready before the failure.
func (k *situation) tooLate() bool {
	rules := k.wanted()
	return rules != nil && k.placeBy(rules, true).late
}

// standReady waits with a standby, or with none to be had.
func (k *situation) standReady() proposal {
	p := k.consider()
	p.act = false
	p.why = k.score("preprovision", k.pol.PreProvision) + "; "
	switch n := len(k.standby); {
	case n > 0:
		p.why += fmt.Sprintf("ready standbys: %s; a switchover starts at score %d", names(ids(k.standby)), k.pol.Activate)
	case k.have() > 0:
		p.why += "not ready yet: " + names(ids(slices.Concat(k.coming, k.lost, k.broken)))
	default:
		p.why += "no standby rule applies at this score"
	}
	return p
}

// remains is a standby that failed, or is no longer ready, and has stayed so for
// the hold-down; or what a saga that gave up left behind. Its agent must say so.
func (k *situation) remains() *Member {
	if !k.dispensable() {
		return nil
	}
	for _, m := range slices.Concat(k.broken, k.lost) {
		// A database's standby keeps its data while it can be repaired or receives every commit,
		// until it is replaced.
		useful := k.repairable(m) || k.seen(m) && m.Seen.Flushing
		if k.in.Spec.Capabilities().HoldsData && m.Role == forestall.RoleStandby && useful && !k.superseded(m) {
			continue
		}
		if m.Claim == "" && k.seen(m) && (!m.Seen.Ready || len(failingProbes(proposal{dest: m})) > 0) && k.in.Now.Sub(later(m.HealthSince, m.PhaseSince)) >= k.pol.HoldDown.D() {
			return m
		}
	}
	return nil
}

func (k *situation) retireFailed() proposal {
	m := k.remains()
	return proposal{
		act: true, kind: forestall.Deprovision, dest: m,
		why: fmt.Sprintf("standby %s has been unusable for %s: %s", m.Resource.ID, k.age(later(m.HealthSince, m.PhaseSince)), cmp.Or(m.Reason, string(m.State()))),
	}
}

// surplus is the standby to give up: beyond the floor, nothing asks for it and
// MinKeep is over. The one that has been ready for the longest goes last.
func (k *situation) surplus() *Member {
	if !k.calm() || len(k.standby) <= k.floor() || k.called() || k.endangered() != nil || !k.dispensable() {
		return nil
	}
	var pick *Member
	for _, m := range k.removable() {
		kept := k.away() && k.returns() && m.Environment == k.in.Spec.Home
		if m.Claim != "" || kept || k.lastRemote(m) || k.lastHot(m) || k.countsPerSite() && k.siteSurplus(k.datacenter(m)) <= 0 || k.in.Now.Sub(later(m.PhaseSince, m.ReadyAt)) < k.pol.MinKeep.D() {
			continue
		}
		if pick == nil || k.old(m) && !k.old(pick) || k.old(m) == k.old(pick) && m.ReadyAt.After(pick.ReadyAt) {
			pick = m
		}
	}
	return pick
}

// old reports that m is of another release than all that carries the work: to move
// there would bring that release back. Where carriers differ a rollout is not over yet.
func (k *situation) old(m *Member) bool {
	other := func(m *Member) bool { return m.Artifact != k.in.Status.Artifact }
	return k.in.Spec.WriterPolicy == forestall.Multi && k.in.Status.Artifact != "" && other(m) && !slices.ContainsFunc(k.carry, other)
}

// outdated is a standby of an old release that nobody works on.
func (k *situation) outdated() *Member {
	for _, m := range k.standby {
		if m.Claim == "" && k.old(m) {
			return m
		}
	}
	return nil
}

// renew replaces standbys of an old release. There are never fewer than before: each
// of them goes only when as many of the new release stand by.
func (k *situation) renew() proposal {
	m, outdated := k.outdated(), 0
	for _, s := range k.standby {
		if k.old(s) {
			outdated++
		}
	}
	why := fmt.Sprintf("%s runs release %s, but the active release is %s", m.Resource.ID, cmp.Or(m.Artifact, "unknown"), k.in.Status.Artifact)
	if len(k.standby) >= 2*outdated && len(k.standby) > k.floor() {
		return proposal{act: true, kind: forestall.Deprovision, dest: m, consented: true, why: why}
	}
	return proposal{act: true, kind: forestall.PreProvision, source: k.donor(), place: k.try(m.Environment, m.Tier), consented: true, why: why}
}

func (k *situation) scaleDown() proposal {
	m := k.surplus()
	return proposal{
		act: true, kind: forestall.Deprovision, dest: m,
		why: fmt.Sprintf("the group has %d standbys and needs %d; %s has been kept for %s, and the score is below the clear threshold %d", len(k.standby), k.floor(), m.Resource.ID, k.age(later(m.PhaseSince, m.ReadyAt)), k.pol.Clear),
	}
}

// forensicsOver is a quarantined resource whose time is over, while the work is
// carried well elsewhere.
func (k *situation) forensicsOver() *Member {
	for _, m := range k.quar {
		if m.Claim == "" && k.calm() && k.dispensable() && k.in.Now.Sub(m.PhaseSince) >= k.pol.MinKeep.D() {
			return m
		}
	}
	return nil
}

func (k *situation) retireSource() proposal {
	m := k.forensicsOver()
	return proposal{act: true, kind: forestall.Deprovision, dest: m, why: fmt.Sprintf("%s has been in quarantine for %s", m.Resource.ID, k.age(m.PhaseSince))}
}

// homeward: the policy brings the work home by itself, and its time has come.
func (k *situation) homeward() bool {
	home := k.place(k.in.Spec.Home)
	return k.returns() && k.away() && k.calm() && home != nil && !home.Storm &&
		k.in.Now.Sub(k.in.Status.MovedAt) >= k.pol.Failback.Soak.D()
}

func (k *situation) prepareHome() proposal {
	return proposal{
		act: true, kind: forestall.PreProvision, source: k.donor(), place: k.placeHome(),
		why: fmt.Sprintf("the group moved away from %s %s ago, and a failback needs a standby there", k.in.Spec.Home, k.age(k.in.Status.MovedAt)),
	}
}

func (k *situation) goHome() proposal {
	src := k.astray()
	return proposal{
		act: true, kind: forestall.Failback, source: src, dest: k.best(forestall.Failback, src, k.in.Spec.Home), predictive: true,
		why: fmt.Sprintf("%s is healthy again, and the group moved away %s ago", k.in.Spec.Home, k.age(k.in.Status.MovedAt)),
	}
}

// rusty reports whether a drill is due. That is at half of drill_age, which leaves time to
// fix one that fails. A single writer's drill copies its data, so it is planned only if
// automatic predictive moves depend on it.
func (k *situation) rusty() bool {
	age := k.pol.DrillAge
	needed := k.in.Spec.WriterPolicy == forestall.Multi ||
		(k.source.Fenceable != "" || k.powerFence(k.source) != "") && k.calm() && k.pol.Prediction != "off" && k.autonomy(proposal{kind: forestall.Switchover}) == forestall.Auto
	return age != nil && *age > 0 && len(k.standby) > 0 && needed &&
		k.in.Now.Sub(k.in.Status.DrilledAt) > age.D()/2
}

func (k *situation) rehearse() proposal {
	last := "the group has never passed a drill"
	if at := k.in.Status.DrilledAt; !at.IsZero() {
		last = "the last passed drill was " + k.age(at).String() + " ago"
	}
	return proposal{
		act: true, kind: forestall.Drill, dest: k.best(forestall.Drill, nil),
		why: fmt.Sprintf("%s, more than half of drill_age %s", last, k.pol.DrillAge.Short()),
	}
}

func (k *situation) rest() proposal {
	p := k.consider()
	p.act = false
	p.why = k.score("activate", k.pol.Activate)
	for _, m := range k.carry {
		if part := k.avoided(m); part >= 500 { // less is everyday life
			p.why += fmt.Sprintf("; routers reduced the weight of %[2]s by %[1]s %% because it performs worse than the other instances", pct(part), m.Resource.ID)
		}
	}
	return p
}

func (k *situation) age(since time.Time) time.Duration { return k.in.Now.Sub(since).Round(time.Second) }

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

func ids(ms []*Member) []forestall.ResourceID {
	out := make([]forestall.ResourceID, len(ms))
	for i, m := range ms {
		out[i] = m.Resource.ID
	}
	return out
}

func names[T ~string](all []T) string {
	out := make([]string, len(all))
	for i, n := range all {
		out[i] = string(n)
	}
	return strings.Join(out, ", ")
}
