package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/scoring/cost"
	"github.com/forestall/forestall/server/internal/facts"
)

// check evaluates one guard for a proposal. It returns the zero Guard if the guard does not apply.
type check func(*situation, proposal) forestall.Guard

// guard builds a Guard. The remedy in lifts is kept only if the guard fails.
func guard(name string, ok bool, value, limit, lifts string) forestall.Guard {
	if ok {
		lifts = ""
	}
	return forestall.Guard{Name: name, OK: ok, Value: value, Limit: limit, Lifts: lifts}
}

const guardAutonomy = "autonomy"

func autonomous(k *situation, p proposal) forestall.Guard {
	a := k.autonomy(p)
	if p.consented && a == forestall.Observe { // any higher autonomy acts, because applying the spec was the consent
		setting := "policy.autonomy"
		if k.pol.AutonomyFor[p.kind] != "" {
			setting += "_for." + string(p.kind)
		}
		return guard(guardAutonomy, false, string(a), "recommend", "set "+setting+" to recommend, approve or auto")
	}
	return guard(guardAutonomy, a == forestall.Auto || a == forestall.Approve, string(a), "approve or auto", fmt.Sprintf("set policy.autonomy_for.%s to approve or auto", p.kind))
}

// breakGlassMember returns the member that an operator promoted with break-glass while the
// servers were unreachable, or nil.
func (k *situation) breakGlassMember() *Member {
	i := slices.IndexFunc(k.in.Members, func(m Member) bool { return m.Seen != nil && m.Seen.Glass != "" })
	if i < 0 {
		return nil
	}
	return &k.in.Members[i]
}

// breakGlassResolved blocks operations after a break-glass promotion. Two primaries may have
// accepted writes, and an operator must choose which writes to keep (docs/adr/0115).
func breakGlassResolved(k *situation, p proposal) forestall.Guard {
	m, group := k.breakGlassMember(), k.in.Spec.ID
	if m == nil {
		return forestall.Guard{}
	}
	choosesPromoted := k.in.Asked != nil && p.dest != nil && p.dest.ID == m.ID
	ok := choosesPromoted && (p.kind == forestall.Failover || p.kind == forestall.Deprovision)
	return guard("break-glass", ok, m.Seen.Glass, "an operator's decision on which writes to keep", fmt.Sprintf(
		"run forestall group failover %s --to %s --accept-data-loss to keep its writes, or forestall group standby remove %s %s to discard them", group, m.ID, group, m.ID))
}

// recoveryAccepted blocks operations after a state recovery, because the stored state may be
// older than the running group (docs/adr/0150).
func recoveryAccepted(k *situation, _ proposal) forestall.Guard {
	if k.in.Status.Recovery == "" {
		return forestall.Guard{}
	}
	return guard("recovery", false, k.in.Status.Recovery, "an operator's acceptance of the running state", "forestall group accept "+string(k.in.Spec.ID))
}

func prediction(k *situation, _ proposal) forestall.Guard {
	return guard("prediction", k.pol.Prediction != "off", k.pol.Prediction, "on", "set policy.prediction to on")
}

// suspicion requires k of the last m scores to reach a threshold: policy.activate for a move,
// and the standby rule's threshold for a new standby.
func suspicion(k *situation, p proposal) forestall.Guard {
	percent := k.pol.Activate
	if p.kind == forestall.PreProvision {
		percent = k.pol.PreProvision
		for i, r := range k.triggeredRules() {
			if t := k.threshold(r); i == 0 || t < percent {
				percent = t
			}
		}
	}
	n := countAtOrAbove(k.source.Score, percent, k.pol.Suspicion.M)
	value := fmt.Sprintf("%d of the last %d s at %d or above", n, k.pol.Suspicion.M, percent)
	if s := k.source.Score; s != nil {
		value += ", now " + pct(s.Permille)
	}
	return guard("suspicion", sustainedAbove(k.source.Score, percent, k.pol.Suspicion), value, fmt.Sprintf("at least %d s", k.pol.Suspicion.K), fmt.Sprintf("the score must be at least %d for %d s", percent, k.pol.Suspicion.K))
}

func freshness(k *situation, _ proposal) forestall.Guard {
	value := "unknown"
	if s := k.source.Score; s != nil {
		value = "the latest report is " + k.in.Now.Sub(s.At).Round(100*time.Millisecond).String() + " old"
		if !validScore(*s) {
			value = "the score is out of range"
		}
	}
	return guard("freshness", k.scored(k.source), value, "a report within the last "+facts.EvidenceTTL.String(), "check the agent of "+string(k.source.ID))
}

func cause(k *situation, p proposal) forestall.Guard {
	if k.observed(k.source) && k.source.Seen.Busy {
		return guard("cause", false, "the server is busy", "host", "wait for the running command to end; a move would abort it")
	}
	if k.cause() == forestall.CauseHost && k.source.Score.AnomalyOnly && p.kind != forestall.PreProvision {
		return guard("cause", false, "anomalies only", "a forecast, errors or failing probes", "check the resource, and switch over manually if a move would help")
	}
	lifts := "check the telemetry; a move would not help"
	switch k.cause() {
	case forestall.CauseWorkload:
		lifts = "reduce the load or add instances; a move would take the problem along"
	case forestall.CausePath:
		lifts = "repair the network path; a move would not help"
	}
	return guard("cause", k.cause() == forestall.CauseHost, cmp.Or(string(k.cause()), "unknown"), "host", lifts)
}

func operation(k *situation, p proposal) forestall.Guard {
	op := k.in.Status.Operation
	switch {
	case op == nil:
		return guard("operation", true, "none", "one operation at a time", "")
	case k.suspends(op, p):
		return guard("operation", true, "rollout "+string(op.ID)+" will be suspended", "one operation at a time", "")
	case p.act && k.yieldsTo(op, p) && (k.autonomy(p) == forestall.Auto || op.Kind == forestall.Remedy):
		return guard("operation", true, string(op.Kind)+" "+string(op.ID)+" will be cancelled", "one operation at a time", "")
	}
	lifts := "wait for the end of " + string(op.ID)
	if k.in.Asked != nil && !op.NoReturn {
		lifts += ", or run forestall operation cancel " + string(op.ID)
	}
	if op.State == forestall.AwaitingApproval {
		lifts = "forestall operation approve " + string(op.ID) + ", or cancel it"
	}
	return guard("operation", false, string(op.Kind)+" "+string(op.ID), "one operation at a time", lifts)
}

func coolDown(k *situation, _ proposal) forestall.Guard {
	until := k.in.Status.CoolDownUntil
	left := max(0, until.Sub(k.in.Now))
	return guard("cool-down", left == 0, left.Round(time.Second).String()+" left", k.pol.CoolDown.Short()+" since the last move", "wait until the cool-down ends at "+until.UTC().Format(time.RFC3339)+", or start the operation manually")
}

// retryAfter is the delay after the first failed attempt. It doubles with each further
// failure, up to maxRetryDelay. Moves start with the hold-down instead, because a destination
// that failed needs time to recover.
const retryAfter = 5 * time.Second

// retryWithin is the minimum time for which a failed attempt is remembered, and the lowest cap
// on the retry delay. It prevents a retry loop when the cool-down is short.
const retryWithin = time.Minute

// maxRetryDelay returns the longest delay between attempts, which is also how long an
// operator's cancellation suppresses a proposal. It is the cool-down or, for drills, the
// interval at which they are due if that is longer.
func maxRetryDelay(kind forestall.OperationKind, p forestall.Policy) time.Duration {
	if kind == forestall.Drill && p.DrillAge != nil {
		return max(p.CoolDown.D(), p.DrillAge.D()/2)
	}
	return p.CoolDown.D()
}

// retry backs off after failed attempts, and keeps an operator's cancellation in effect.
func retry(k *situation, p proposal) forestall.Guard {
	a, full := k.attempt(p.kind), maxRetryDelay(p.kind, k.pol)
	ago := k.in.Now.Sub(a.EndedAt)
	upkeep := p.kind == forestall.PreProvision || p.kind == forestall.Deprovision
	if upkeep && k.failed() && a.EndedAt.Before(k.source.HealthSince) {
		return guard("retry", true, "no attempt since the failure", "", "")
	}
	if p.kind == forestall.Restart && len(k.active) > 1 && !a.Refused { // each instance has its own delay
		ago = k.in.Now.Sub(p.source.RestartedAt)
	}
	if a.Refused {
		return guard("retry", ago >= full, "cancelled by an operator "+ago.Round(time.Second).String()+" ago", full.String(), "wait, or start the operation manually")
	}
	if a.Failures == 0 {
		return guard("retry", true, "no failed attempt", "", "")
	}
	full = max(full, retryWithin)
	wait := retryAfter
	switch p.kind {
	case forestall.Switchover, forestall.Failback, forestall.Migrate:
		wait = max(wait, k.pol.HoldDown.D())
	case forestall.Drill: // only the drill itself is delayed
		wait = k.pol.CoolDown.D()
	default:
		if k.can.FixedMembers { // adoption is cheap, and should follow soon after a repair
			full = retryWithin
		}
	}
	if p.kind == forestall.Failover || p.kind == forestall.Restart || upkeep && k.failed() { // the group is down meanwhile
		full = outageDelayMax
	}
	wait = min(wait<<min(a.Failures-1, 10), max(full, wait))
	if p.kind == forestall.PreProvision && k.commitsBlocked() { // the delay grows only when a new copy on that node has failed too
		wait = min(retryAfter<<min(max(k.failuresOnNodeOf(p)-rejoinTries, 0), 10), outageDelayMax)
	}
	return guard("retry", ago >= wait, fmt.Sprintf("consecutive failed attempts: %d, the last %s ago", a.Failures, ago.Round(time.Second)), wait.String()+" since the last attempt", "wait for the next retry, or fix the last error"+because(a.Why))
}

func hold(k *situation, p proposal) forestall.Guard {
	h := k.holdOn(p.source, p.dest)
	if h == nil && p.place != nil {
		h = k.holdOnNode(p.place.env, p.place.node)
	}
	if h == nil {
		return guard("hold", true, "none", "none", "")
	}
	return guard("hold", false, fmt.Sprintf("%s of %s by %s: %s", h.Mode, strings.TrimSpace(string(h.Scope)+" "+h.Name), h.Actor, h.Reason), "none", "turn off the "+string(h.Mode))
}

func window(k *situation, _ proposal) forestall.Guard {
	if len(k.pol.Windows) == 0 && k.pol.Failback.Mode != "scheduled" {
		return guard("window", true, "always", "", "")
	}
	var all []string
	open := false
	for _, w := range k.pol.Windows {
		_, _, now := w.Open(k.in.Now)
		open = open || now
		all = append(all, w.String())
	}
	limit := cmp.Or(strings.Join(all, "; "), "a time window, but none is configured")
	return guard("window", open, strings.ToLower(k.in.Now.UTC().Format("Mon 15:04")), limit, "wait for the next window (UTC), or change policy.windows")
}

func storm(k *situation, p proposal) forestall.Guard {
	for _, env := range []forestall.EnvironmentID{envOf(cmp.Or(p.source, k.source)), target(p)} {
		if e := k.environment(env); e != nil && e.Storm {
			return guard("storm", false, "storm mode in "+string(env), "none", "wait until its resources have been stable for "+forestall.Duration(stormWindow).Short()+", or run forestall storm clear "+string(env))
		}
	}
	return guard("storm", true, "none", "none", "")
}

func envOf(m *Member) forestall.EnvironmentID {
	if m == nil {
		return ""
	}
	return m.Environment
}

func target(p proposal) forestall.EnvironmentID {
	if p.place != nil {
		return p.place.env
	}
	return envOf(p.dest)
}

// budgetDomain limits the concurrent predictive operations in the source's environment. Like
// the other budget guards, it counts the proposed operation too.
func budgetDomain(k *situation, p proposal) forestall.Guard {
	env := cmp.Or(envOf(p.source), k.in.Spec.Home)
	return budget("budget-domain", k.in.Budgets.PredictiveIn[env]+1, domainLimit, "predictive operations in "+string(env))
}

func budgetFleet(k *situation, _ proposal) forestall.Guard {
	return budget("budget-fleet", k.in.Budgets.Predictive+1, predictiveLimit(k.in.Budgets.Fleet), "predictive operations in the fleet")
}

// budgetDrill limits concurrent drills, so that they do not load all hosts of a failure domain
// at once. Drills use none of the state machine's budgets, so they never delay a move.
func budgetDrill(k *situation, p proposal) forestall.Guard {
	env := envOf(p.dest)
	return budget("budget-drill", k.in.Budgets.DrillsIn[env]+1, domainLimit, "drills in "+string(env))
}

// allHealthy allows a drill only while all of the group's resources are healthy.
func allHealthy(k *situation, _ proposal) forestall.Guard {
	limit := fmt.Sprintf("all resources healthy, and active ones below the clear threshold %d for %s", k.pol.Clear, k.pol.HoldDown)
	for _, m := range slices.Concat(k.active, k.standby, k.failedStandbys, k.unready) {
		if m.Health != forestall.Healthy || m.Phase != forestall.Steady {
			return guard("all-well", false, fmt.Sprintf("%s is %s", m.ID, m.State()), limit, "wait until it recovers")
		}
	}
	value := "the score is not known"
	if k.scored(k.source) {
		value = "score " + pct(k.source.Score.Permille)
	}
	return guard("all-well", k.stablyHealthy(), value, limit, "wait until the score stays low")
}

func budget(name string, after, limit int, what string) forestall.Guard {
	return guard(name, after <= limit, fmt.Sprintf("%s, including this one: %d", what, after), fmt.Sprint("at most ", limit), "wait for another operation to end")
}

// stillFailing is the guard that requires fresh evidence that the source is still failing.
func stillFailing(k *situation, p proposal) forestall.Guard {
	m := p.source
	if p.kind == forestall.PreProvision { // p.source is the instance to copy from, not the failed one
		m = k.source
	}
	value, ok := "no recent reports", true
	switch is := k.condition(m); {
	case m == nil:
		return guard("still-failing", true, "the group has no active instance", "", "")
	case is.Reach == facts.Isolated:
		value = "unreachable from " + facts.Names(slices.Concat(m.Seen.FailingFrom, m.Seen.Confirmed))
	case k.stuckStarting(m):
		value = "it does not accept writes after its restart"
	case is.Process == facts.Exited:
		value = "all its processes have exited"
	case is.Reach == facts.Reachable, is.Reach == facts.PartlyReachable:
		value, ok = "probes pass from "+facts.Names(m.Seen.PassingFrom), false
	case is.Process == facts.ReadOnly:
		value = "it is running but read-only"
	case is.Failing():
		value = "probes fail from " + facts.Names(m.Seen.FailingFrom)
	default:
		ok = false
	}
	return guard("still-failing", ok, value, "a failure observed within "+facts.EvidenceTTL.String(), "wait until probes confirm the failure or the resource recovers, or fail over manually")
}

// negateUnless returns word if ok is true, and otherwise "not " followed by word.
func negateUnless(ok bool, word string) string {
	if ok {
		return word
	}
	return "not " + word
}

// recentlyDrilled requires a passed drill within policy.drill_age. It applies only under
// autonomy auto, because otherwise an operator reviews the move.
func recentlyDrilled(k *situation, p proposal) forestall.Guard {
	age := k.pol.DrillAge
	if k.autonomy(p) != forestall.Auto || age == nil || *age == 0 {
		return guard("drill-age", true, "not required", "", "")
	}
	value := "never"
	at := k.in.Status.DrilledAt
	ok := !at.IsZero() && k.in.Now.Sub(at) <= age.D()
	if !at.IsZero() {
		value = k.age(at).String() + " ago"
	}
	// Exempt a standby that was provisioned for a predicted failure. Only healthy groups are
	// drilled, so a group without a permanent standby could never pass this guard.
	if !ok && p.dest != nil && p.dest.OnDemand {
		return guard("drill-age", true, fmt.Sprintf("not required: %s was provisioned for a predicted failure", p.dest.ID), "", "")
	}
	return guard("drill-age", ok, value, "a passed drill within "+age.Short(), "run forestall group drill "+string(k.in.Spec.ID))
}

func benefit(k *situation, p proposal) forestall.Guard {
	b, c := k.benefitAndCost(p)
	return guard("benefit", cost.Worth(b, c), fmt.Sprintf("expected to save %s", b), fmt.Sprintf("more than the cost of %s", c), "wait for a higher score, or adjust policy.benefit")
}

// blocks reports whether g applies and fails.
func blocks(g forestall.Guard) bool { return g.Name != "" && !g.OK }

// only returns a guard that applies only under a condition.
func only(applies func(*situation, proposal) bool, c check) check {
	return func(k *situation, p proposal) forestall.Guard {
		if !applies(k, p) {
			return forestall.Guard{}
		}
		return c(k, p)
	}
}
