package diagnosis

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// Names of alerts.
const (
	groupDown      = "GroupDown"
	writesWait     = "WritesWait"
	noStandbyReady = "NoStandbyReady"
	routeNotServed = "RouteNotServed"
	overloaded     = "GroupOverloaded"
)

// restated lists the alerts that only repeat a part of the diagnosis.
var restated = []string{groupDown, "InstanceUnhealthy", "Recommendation", "ApprovalWanted", "FailureNotAverted", "GroupUnprotected"}

// findFaults sets the group's faults and risks.
func (k *group) findFaults() {
	var lesser []problem.Problem
	for i := range k.resources {
		r := &k.resources[i]
		seen := k.View.Seen[r.ID]
		if seen.StandsIn {
			k.serving++
		}
		if !r.IsActive() || r.Stopped && k.op.ID != "" || fsm.Restarting(k.op) == r.ID && r.Health != forestall.HealthFailed {
			continue
		}
		k.active++
		switch serves, fault := activeFault(r, &seen, k.Now); {
		case !serves:
			k.faults = append(k.faults, fault)
		case fault.Kind != "":
			k.serving, lesser = k.serving+1, append(lesser, fault)
		default:
			k.serving++
			if k.Evidence == nil {
				continue
			}
			if risk, ok := Risk(k.Evidence, r, k.policy, k.Now); ok {
				k.risks = append(k.risks, risk)
			}
		}
	}
	k.faults = append(k.faults, lesser...)
	if k.serving < k.Spec.WithDefaults().Instances {
		k.failure = k.lastFailedStart()
	}
	if k.active == 0 && k.serving == 0 && (len(k.Route.Endpoints) > 0 && k.op.Kind != forestall.RollingRestart && !isPlanned(k.op) || k.failure != nil) {
		k.faults = append(k.faults, k.lastFailure())
	}
	k.shared = k.sharedCause()
}

// isPlanned reports whether op stops an instance that works.
func isPlanned(op forestall.Operation) bool {
	return op.ID != "" && !op.Escalated && op.Kind != forestall.Failover && op.Kind != forestall.Restart && op.Kind != forestall.PreProvision
}

// activeFault is facts.Serves, which also reports an agent's silence.
func activeFault(r *forestall.Resource, seen *facts.Observation, now time.Time) (serves bool, fault problem.Problem) {
	serves, fault = facts.Serves(r, seen, now)
	if fault.Kind == "" && (seen.Silent || r.Health == forestall.Unknown && !r.Stopped && r.Phase == forestall.Steady) {
		fault = problem.Problem{Kind: problem.NotReporting, Subject: string(r.ID), Node: string(r.Node)}
		if r.Health == forestall.Unknown {
			fault.Since = r.HealthSince
		}
	}
	return serves, fault
}

// lastFailure returns the fault of the resource that failed last, for a group without an active instance.
func (k *group) lastFailure() problem.Problem {
	var last *forestall.Resource
	for i := range k.resources {
		if r := &k.resources[i]; r.Health == forestall.HealthFailed && (last == nil || r.ID == k.op.Source || last.ID != k.op.Source && r.HealthSince.After(last.HealthSince)) {
			last = r
		}
	}
	if last == nil {
		return problem.Problem{Kind: problem.NoInstance, Subject: string(k.id)}
	}
	seen := k.View.Seen[last.ID]
	return facts.FailureOf(last, &seen, k.Now)
}

// lastFailedStart returns the latest attempt to give the group an instance, if that has failed.
func (k *group) lastFailedStart() *problem.Problem {
	var last forestall.Operation
	for op := range k.State.History(k.id) {
		starts := op.Kind == forestall.Restart || op.Kind == forestall.Failover || op.Kind == forestall.PreProvision || op.Kind == forestall.StartVM
		if starts && op.State.Final() && op.State != forestall.Cancelled {
			last = op
		}
	}
	if last.Error == "" || last.State == forestall.Succeeded || last.Code != "" {
		return nil
	}
	for _, r := range k.resources {
		if r.IsActive() && r.Health == forestall.HealthFailed && r.HealthSince.After(last.EndedAt) && len(k.faults) > 0 && k.Now.Sub(last.EndedAt) > time.Minute {
			return nil // it belongs to an earlier incident
		}
	}
	return new(FailedOperation(last))
}

// FailedOperation describes an operation that has failed or was rolled back.
func FailedOperation(op forestall.Operation) problem.Problem {
	p := problem.Problem{
		Kind: problem.OperationFailed, Name: string(op.Kind), Subject: string(cmp.Or(op.Source, op.Destination)), Since: op.EndedAt, Detail: op.Error,
		Note: problem.Gist(op.Error),
	}
	if op.Kind == forestall.PreProvision {
		p.Subject = string(op.Destination)
	}
	if exit := problem.Exit(op.Error); exit != "" {
		p.Note = "the program " + exit + " during its start"
	}
	p.Subject = cmp.Or(p.Subject, string(op.Group))
	return p
}

// sharedCause returns a cause that no repair of an instance would remove, or nil.
func (k *group) sharedCause() *problem.Problem {
	responds := func(p problem.Problem) bool {
		return p.Kind == problem.LosesWork || p.Kind == problem.ProbeFails && (p.Failure == forestall.ProbeWrongResponse || p.Failure == forestall.ProbeBusy)
	}
	if len(k.faults) == 0 || slices.ContainsFunc(k.faults, func(p problem.Problem) bool { return !responds(p) }) {
		return nil
	}
	for _, id := range k.Spec.DependsOn {
		for _, name := range []string{groupDown, writesWait} {
			if a, ok := k.State.Alert(forestall.Alert{Name: name, Group: id}.Key()); ok && a.Ended.IsZero() {
				return &problem.Problem{Kind: problem.DependencyDown, Subject: string(id), Since: a.Since, Detail: a.Summary}
			}
		}
	}
	if len(k.faults) > 1 && len(k.faults) == k.active {
		return &problem.Problem{Kind: problem.SameFault, Subject: string(k.id), Value: float64(k.active)}
	}
	return nil
}

// causes returns the faults that affect the clients. Output that an earlier one shows is not repeated.
func (k *group) causes() (all []problem.Problem) {
	if k.shared != nil {
		all = append(all, *k.shared)
	}
	for _, p := range k.faults {
		if k.failure != nil && k.failure.Output() != "" && p.Kind == problem.Exited {
			p.Detail = ""
		}
		all = append(all, p)
	}
	if k.failure != nil {
		all = append(all, *k.failure)
	}
	return all
}

// Risk returns the forecast for r if its Failure Score calls for a standby, or has done so and is not yet clear.
func Risk(evidence Evidence, r *forestall.Resource, policy forestall.Policy, now time.Time) (p problem.Problem, ok bool) {
	score, ok := evidence.Score(r.ID, now)
	threshold := policy.PreProvision
	if r.Health == forestall.HealthDegraded {
		threshold = policy.Clear
	}
	if !ok || score.Stale || len(score.Why) == 0 || score.Percent < float64(threshold) {
		return p, false
	}
	top := score.Why[0]
	p = problem.Problem{
		Kind: problem.Forecast, Subject: string(r.ID), Node: string(r.Node), Name: top.Signal, Probability: score.Percent / 100, Within: score.Horizon.D(),
		Note: problem.Gist(top.Reason), Detail: top.Reason,
	}
	if r.Health == forestall.HealthDegraded {
		p.Since = r.HealthSince
	}
	for _, e := range evidence.Evidence(r.ID) {
		if e.Signal == top.Signal && e.ToLimit != nil {
			p.Value, p.Limit, p.Unit, p.When = e.Measure, e.Limit, e.Unit, e.ToLimit
		}
	}
	return p, true
}

// FaultOf returns the current fault of any resource. ok is false if it has none.
func FaultOf(r *forestall.Resource, seen *facts.Observation, now time.Time) (fault problem.Problem, ok bool) {
	is := facts.ConditionOf(r, false, seen, now)
	switch {
	case r.Stopped, r.Phase == forestall.Retiring:
	case r.IsActive():
		_, fault = activeFault(r, seen, now)
	case r.Role != forestall.RoleStandby:
	case r.Health == forestall.HealthFailed, r.Phase == forestall.Steady && (is.Silent || r.Tier == forestall.Hot && is.Failing()):
		fault = facts.FailureOf(r, seen, now)
	case is.Replication == facts.Stalled:
		fault = problem.Problem{Kind: problem.NotReady, Subject: string(r.ID), Node: string(r.Node), Note: "it has stopped receiving the primary's log"}
	case r.Claim == "" && is.Observed && !is.Ready && r.Tier == forestall.Hot && is.Replication == facts.NotReplicating:
		fault = problem.Problem{Kind: problem.NotReady, Subject: string(r.ID), Node: string(r.Node), Since: seen.ReadyAt, Note: problem.Gist(seen.Why), Detail: seen.Why}
	}
	return fault, fault.Kind != ""
}

// standbyFaults returns the faults of the standbys. Those that only lack their primary are left out.
func (k *group) standbyFaults() (all []problem.Problem) {
	for i := range k.resources {
		r, seen := &k.resources[i], k.View.Seen[k.resources[i].ID]
		if fault, ok := FaultOf(r, &seen, k.Now); ok && !r.IsActive() && !k.Deleting && !k.Spec.Stopped() &&
			!(k.down() && (fault.Kind == problem.NotReady || fault.Kind == problem.ProbeFails)) &&
			!slices.ContainsFunc(k.faults, func(p problem.Problem) bool { return p.Subject == fault.Subject }) {
			fault.Subject = "standby " + fault.Subject
			all = append(all, fault)
		}
	}
	return all
}

func (k *group) fires(name string) bool {
	return slices.ContainsFunc(k.Alerts, func(a forestall.Alert) bool { return a.Name == name })
}

// otherAlerts returns the firing alerts that add something to the faults and risks.
func (k *group) otherAlerts() []forestall.Alert {
	return slices.DeleteFunc(slices.Clone(k.Alerts), func(a forestall.Alert) bool {
		return slices.Contains(restated, a.Name) || a.Name == noStandbyReady && (k.down() || k.fires(writesWait)) ||
			a.Name == "LimitForecast" && slices.ContainsFunc(k.Alerts, func(b forestall.Alert) bool { return b.Name == "LimitImminent" && b.Subject == a.Subject })
	})
}

// severityOf returns critical only for an alert about the service that clients get.
func (k *group) severityOf(a forestall.Alert) string {
	if a.Name == writesWait || a.Name == overloaded || a.Name == routeNotServed && k.Traffic.GetRequests() == 0 {
		return critical
	}
	return warning
}

func alertProblem(a forestall.Alert) problem.Problem {
	return problem.Problem{Kind: problem.Alert, Subject: cmp.Or(a.Subject, string(a.Group)), Node: string(a.Node), Name: a.Name, Since: a.Since, Note: a.Summary}
}

// shownFor is how long a rollback stays in the diagnosis, unless another rollout begins.
const shownFor = 24 * time.Hour

// rolledBack returns the verdict on the latest rollout, if that was recently rolled back.
func (k *group) rolledBack() (problem.Problem, bool) {
	op := k.State.LatestRollout(k.id)
	if op.State != forestall.Undone && op.State != forestall.FailedOperation || k.Now.Sub(op.EndedAt) > shownFor {
		return problem.Problem{}, false
	}
	return Verdict(op), true
}

// Verdict describes a rollout that was rolled back.
func Verdict(op forestall.Operation) problem.Problem {
	p := problem.Problem{Kind: problem.RolledBack, Subject: release(op), Since: op.EndedAt, Note: problem.Gist(op.Error), Detail: op.Error}
	if exit := problem.Exit(op.Error); exit != "" {
		p.Note = "the new release " + exit
	}
	for _, c := range op.Checks {
		if c.Result == forestall.Fail {
			p.Name, p.Note = c.Name, fmt.Sprintf("its %s check failed (new: %s; old: %s)", c.Name, c.Canary, c.Baseline)
			break
		}
	}
	return p
}

func release(op forestall.Operation) string {
	if op.Rollout == nil {
		return ""
	}
	return op.Rollout.Artifact
}

// rolloutState describes a running or recently rolled-back rollout in a few words.
func (k *group) rolloutState() string {
	_, undone := k.rolledBack()
	switch p := k.op.Progress; {
	case k.op.Kind != forestall.Rollout && undone:
		return "rolled back"
	case k.op.Kind != forestall.Rollout:
		return ""
	case k.op.State == forestall.Undoing, p != nil && p.Reverting != "":
		return "rolling back"
	case k.awaitsOperator():
		return "paused at " + problem.Percent(k.releaseShare())
	}
	return "rolling out, at " + problem.Percent(k.releaseShare())
}

// releaseShare returns the share of the group's traffic that the running rollout has given to its release.
func (k *group) releaseShare() float64 {
	p := cmp.Or(k.op.Progress, &forestall.RolloutProgress{})
	return min(1, (float64(p.Updated)+float64(k.op.Weight)/100)/float64(max(1, p.Total)))
}

// Reason returns why r is unhealthy, with current values. The stored reason has those of the last change of its state.
func Reason(evidence Evidence, r *forestall.Resource, seen *facts.Observation, policy forestall.Policy, now time.Time) string {
	if fault, ok := FaultOf(r, seen, now); ok && fault.Kind != problem.Failed {
		return fault.Headline(now)
	}
	if r.Health != forestall.HealthDegraded || r.Phase != forestall.Steady {
		return r.Reason
	}
	if risk, ok := Risk(evidence, r, policy, now); ok {
		return risk.Headline(now)
	}
	return "no fault or risk remains; it counts as healthy again after policy.hold_down"
}
