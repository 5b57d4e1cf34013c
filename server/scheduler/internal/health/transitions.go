package health

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// assess returns the resource's next transition, if any. While a resource is being provisioned,
// activated or retired, the running operation changes its state instead.
func (p *assessment) assess() (t fsm.Transition, ok bool) {
	switch p.Phase {
	case forestall.Activating, forestall.Retiring:
	case forestall.Provisioning:
		t = p.readyAgain()
	default:
		if t = p.failure(); t.Trigger == "" {
			t = p.change()
		}
		if t.Trigger == "" {
			t = p.lostReadiness()
		}
	}
	return t, t.Trigger != ""
}

func (p *assessment) to(trigger fsm.Trigger, h forestall.Health, format string, args ...any) fsm.Transition {
	return fsm.Transition{Resource: p.ID, Trigger: trigger, Health: h, Reason: fmt.Sprintf(format, args...)}
}

// failure returns the transition to failed, if the evidence proves a failure.
func (p *assessment) failure() (t fsm.Transition) {
	switch {
	case p.inMaintenance, p.Health == forestall.HealthFailed:
	case p.exited():
		t = p.to(fsm.TriggerFail, forestall.HealthFailed, "its agent reports that all its processes have exited%s", situation.Because(p.seen.Why))
		t.Hard, t.Observers = true, []forestall.NodeID{p.Node}
	case p.runsReadOnly():
		t = p.to(fsm.TriggerFail, forestall.HealthFailed, "it runs, but is read-only")
		t.Hard, t.Observers = true, []forestall.NodeID{p.Node}
	case p.Health != forestall.Healthy && p.failureConfirmed():
		observers := append(slices.Compact(slices.Sorted(slices.Values(p.seen.FailingFrom))), p.seen.Confirmed...)
		t = p.to(fsm.TriggerFail, forestall.HealthFailed, "its probes fail, as observed by %s%s", facts.Names(observers), situation.Because(p.seen.FailureWhy))
		t.Observers = observers
	case p.Health != forestall.Healthy && p.escalation() != "":
		t = p.escalate(p.escalation())
	case p.IsActive() && p.Phase == forestall.Fencing && p.Health == forestall.Unknown && p.notReporting():
		// A primary that is being stopped is not probed, so probe failures cannot mark it as failed.
		t = p.to(fsm.TriggerFail, forestall.HealthFailed, "its node stopped reporting while it was being stopped")
	}
	return t
}

// runsReadOnly reports whether an idle writer runs read-only. The observation must be the settling time
// newer than its last change, which excludes those from before a promotion.
func (p *assessment) runsReadOnly() bool {
	return p.is().Process == facts.ReadOnly && p.Phase == forestall.Steady && p.Claim == "" &&
		p.seen.At.Sub(situation.Later(p.PhaseSince, p.HealthSince)) >= p.settling()
}

// change returns any other change of health.
func (p *assessment) change() (t fsm.Transition) {
	switch {
	case p.Health == forestall.HealthFailed:
		return p.afterFailure()
	case p.Health == forestall.Unknown:
		return p.afterSilence()
	case p.notReporting():
		return p.to(fsm.TriggerExpire, forestall.Unknown, "no reports for %s", facts.EvidenceTTL)
	case p.Health == forestall.Healthy:
		return p.degradation()
	case p.cleared() && p.now.Sub(p.HealthSince) >= p.holdDown().Sub(p.now):
		t = p.to(fsm.TriggerClear, forestall.Healthy, "score %s, below the clear threshold %d for %s", situation.Percent(p.score.Permille), p.policy.Clear, p.policy.HoldDown)
		t.HoldDown = p.holdDown()
	}
	return t
}

// degradation returns the transition of a healthy resource to degraded, if one is due.
func (p *assessment) degradation() (t fsm.Transition) {
	switch {
	case p.inMaintenance:
	case p.is().Impaired && p.seen.Fault != "":
		t = p.to(fsm.TriggerDegrade, forestall.HealthDegraded, "it cannot store writes%s", situation.Because(p.seen.FaultWhy))
	case p.is().Losing, p.is().Impaired && p.seen.Service.MoveHelps:
		t = p.to(fsm.TriggerDegrade, forestall.HealthDegraded, "it %s", p.seen.Service.Describe())
	case p.probesFailing():
		t = p.to(fsm.TriggerDegrade, forestall.HealthDegraded, "probes fail from %s%s", facts.Names(p.seen.FailingFrom), p.livenessNote())
	case p.Claim == "" && p.holdsData && p.notWriting() && p.leaderWarmedUp() && p.now.Sub(situation.Later(p.seen.ReadyAt, p.PhaseSince)) > 2*facts.EvidenceTTL:
		t = p.to(fsm.TriggerDegrade, forestall.HealthDegraded, "running, but not confirmed to accept writes%s", situation.Because(p.seen.Why))
	case p.suspect():
		t = p.to(fsm.TriggerDegrade, forestall.HealthDegraded, "score %s%s", situation.Percent(p.score.Permille), situation.Because(p.score.Why))
		if nearsOwnLimit(p.score) {
			t.Reason, t.Code = fsm.NearsOwnLimit+t.Reason, forestall.ReasonOwnLimit
		}
	}
	return t
}

// afterFailure returns the recovery of a failed resource, if one is due. An operation that has claimed
// the resource changes its state instead.
func (p *assessment) afterFailure() (t fsm.Transition) {
	switch {
	case p.succeedsPrimary() && p.seen.At.After(p.HealthSince):
		t = p.to(fsm.TriggerRecover, forestall.HealthDegraded, "running again, and needed because the primary is down")
	case p.Claim != "", !p.is().Runs(), p.now.Sub(p.HealthSince) < p.settling(), p.escalation() != "":
	case p.cleared():
		t = p.to(fsm.TriggerRecover, forestall.Healthy, "running again, score %s", situation.Percent(p.score.Permille))
		t.HoldDown = p.holdDown()
	case p.usableAgain():
		// Its score is still high. A failed resource would get no standby, and this one urgently needs one.
		t = p.to(fsm.TriggerRecover, forestall.HealthDegraded, "running again but not yet healthy, score %s", situation.Percent(p.score.Permille))
	}
	return t
}

// usableAgain reports whether a failed resource that runs can serve again, whatever its score. Probes
// may still fail from a node that is partitioned from the resource.
func (p *assessment) usableAgain() bool {
	if !p.scored() || p.notWriting() {
		return false
	}
	readyStandby := p.Role == forestall.RoleStandby && p.is().Ready && p.score.Permille < p.policy.Clear*10
	reached := p.is().Reach == facts.PartlyReachable && p.seen.PassesFrom(p.Node) && !p.seen.Unreachable
	return (p.IsActive() || readyStandby) && (p.is().Reach == facts.Reachable || reached || p.is().Reach == facts.Overloaded && !p.seen.Unreachable)
}

// succeedsPrimary reports whether the resource is a running standby that a failover needs.
func (p *assessment) succeedsPrimary() bool {
	return p.neededForFailover && p.is().Runs() && p.seen.ReadOnly && !p.is().Silent && !p.failureConfirmed()
}

// afterSilence returns the health of a resource that reports again. A primary that is starting first
// gets facts.EvidenceTTL to accept writes.
func (p *assessment) afterSilence() (t fsm.Transition) {
	switch {
	case situation.StoppedStandby(&p.Resource) && !p.scored() && p.is().Ready:
		return p.to(fsm.TriggerRecover, forestall.Healthy, "reporting again")
	case !p.scored(), !p.is().Observed, p.exited(), p.notWriting() && p.now.Sub(p.HealthSince) <= facts.EvidenceTTL:
		return t
	case p.probesFailing(), p.is().Losing, p.suspect(), p.notWriting(), p.score.WasDegraded && !situation.BelowClear(p.score, p.policy):
		t = p.to(fsm.TriggerRecover, forestall.HealthDegraded, "reporting again but unhealthy, score %s", situation.Percent(p.score.Permille))
	default:
		t = p.to(fsm.TriggerRecover, forestall.Healthy, "reporting again, score %s", situation.Percent(p.score.Permille))
	}
	t.HoldDown = p.now.Add(p.policy.HoldDown.D())
	return t
}

// lostReadiness returns fsm.TriggerUnready for a standby that has been unready for longer than
// facts.EvidenceTTL. It waits for a new leader's warm-up, because that leader has no readiness
// reports yet and some agents reconnect late. It skips a standby whose primary may be down,
// because the failover needs that standby.
func (p *assessment) lostReadiness() (t fsm.Transition) {
	// A frozen (warm) standby is not probed, so only this check detects that its processes have exited.
	checked := p.Tier == forestall.Hot || p.Tier == forestall.Warm && p.is().Process == facts.Exited
	switch {
	case !checked, p.inMaintenance, p.writerUnconfirmed, p.Claim != "":
	case p.Role != forestall.RoleStandby, p.Phase != forestall.Steady, p.Health == forestall.HealthFailed:
	case p.is().Observed && !p.is().Ready && p.leaderWarmedUp() && p.now.Sub(situation.Later(p.seen.ReadyAt, p.ReadyAt)) > facts.EvidenceTTL:
		t = p.to(fsm.TriggerUnready, "", "not ready for more than %s%s", facts.EvidenceTTL, situation.Because(p.seen.Why))
		t.Phase = forestall.Provisioning
	}
	return t
}

// readyAgain returns fsm.TriggerReady for a standby that has regained its readiness.
func (p *assessment) readyAgain() (t fsm.Transition) {
	switch {
	case p.Role == forestall.RoleStandby && p.Claim == "" && p.is().Ready && facts.Recent(p.seen.ReadyAt, p.now) && !p.exited() && !p.probesFailing():
		t = p.to(fsm.TriggerReady, forestall.Healthy, "ready again")
		t.Role, t.Phase, t.ReadyAt, t.HoldDown = forestall.RoleStandby, forestall.Steady, p.seen.ReadyAt, p.holdDown()
	case p.succeedsPrimary():
		t = p.to(fsm.TriggerReady, "", "has the log of a primary that is down")
		t.ReadyAt = p.seen.At
	}
	return t
}

// FailsAt reports whether the failure detector marks m as failed at now. ignored is true if maintenance
// prevents that.
func FailsAt(m *situation.Member, spec *forestall.GroupSpec, holds []forestall.Hold, now time.Time) (fails, ignored bool) {
	p := newAssessment(m.Resource, spec, situation.View{Seen: map[forestall.ResourceID]situation.Observation{m.ID: *m.Seen}}, holds, now)
	t, _ := p.assess()
	return t.Health == forestall.HealthFailed, p.inMaintenance
}
