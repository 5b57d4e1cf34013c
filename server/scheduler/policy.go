package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// blockedByOperation reports whether the planner must wait for the group's running operation.
// An operation normally handles a failure of its source itself, unless a repair may preempt it
// (see yieldsTo). A drill is preempted by any failure, risk or repair.
func (k *situation) blockedByOperation() bool {
	op := k.in.Status.Operation
	switch {
	case op == nil, op.Kind == forestall.Remedy, k.failedBesideRollout(op): // for a remedy, see awaitsCommand
		return false
	case op.Kind == forestall.Drill:
		return k.source != nil && !k.failed() && !k.atRisk() && k.rejoinCandidate() == nil && len(k.failedStandbys)+len(k.unready) == 0
	case !k.failed():
		return true
	case len(k.standby) > 0, k.restartDue():
		return !k.yieldsTo(op, proposal{kind: forestall.Failover})
	}
	return !k.yieldsTo(op, proposal{})
}

// yieldsTo reports whether p may preempt op. The state machine then ends op in the same log
// entry that starts the operation of p.
func (k *situation) yieldsTo(op *RunningOperation, p proposal) bool {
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

// needsInstance reports whether the group has never had an active instance, or has fewer than
// the spec requires at home while the existing ones are healthy.
func (k *situation) needsInstance() bool {
	if len(k.in.Members) == 0 {
		return !k.in.Status.Routed && k.in.Status.MovedAt.IsZero()
	}
	return k.missingInstances() > 0 && k.healthyThroughout() && !k.portReserved()
}

// missingInstances returns how many active instances the home environment lacks. It must use
// the same function as the provisioning operation. Otherwise each new instance would end up as
// a standby, and the planner would provision another.
func (k *situation) missingInstances() int {
	active := make([]forestall.Resource, len(k.active))
	for i, m := range k.active {
		active[i] = m.Resource
	}
	return fsm.MissingInstances(k.in.Spec, active)
}

// placeFirst provisions an instance in the home environment, which the operation activates
// immediately. No approval is needed, because the operator applied the spec. Idle resources in
// that environment count as earlier attempts, and must be activated or removed first.
func (k *situation) placeFirst() proposal {
	why := "the group is new and has no active instance yet"
	if k.adoptionNode() != "" && k.isVM() {
		why += "; adopting the running domain on " + string(k.adoptionNode())
	} else if k.adoptionNode() != "" {
		why += fmt.Sprintf("; adopting the running server on %s with data directory %s", k.adoptionNode(), k.can.Adopt.DataDir)
	}
	if k.source != nil {
		why = fmt.Sprintf("%d of %d instances are active", len(k.active), k.in.Spec.Instances)
		idle := slices.DeleteFunc(slices.Concat(k.standby, k.provisioning, k.unready, k.failedStandbys), func(m *Member) bool { return m.Environment != k.in.Spec.Home })
		if len(idle) >= k.missingInstances() {
			return proposal{why: fmt.Sprintf("%s; idle resources in %s must be activated or removed before more are provisioned: %s", why, k.in.Spec.Home, facts.Names(ids(idle)))}
		}
	}
	return proposal{act: true, kind: forestall.PreProvision, source: k.source, place: k.placeHome(), consented: true, why: why}
}

func (k *situation) failure() string {
	m := k.source
	switch {
	case k.exited(m):
		return fmt.Sprintf("%s failed: all its processes have exited", m.ID)
	case k.stuckStarting(m):
		return fmt.Sprintf("%s failed and does not accept writes after its restart%s", m.ID, because(m.Seen.Why))
	case k.condition(m).Process == facts.ReadOnly:
		return fmt.Sprintf("%s failed: it was started outside Forestall and is read-only", m.ID)
	case m.Seen != nil && len(m.Seen.FailingFrom) > 0:
		return fmt.Sprintf("%s failed: probes fail from %s", m.ID, facts.Names(m.Seen.FailingFrom))
	}
	return fmt.Sprintf("%s failed: %s", m.ID, m.Reason)
}

func (k *situation) failover() proposal {
	return proposal{act: true, kind: forestall.Failover, source: k.source, dest: k.bestStandby(forestall.Failover, k.source), why: k.failure()}
}

// copySource returns the active instance from which a new standby copies its data. It selects
// the healthiest one, so that the copy's load does not hasten a failure.
func (k *situation) copySource() *Member {
	best := k.source
	for _, m := range k.active {
		if k.severity(m) < k.severity(best) {
			best = m
		}
	}
	return best
}

// rejoinCandidate returns a member that could replicate from the current primary but does not:
// an unready or failed standby or, while the group lacks standbys, a quarantined resource. A
// member whose rejoin has failed repeatedly is skipped, so that it is replaced.
func (k *situation) rejoinCandidate() *Member {
	primaryRuns := k.running(k.source) && !k.failed() && k.source.Phase == forestall.Steady
	if k.multiWriter() || !primaryRuns || !k.mayDiscardData() {
		return nil
	}
	all := slices.Concat(k.unready, k.failedStandbys)
	all = append(all, slices.DeleteFunc(slices.Clone(k.quarantined), func(m *Member) bool {
		return k.sharesHost(m) || !k.wantsBack(m) && (!k.inOneDomain() && !k.lacksHotStandby() || k.inSourceDomain(m.Environment))
	})...)
	for _, m := range k.rejoinOrder(all) {
		// Retry a member that keeps failing at most once per facts.EvidenceTTL, like a standby that lost
		// its readiness.
		retryDue := m.Health != forestall.HealthFailed || m.Phase == forestall.Quarantine || k.unchangedFor(m) >= facts.EvidenceTTL
		retryDue = retryDue || k.exited(m) && k.in.Now.Sub(m.PhaseSince) >= facts.EvidenceTTL
		if m.Claim == "" && k.agentAvailable(m) && retryDue && k.repairable(m) && !k.partitioned(m) {
			return m
		}
	}
	return nil
}

// agentAvailable reports whether the agent of m is connected and reporting, and its host is
// not shutting down.
func (k *situation) agentAvailable(m *Member) bool {
	return k.observed(m) && !m.Seen.Silent && k.node(m).Connected && !k.node(m).shuttingDown()
}

// rejoin makes the rejoinCandidate a standby. That restores the group's earlier topology, so
// it needs no approval.
func (k *situation) rejoin() proposal {
	m := k.rejoinCandidate()
	return proposal{
		act: true, kind: forestall.PreProvision, source: k.source, dest: m, consented: true,
		why: fmt.Sprintf("%s is the primary, and %s is not replicating from it", k.source.ID, m.ID),
	}
}

// riskNotFromHost reports whether the source is at risk for a cause other than its host.
// Provisioning would then only add load.
func (k *situation) riskNotFromHost() bool {
	return k.suspect(k.source, k.pol.PreProvision) && k.cause() != forestall.CauseHost
}

func (k *situation) lacksPermanentStandby() bool {
	if k.copies != nil {
		return k.missingCopies() != nil
	}
	return k.floorGap() != nil
}

// floorGap returns the permanent standby rules that are not satisfied.
func (k *situation) floorGap() []forestall.StandbyRule {
	if k.inOneDomain() {
		return k.permanentRules()
	}
	if k.lacksHotStandby() {
		return k.hotRules()
	}
	return k.unmetRules(func(r forestall.StandbyRule) bool { return r.When.Always })
}

func (k *situation) keepFloor() proposal {
	if k.copies != nil {
		return k.completeTopology()
	}
	rules := k.floorGap()
	p := proposal{act: true, kind: forestall.PreProvision, source: k.copySource(), place: k.placeBy(rules, false), why: k.floorStatus(rules[0]) + k.targetReason()}
	switch {
	case k.commitsBlocked() && k.standbyCount() < k.can.Sync.Standbys:
		p.place, p.why = k.placeReplacement(rules), p.why+"; commits are waiting for one"
	case k.inOneDomain() && k.standbyCount() >= k.floor():
		p.why = "all standbys are in the failure domain of " + string(k.source.ID)
	}
	return k.adoptReplica(p)
}

// predictiveProposal proposes a switchover if the score has reached policy.activate and a
// standby exists, and otherwise a new standby if a standby rule requires one. Policy rules
// that only wait also call it, so that their decisions show the guards of the pending
// operation.
func (k *situation) predictiveProposal() proposal {
	p := proposal{act: k.atRisk() || k.moveDue(), source: k.source, predictive: true}
	if rules := k.triggeredRules(); rules != nil && !k.moveDue() {
		p.kind, p.place = forestall.PreProvision, k.placeForRisk(rules)
		p.source = k.copySource()
		p.why = k.describeScore("preprovision", k.threshold(rules[0]))
		return p
	}
	p.kind, p.dest = forestall.Switchover, k.bestStandby(forestall.Switchover, k.source)
	p.why = k.describeScore("activate", k.pol.Activate)
	if s := k.source.Score; s != nil && !k.scored(k.source) {
		p.why = fmt.Sprintf("the latest report about %s is from %s", k.source.ID, s.At.Format(time.TimeOnly))
	}
	return p
}

// tooLate reports whether a standby is needed but could not be ready before the predicted
// failure.
func (k *situation) tooLate() bool {
	rules := k.triggeredRules()
	return rules != nil && k.placeBy(rules, true).late
}

// waitWithStandby takes no action at an elevated score, and explains the state of the
// standbys.
func (k *situation) waitWithStandby() proposal {
	p := k.predictiveProposal()
	p.act = false
	p.why = k.describeScore("preprovision", k.pol.PreProvision) + "; "
	switch n := len(k.standby); {
	case n > 0:
		p.why += fmt.Sprintf("ready standbys: %s; a switchover starts at score %d", facts.Names(ids(k.standby)), k.pol.Activate)
	case k.standbyCount() > 0:
		p.why += "not ready yet: " + facts.Names(ids(slices.Concat(k.provisioning, k.unready, k.failedStandbys)))
	default:
		p.why += "no standby rule applies at this score"
	}
	return p
}

// unusableStandby returns a standby that has been failed or unready for the hold-down, or a
// resource left behind by an aborted operation. It requires a fresh report about the resource.
func (k *situation) unusableStandby() *Member {
	if !k.mayDiscardData() {
		return nil
	}
	for _, m := range slices.Concat(k.failedStandbys, k.unready) {
		// Keep a database's standby until it has a replacement, if it can be repaired or still
		// receives every commit.
		useful := k.repairable(m) || k.condition(m).Replication == facts.Flushing
		if k.can.HoldsData && m.Role == forestall.RoleStandby && useful && !k.superseded(m) {
			continue
		}
		if m.Claim == "" && k.reportedUnusable(m) && k.unchangedFor(m) >= k.pol.HoldDown.D() {
			return m
		}
	}
	return nil
}

// reportedUnusable reports whether a fresh report shows that m is not ready or fails its
// probes.
func (k *situation) reportedUnusable(m *Member) bool {
	is := k.condition(m)
	return is.Observed && (!is.Ready || is.Failing())
}

func (k *situation) retireFailed() proposal {
	m := k.unusableStandby()
	return proposal{
		act: true, kind: forestall.Deprovision, dest: m,
		why: fmt.Sprintf("standby %s has been unusable for %s: %s", m.ID, k.age(later(m.HealthSince, m.PhaseSince)), cmp.Or(m.Reason, string(m.State()))),
	}
}

// surplus returns a standby to remove: one beyond the required minimum that is no longer
// needed and has been kept for policy.min_keep. The standby that has been ready longest is
// removed last.
func (k *situation) surplus() *Member {
	if !k.stablyHealthy() || len(k.standby) <= k.floor() && len(k.unpromotable) == 0 || k.unitMovesElsewhere() || k.relatedAtRisk() != nil || !k.mayDiscardData() {
		return nil
	}
	if slices.ContainsFunc(k.standby, k.inMaintenance) { // its host may stop at any time
		return nil
	}
	var pick *Member
	for _, m := range k.removable() {
		kept := k.awayFromHome() && k.autoFailback() && m.Environment == k.in.Spec.Home
		if m.Claim != "" || kept || k.requiredByTopology(m) || k.in.Now.Sub(later(m.PhaseSince, m.ReadyAt)) < k.pol.MinKeep.D() {
			continue
		}
		if pick == nil || k.removeBefore(m, pick) {
			pick = m
		}
	}
	return pick
}

func (k *situation) inMaintenance(m *Member) bool {
	return inMaintenance(&m.Resource, k.in.Holds, k.in.Now)
}

// requiredByTopology reports whether m is the last standby in another failure domain, the last
// hot standby, or needed for its datacenter's minimum number of standbys.
func (k *situation) requiredByTopology(m *Member) bool {
	return k.lastRemote(m) || k.lastHot(m) || k.countsPerSite() && k.siteSurplus(k.datacenter(m)) <= 0
}

// removeBefore reports whether surplus standby a should be removed before b. Standbys of an
// old release come first, and then those that became ready last.
func (k *situation) removeBefore(a, b *Member) bool {
	return k.runsOldRelease(a) && !k.runsOldRelease(b) || k.runsOldRelease(a) == k.runsOldRelease(b) && a.ReadyAt.After(b.ReadyAt)
}

// runsOldRelease reports whether m runs another version than all active instances, so that a
// move to it would bring that release back. It is false during a rollout, while the active
// instances differ.
func (k *situation) runsOldRelease(m *Member) bool {
	other := func(m *Member) bool {
		return k.in.Status.Artifact != "" && m.Artifact != k.in.Status.Artifact || m.Revision != k.in.Status.Revision
	}
	return k.multiWriter() && other(m) && !slices.ContainsFunc(k.active, other)
}

// outdatedStandby returns an unclaimed standby that runs an old release.
func (k *situation) outdatedStandby() *Member {
	for _, m := range k.standby {
		if m.Claim == "" && k.runsOldRelease(m) {
			return m
		}
	}
	return nil
}

// replaceOutdated replaces standbys of an old release without reducing the number of standbys.
// It removes one only when there are at least as many standbys of the new release.
func (k *situation) replaceOutdated() proposal {
	m, outdated := k.outdatedStandby(), 0
	for _, s := range k.standby {
		if k.runsOldRelease(s) {
			outdated++
		}
	}
	why := fmt.Sprintf("%s runs release %s, but the active release is %s", m.ID, cmp.Or(m.Artifact, "unknown"), k.in.Status.Artifact)
	if m.Artifact == k.in.Status.Artifact {
		why = fmt.Sprintf("%s runs revision %d, but the active revision is %d", m.ID, m.Revision, k.in.Status.Revision)
	}
	if len(k.standby) >= 2*outdated && len(k.standby) > k.floor() {
		return proposal{act: true, kind: forestall.Deprovision, dest: m, consented: true, why: why}
	}
	return proposal{act: true, kind: forestall.PreProvision, source: k.copySource(), place: k.placeIn(m.Environment, m.Tier), consented: true, why: why}
}

func (k *situation) scaleDown() proposal {
	m := k.surplus()
	return proposal{
		act: true, kind: forestall.Deprovision, dest: m,
		why: fmt.Sprintf("the group has %d standbys and needs %d; %s has been kept for %s, and the score is below the clear threshold %d", len(k.standby), k.floor(), m.ID, k.age(later(m.PhaseSince, m.ReadyAt)), k.pol.Clear),
	}
}

// expiredQuarantine returns a resource that has been in quarantine for policy.min_keep,
// provided that the active instances are healthy.
func (k *situation) expiredQuarantine() *Member {
	for _, m := range k.quarantined {
		if m.Claim == "" && k.stablyHealthy() && k.mayDiscardData() && k.in.Now.Sub(m.PhaseSince) >= k.pol.MinKeep.D() {
			return m
		}
	}
	return nil
}

func (k *situation) retireSource() proposal {
	m := k.expiredQuarantine()
	return proposal{act: true, kind: forestall.Deprovision, dest: m, why: fmt.Sprintf("%s has been in quarantine for %s", m.ID, k.age(m.PhaseSince))}
}

// failbackDue reports whether the policy fails back automatically and the conditions for that
// are met.
func (k *situation) failbackDue() bool {
	home := k.environment(k.in.Spec.Home)
	return k.autoFailback() && k.awayFromHome() && k.stablyHealthy() && home != nil && !home.Storm &&
		k.in.Now.Sub(k.in.Status.MovedAt) >= k.pol.Failback.Soak.D()
}

func (k *situation) provisionAtHome() proposal {
	return proposal{
		act: true, kind: forestall.PreProvision, source: k.copySource(), place: k.placeHome(),
		why: fmt.Sprintf("the group moved away from %s %s ago, and a failback needs a standby there", k.in.Spec.Home, k.age(k.in.Status.MovedAt)),
	}
}

func (k *situation) failback() proposal {
	src := k.failbackSource()
	return proposal{
		act: true, kind: forestall.Failback, source: src, dest: k.bestStandby(forestall.Failback, src, k.in.Spec.Home), predictive: true,
		why: fmt.Sprintf("%s is healthy again, and the group moved away %s ago", k.in.Spec.Home, k.age(k.in.Status.MovedAt)),
	}
}

// drillDue reports whether a drill is due. That is at half of drill_age, which leaves time to
// fix one that fails. A single writer's drill copies its data, so it is planned only if
// automatic predictive moves depend on it.
func (k *situation) drillDue() bool {
	age := k.pol.DrillAge
	needed := k.multiWriter() || k.mayMovePredictively()
	return age != nil && *age > 0 && len(k.standby) > 0 && needed &&
		k.in.Now.Sub(k.in.Status.DrilledAt) > age.D()/2
}

// mayMovePredictively reports whether the single writer is fenceable and healthy, and a
// prediction would move it automatically.
func (k *situation) mayMovePredictively() bool {
	return k.fencing(k.source, nil).Automatic() && k.stablyHealthy() &&
		k.pol.Prediction != "off" && k.autonomy(proposal{kind: forestall.Switchover}) == forestall.Auto
}

func (k *situation) drill() proposal {
	last := "the group has never passed a drill"
	if at := k.in.Status.DrilledAt; !at.IsZero() {
		last = "the last passed drill was " + k.age(at).String() + " ago"
	}
	return proposal{
		act: true, kind: forestall.Drill, dest: k.bestStandby(forestall.Drill, nil),
		why: fmt.Sprintf("%s, more than half of drill_age %s", last, k.pol.DrillAge.Short()),
	}
}

func (k *situation) steady() proposal {
	p := k.predictiveProposal()
	p.act = false
	p.why = k.describeScore("activate", k.pol.Activate)
	for _, m := range k.active {
		if part := k.weightReduction(m); part >= 500 { // smaller reductions are normal
			p.why += fmt.Sprintf("; routers reduced the weight of %[2]s by %[1]s %% because it performs worse than the other instances", pct(part), m.ID)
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
		out[i] = m.ID
	}
	return out
}

func (k *situation) withoutInstance() bool { return k.source == nil }

func (k *situation) needsPermanentStandby() bool {
	return k.lacksPermanentStandby() && !k.riskNotFromHost() && !k.awaitsRejoin()
}

func (k *situation) ignoresRisk() bool      { return k.pol.Prediction == "off" && k.atRisk() }
func (k *situation) unscored() bool         { return !k.scored(k.source) }
func (k *situation) riskUnexplained() bool  { return k.atRisk() && k.cause() != forestall.CauseHost }
func (k *situation) riskNeedsStandby() bool { return k.triggeredRules() != nil }

func riskFrom(cause forestall.CauseClass) func(*situation) bool {
	return func(k *situation) bool { return k.cause() == cause && k.atRisk() }
}

func (k *situation) hasOutdatedStandby() bool {
	return k.outdatedStandby() != nil && k.stablyHealthy() && !k.unitMovesElsewhere()
}

// lacksStandbyAtHome reports whether a failback is due, but has no standby to switch to.
func (k *situation) lacksStandbyAtHome() bool {
	return k.failbackDue() && len(k.standbysIn(k.in.Spec.Home)) == 0
}
