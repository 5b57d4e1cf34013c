package guards

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/scoring/cost"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// BackOff delays a failover if the previous failovers did not fix the fault. A lost host and a
// crashed database are always replaced at once.
func BackOff(k *situation.Group, p situation.Proposal) forestall.Guard {
	const name = "failover-backoff"
	m := p.Source
	s := cmp.Or(m, &situation.Member{}).Relapses
	delay := s.Delay()
	if s.Failovers > 0 && k.Running(m) && p.Destination != nil && p.Destination.Tier != forestall.Hot {
		delay = max(delay, situation.HangDelayFirst) // no probe can show that this destination is better
	}
	if s.Failovers > 0 && k.SharesHang(m) {
		delay = max(delay, k.DependencyWait(s.Failovers-1))
	}
	if delay == 0 {
		return situation.NewGuard(name, true, "no repeated failovers", "", "")
	}
	if k.CutOff(m) || m.Seen == nil || k.Can.HoldsData && k.Condition(m).Down() {
		return situation.NewGuard(name, true, "not applied to a lost or isolated host, or a crashed database", "", "")
	}
	return situation.NewGuard(name, k.In.Now.Sub(s.FailedOverAt) >= delay, fmt.Sprintf("consecutive failovers: %d, the last %s ago", s.Failovers, k.Age(s.FailedOverAt)), delay.String()+" since the last failover",
		"check the dependencies that all instances share, or run forestall group failover "+string(k.In.Spec.ID))
}

// Check evaluates one guard for a proposal. It returns the zero Guard if the guard does not apply.
type Check func(*situation.Group, situation.Proposal) forestall.Guard

func Autonomous(k *situation.Group, p situation.Proposal) forestall.Guard {
	a := k.Autonomy(p)
	if p.Consented && a == forestall.Observe { // any higher autonomy acts, because applying the spec was the consent
		setting := "policy.autonomy"
		if k.Policy.AutonomyFor[p.Kind] != "" {
			setting += "_for." + string(p.Kind)
		}
		return situation.NewGuard(situation.GuardAutonomy, false, string(a), "recommend", "set "+setting+" to recommend, approve or auto")
	}
	return situation.NewGuard(situation.GuardAutonomy, a == forestall.Auto || a == forestall.Approve, string(a), "approve or auto", fmt.Sprintf("set policy.autonomy_for.%s to approve or auto", p.Kind))
}

// breakGlassMember returns the member that an operator promoted with break-glass while the
// servers were unreachable, or nil.
func breakGlassMember(k *situation.Group) *situation.Member {
	i := slices.IndexFunc(k.In.Members, func(m situation.Member) bool { return m.Seen != nil && m.Seen.Glass != "" })
	if i < 0 {
		return nil
	}
	return &k.In.Members[i]
}

// BreakGlassResolved blocks operations after a break-glass promotion. Two primaries may have
// accepted writes, and an operator must choose which writes to keep (docs/adr/0115).
func BreakGlassResolved(k *situation.Group, p situation.Proposal) forestall.Guard {
	m, group := breakGlassMember(k), k.In.Spec.ID
	if m == nil {
		return forestall.Guard{}
	}
	choosesPromoted := k.In.Asked != nil && p.Destination != nil && p.Destination.ID == m.ID
	ok := choosesPromoted && (p.Kind == forestall.Failover || p.Kind == forestall.Deprovision)
	return situation.NewGuard("break-glass", ok, m.Seen.Glass, "an operator's decision on which writes to keep", fmt.Sprintf(
		"run forestall group failover %s --to %s --accept-data-loss to keep its writes, or forestall group standby remove %s %s to discard them", group, m.ID, group, m.ID))
}

// RecoveryAccepted blocks operations after a state recovery, because the stored state may be
// older than the running group (docs/adr/0150).
func RecoveryAccepted(k *situation.Group, _ situation.Proposal) forestall.Guard {
	if k.In.Status.Recovery == "" {
		return forestall.Guard{}
	}
	return situation.NewGuard("recovery", false, k.In.Status.Recovery, "an operator's acceptance of the running state", "forestall group accept "+string(k.In.Spec.ID))
}

func Prediction(k *situation.Group, _ situation.Proposal) forestall.Guard {
	return situation.NewGuard("prediction", k.Policy.Prediction != "off", k.Policy.Prediction, "on", "set policy.prediction to on")
}

// Suspicion requires k of the last m scores to reach a threshold: policy.activate for a move,
// and the standby rule's threshold for a new standby.
func Suspicion(k *situation.Group, p situation.Proposal) forestall.Guard {
	percent := k.Policy.Activate
	if p.Kind == forestall.PreProvision {
		percent = k.Policy.PreProvision
		for i, r := range k.TriggeredRules() {
			if t := k.Threshold(r); i == 0 || t < percent {
				percent = t
			}
		}
	}
	n := situation.CountAtOrAbove(k.Source.Score, percent, k.Policy.Suspicion.M)
	value := fmt.Sprintf("%d of the last %d s at %d or above", n, k.Policy.Suspicion.M, percent)
	if s := k.Source.Score; s != nil {
		value += ", now " + situation.Percent(s.Permille)
	}
	return situation.NewGuard("suspicion", situation.SustainedAbove(k.Source.Score, percent, k.Policy.Suspicion), value, fmt.Sprintf("at least %d s", k.Policy.Suspicion.K), fmt.Sprintf("the score must be at least %d for %d s", percent, k.Policy.Suspicion.K))
}

func Freshness(k *situation.Group, _ situation.Proposal) forestall.Guard {
	value := "unknown"
	if s := k.Source.Score; s != nil {
		value = "the latest report is " + k.In.Now.Sub(s.At).Round(100*time.Millisecond).String() + " old"
		if !situation.ValidScore(*s) {
			value = "the score is out of range"
		}
	}
	return situation.NewGuard("freshness", k.Scored(k.Source), value, "a report within the last "+facts.EvidenceTTL.String(), "check the agent of "+string(k.Source.ID))
}

func Operation(k *situation.Group, p situation.Proposal) forestall.Guard {
	op := k.In.Status.Operation
	switch {
	case op == nil:
		return situation.NewGuard("operation", true, "none", "one operation at a time", "")
	case k.Suspends(op, p):
		return situation.NewGuard("operation", true, "rollout "+string(op.ID)+" will be suspended", "one operation at a time", "")
	case p.Act && k.YieldsTo(op, p) && (k.Autonomy(p) == forestall.Auto || op.Kind == forestall.Remedy):
		return situation.NewGuard("operation", true, string(op.Kind)+" "+string(op.ID)+" will be cancelled", "one operation at a time", "")
	}
	lifts := "wait for the end of " + string(op.ID)
	if k.In.Asked != nil && !op.NoReturn {
		lifts += ", or run forestall operation cancel " + string(op.ID)
	}
	if op.State == forestall.AwaitingApproval {
		lifts = "forestall operation approve " + string(op.ID) + ", or cancel it"
	}
	return situation.NewGuard("operation", false, string(op.Kind)+" "+string(op.ID), "one operation at a time", lifts)
}

func CoolDown(k *situation.Group, _ situation.Proposal) forestall.Guard {
	until := k.In.Status.CoolDownUntil
	left := max(0, until.Sub(k.In.Now))
	return situation.NewGuard("cool-down", left == 0, left.Round(time.Second).String()+" left", k.Policy.CoolDown.Short()+" since the last move", "wait until the cool-down ends at "+until.UTC().Format(time.RFC3339)+", or start the operation manually")
}

// Retry backs off after failed attempts, and keeps an operator's cancellation in effect.
func Retry(k *situation.Group, p situation.Proposal) forestall.Guard {
	a, full := k.Attempt(p.Kind), situation.MaxRetryDelay(p.Kind, k.Policy)
	ago := k.In.Now.Sub(a.EndedAt)
	upkeep := p.Kind == forestall.PreProvision || p.Kind == forestall.Deprovision
	if upkeep && k.Failed() && a.EndedAt.Before(k.Source.HealthSince) {
		return situation.NewGuard("retry", true, "no attempt since the failure", "", "")
	}
	if p.Kind == forestall.Restart && len(k.Active) > 1 && !a.Refused { // each instance has its own delay
		ago = k.In.Now.Sub(p.Source.RestartedAt)
	}
	if m := p.Destination; p.Kind == forestall.PreProvision && m != nil && k.RepairDelay(m) > 0 {
		return situation.NewGuard("retry", false, fmt.Sprintf("consecutive failed attempts: %d, cause: %s", m.Repair.Failures, m.Repair.Cause),
			"a further "+k.RepairDelay(m).Round(time.Second).String(), cmp.Or(m.Repair.Remedy, "wait for the next retry")+"; the last error was: "+m.Repair.Error)
	}
	if a.Refused {
		return situation.NewGuard("retry", ago >= full, "cancelled by an operator "+ago.Round(time.Second).String()+" ago", full.String(), "wait, or start the operation manually")
	}
	if !k.RepeatsFailure(p) {
		return situation.NewGuard("retry", true, "no failed attempt", "", "")
	}
	full = max(full, situation.RetryWithin)
	wait := situation.RetryAfter
	switch p.Kind {
	case forestall.Switchover, forestall.Failback, forestall.Migrate:
		wait = max(wait, k.Policy.HoldDown.D())
	case forestall.Drill: // only the drill itself is delayed
		wait = k.Policy.CoolDown.D()
	default:
		if k.Can.FixedMembers { // adoption is cheap, and should follow soon after a repair
			full = situation.RetryWithin
		}
	}
	if p.Kind == forestall.Failover || p.Kind == forestall.Restart || upkeep && k.Failed() { // the group is down meanwhile
		full = situation.OutageDelayMax
	}
	if p.Repair && k.Condition(p.Source).Losing {
		wait, full = situation.RetryAfter, situation.OutageDelayMax
	}
	wait = min(wait<<min(a.Failures-1, 10), max(full, wait))
	if p.Repair && p.Kind == forestall.Migrate && a.Failures < facts.MigrationAttempts && k.LosesOnLink(p.Source) {
		wait = 0 // a flapping link has only just returned
	}
	if p.Kind == forestall.PreProvision && k.CommitsBlocked() { // the delay grows only when a new copy on that node has failed too
		wait = min(situation.RetryAfter<<min(max(k.FailuresOnNodeOf(p)-situation.RejoinTries, 0), 10), situation.OutageDelayMax)
	}
	return situation.NewGuard("retry", ago >= wait, fmt.Sprintf("consecutive failed attempts: %d, the last %s ago", a.Failures, ago.Round(time.Second)), wait.String()+" since the last attempt", "wait for the next retry, or fix the last error"+situation.Because(a.Why))
}

func Hold(k *situation.Group, p situation.Proposal) forestall.Guard {
	h := k.HoldOn(p.Source, p.Destination)
	if h == nil && p.Place != nil {
		h = k.HoldOnNode(p.Place.Environment, p.Place.Node)
	}
	if h == nil {
		return situation.NewGuard("hold", true, "none", "none", "")
	}
	return situation.NewGuard("hold", false, fmt.Sprintf("%s of %s by %s: %s", h.Mode, strings.TrimSpace(string(h.Scope)+" "+h.Name), h.Actor, h.Reason), "none", "turn off the "+string(h.Mode))
}

func Window(k *situation.Group, _ situation.Proposal) forestall.Guard {
	if len(k.Policy.Windows) == 0 && k.Policy.Failback.Mode != "scheduled" {
		return situation.NewGuard("window", true, "always", "", "")
	}
	var all []string
	open := false
	for _, w := range k.Policy.Windows {
		_, _, now := w.Open(k.In.Now)
		open = open || now
		all = append(all, w.String())
	}
	limit := cmp.Or(strings.Join(all, "; "), "a time window, but none is configured")
	return situation.NewGuard("window", open, strings.ToLower(k.In.Now.UTC().Format("Mon 15:04")), limit, "wait for the next window (UTC), or change policy.windows")
}

func Storm(k *situation.Group, p situation.Proposal) forestall.Guard {
	for _, env := range []forestall.EnvironmentID{situation.EnvOf(cmp.Or(p.Source, k.Source)), situation.Target(p)} {
		if e := k.Environment(env); e != nil && e.Storm {
			return situation.NewGuard("storm", false, "storm mode in "+string(env), "none", "wait until its resources have been stable for "+forestall.Duration(situation.StormWindow).Short()+", or run forestall storm clear "+string(env))
		}
	}
	return situation.NewGuard("storm", true, "none", "none", "")
}

// BudgetDomain limits the concurrent predictive operations in the source's environment. Like
// the other budget guards, it counts the proposed operation too.
func BudgetDomain(k *situation.Group, p situation.Proposal) forestall.Guard {
	env := cmp.Or(situation.EnvOf(p.Source), k.In.Spec.Home)
	return predictiveBudget(k, p, "budget-domain", k.In.Budgets.PredictiveIn[env], domainLimit, string(env))
}

func BudgetFleet(k *situation.Group, p situation.Proposal) forestall.Guard {
	return predictiveBudget(k, p, "budget-fleet", k.In.Budgets.Predictive, predictiveLimit(k.In.Budgets.Fleet), "the fleet")
}

// BudgetDrill limits concurrent drills, so that they do not load all hosts of a failure domain
// at once. Drills use none of the state machine's budgets, so they never delay a move.
func BudgetDrill(k *situation.Group, p situation.Proposal) forestall.Guard {
	env := situation.EnvOf(p.Destination)
	return budget("budget-drill", k.In.Budgets.DrillsIn[env]+1, domainLimit, "drills in "+string(env))
}

// AllHealthy allows a drill only while all of the group's resources are healthy.
func AllHealthy(k *situation.Group, _ situation.Proposal) forestall.Guard {
	limit := fmt.Sprintf("all resources healthy, and active ones below the clear threshold %d for %s", k.Policy.Clear, k.Policy.HoldDown)
	for _, m := range slices.Concat(k.Active, k.Standbys, k.FailedStandbys, k.Unready) {
		if m.Health != forestall.Healthy || m.Phase != forestall.Steady {
			return situation.NewGuard("all-well", false, fmt.Sprintf("%s is %s", m.ID, m.State()), limit, "wait until it recovers")
		}
	}
	value := "the score is not known"
	if k.Scored(k.Source) {
		value = "score " + situation.Percent(k.Source.Score.Permille)
	}
	return situation.NewGuard("all-well", k.StablyHealthy(), value, limit, "wait until the score stays low")
}

func budget(name string, after, limit int, what string) forestall.Guard {
	return situation.NewGuard(name, after <= limit, fmt.Sprintf("%s, including this one: %d", what, after), fmt.Sprint("at most ", limit), "wait for another operation to end")
}

// StillFailing is the guard that requires fresh evidence that the source is still failing.
func StillFailing(k *situation.Group, p situation.Proposal) forestall.Guard {
	m := p.Source
	if p.Kind == forestall.PreProvision { // p.Source is the instance to copy from, not the failed one
		m = k.Source
	}
	value, ok := "no recent reports", true
	switch is := k.Condition(m); {
	case m == nil:
		return situation.NewGuard("still-failing", true, "the group has no active instance", "", "")
	case is.Reach == facts.Isolated:
		value = "unreachable from " + facts.Names(slices.Concat(m.Seen.FailingFrom, m.Seen.Confirmed))
	case k.StuckStarting(m):
		value = "it does not accept writes after its restart"
	case is.Process == facts.Exited:
		value = "all its processes have exited"
	case is.Losing:
		value = "it " + m.Seen.Service.Describe()
	case is.Reach == facts.Reachable, is.Reach == facts.PartlyReachable:
		value, ok = "probes pass from "+facts.Names(m.Seen.PassingFrom), false
	case is.Process == facts.ReadOnly:
		value = "it is running but read-only"
	case is.Reach == facts.Overloaded && !m.Seen.Unreachable:
		value, ok = "it is slow, but completes work", false
	case is.Failing():
		value = "probes fail from " + facts.Names(m.Seen.FailingFrom)
	default:
		ok = false
	}
	return situation.NewGuard("still-failing", ok, value, "a failure observed within "+facts.EvidenceTTL.String(), "wait until probes confirm the failure or the resource recovers, or fail over manually")
}

// RecentlyDrilled requires a passed drill within policy.drill_age. It applies only under
// autonomy auto, because otherwise an operator reviews the move.
func RecentlyDrilled(k *situation.Group, p situation.Proposal) forestall.Guard {
	age := k.Policy.DrillAge
	if k.Autonomy(p) != forestall.Auto || age == nil || *age == 0 {
		return situation.NewGuard("drill-age", true, "not required", "", "")
	}
	value := "never"
	at := k.In.Status.DrilledAt
	ok := !at.IsZero() && k.In.Now.Sub(at) <= age.D()
	if !at.IsZero() {
		value = k.Age(at).String() + " ago"
	}
	// Exempt a standby that was provisioned for a predicted failure. Only healthy groups are
	// drilled, so a group without a permanent standby could never pass this guard.
	if !ok && p.Destination != nil && p.Destination.OnDemand {
		return situation.NewGuard("drill-age", true, fmt.Sprintf("not required: %s was provisioned for a predicted failure", p.Destination.ID), "", "")
	}
	return situation.NewGuard("drill-age", ok, value, "a passed drill within "+age.Short(), "run forestall group drill "+string(k.In.Spec.ID))
}

func Benefit(k *situation.Group, p situation.Proposal) forestall.Guard {
	b, c := k.BenefitAndCost(p)
	return situation.NewGuard("benefit", cost.Worth(b, c), fmt.Sprintf("expected to save %s", b), fmt.Sprintf("more than the cost of %s", c), "wait for a higher score, or adjust policy.benefit")
}

// Only returns a guard that applies only under a condition.
func Only(applies func(*situation.Group, situation.Proposal) bool, c Check) Check {
	return func(k *situation.Group, p situation.Proposal) forestall.Guard {
		if !applies(k, p) {
			return forestall.Guard{}
		}
		return c(k, p)
	}
}

// StillNeeded requires fresh evidence for a new instance or standby, unless the spec itself asks for it.
func StillNeeded(k *situation.Group, p situation.Proposal) forestall.Guard {
	switch {
	case k.Failed(), k.Source == nil:
		return StillFailing(k, p)
	case p.Consented:
		return forestall.Guard{}
	}
	return Freshness(k, p)
}

// predictiveLimit returns the number of concurrent predictive operations allowed: a
// share of the fleet, but at least 1.
func predictiveLimit(fleet int) int { return max(1, fleet*2/100) }

// domainLimit is how many predictive operations may leave one environment at a time.
const domainLimit = 1
