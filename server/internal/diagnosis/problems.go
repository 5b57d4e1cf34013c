package diagnosis

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/operation"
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
var restated = []string{groupDown, "InstanceUnhealthy", "Recommendation", "ApprovalWanted", "FailureNotAverted", "GroupUnprotected", routeNotServed}

// limitAlerts lists the alerts about a limit or a date, the most urgent last.
var limitAlerts = []string{"NearlyFull", "LimitForecast", "LimitImminent"}

// findFaults sets the group's faults and risks.
func (k *group) findFaults() {
	var lesser []problem.Problem
	var restarting *forestall.Resource
	for i := range k.resources {
		r := &k.resources[i]
		seen := k.View.Seen[r.ID]
		if seen.StandsIn {
			k.serving++
		}
		if !r.IsActive() || r.Stopped && k.op.ID != "" {
			continue
		}
		if fsm.Restarting(k.op) == r.ID && r.Health != forestall.HealthFailed {
			restarting = r
			continue
		}
		k.active++
		switch serves, fault := activeFault(r, &seen, k.Now); {
		case !serves:
			k.faults = append(k.faults, fault)
		case fault.Kind != "" && fault.Kind != problem.WritesFrozen: // its score would only repeat the fault
			k.serving, lesser = k.serving+1, append(lesser, fault)
		default:
			if fault.Kind != "" {
				lesser = append(lesser, fault)
			}
			k.serving++
			if k.Evidence == nil {
				continue
			}
			if wait, ok := lockWait(k.Evidence, r, k.Spec.Tolerance(), k.Now); ok {
				lesser = append(lesser, wait)
			}
			if risk, ok := Risk(k.Evidence, r, k.policy, k.Now); ok {
				k.risks = append(k.risks, risk)
			} else if avoided, ok := k.avoidance(r); ok {
				lesser = append(lesser, avoided)
			}
		}
	}
	if restarting != nil && k.serving == 0 && k.Now.Sub(operation.StepStart(k.op)) > slowStep { // its planned pause has become an outage
		if serves, fault := activeFault(restarting, new(k.View.Seen[restarting.ID]), k.Now); !serves {
			k.active, k.faults = k.active+1, append(k.faults, fault)
		}
	}
	k.faults = append(k.faults, lesser...)
	if k.serving < k.Spec.WithDefaults().Instances {
		if op, failed := k.lastFailedStart(); failed {
			k.failure, k.failedStart = new(FailedOperation(op)), op
		}
	}
	if k.active == 0 && k.serving == 0 && (len(k.Route.Endpoints) > 0 && !isPlanned(k.op) || k.failure != nil) {
		k.faults = append(k.faults, k.lastFailure())
	}
}

// isPlanned reports whether op stops an instance that works.
func isPlanned(op forestall.Operation) bool {
	return op.ID != "" && !op.Escalated && op.Kind != forestall.Failover && op.Kind != forestall.Restart && op.Kind != forestall.PreProvision
}

// lastFailure returns the fault of the resource that failed last, for a group without an active instance.
func (k *group) lastFailure() problem.Problem {
	var last *forestall.Resource
	for i := range k.resources {
		r := &k.resources[i]
		if r.Health == forestall.HealthFailed && (last == nil || r.ID == k.op.Source || last.ID != k.op.Source && r.HealthSince.After(last.HealthSince)) {
			last = r
		}
	}
	if last == nil {
		return problem.Problem{Kind: problem.NoInstance, Subject: string(k.id)}
	}
	seen := k.View.Seen[last.ID]
	return facts.FailureOf(last, &seen, k.Now)
}

// lastFailedStart returns the latest attempt to give the group an instance. failed is false if that has succeeded, or
// belongs to an earlier incident.
func (k *group) lastFailedStart() (last forestall.Operation, failed bool) {
	for op := range k.State.History(k.id) {
		starts := op.Kind == forestall.Restart || op.Kind == forestall.Failover || op.Kind == forestall.PreProvision || op.Kind == forestall.StartVM
		if starts && op.State.Final() && op.State != forestall.Cancelled {
			last = op
		}
	}
	earlier := len(k.faults) > 0 && k.faults[0].Since.Sub(last.EndedAt) > time.Minute
	return last, last.Error != "" && last.State != forestall.Succeeded && last.Code == "" && !earlier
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
		g, known := k.State.Group(id)
		blocked, _ := k.State.Alert(forestall.Alert{Name: writesWait, Group: id}.Key())
		if dependency := read(k.Input, g); known && dependency.down() {
			return &problem.Problem{Kind: problem.DependencyDown, Subject: string(id), Since: dependency.faults[0].Since}
		} else if known && (g.Spec.Stopped() || blocked.Name != "" && blocked.Ended.IsZero()) {
			return &problem.Problem{Kind: problem.DependencyDown, Subject: string(id), Since: blocked.Since}
		}
	}
	if first := k.faults[0]; k.Evidence != nil && (first.Cause == problem.ByLoad || first.Failure == forestall.ProbeBusy) {
		if limit, ok := exhausted(k.Evidence, forestall.ResourceID(first.Subject), k.Now); ok {
			return &limit
		}
	}
	if len(k.faults) > 1 && len(k.faults) == k.active && k.faults[0].Cause != problem.ByProbe {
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
	for _, p := range []*problem.Problem{k.failure, k.loop, k.unexplained} {
		if p != nil {
			all = append(all, *p)
		}
	}
	return append(all, k.routes...)
}

// standbyFaults returns the faults of the standbys. Those that only lack their primary are left out.
func (k *group) standbyFaults() (all []problem.Problem) {
	for i := range k.resources {
		r, seen := &k.resources[i], k.View.Seen[k.resources[i].ID]
		if fault, ok := FaultOf(r, &seen, k.Now); ok && !r.IsActive() && k.shouldServe() &&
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
		switch a.Name {
		case noStandbyReady:
			return k.down() || k.fires(writesWait)
		case "SeriesMissing":
			return k.down()
		case "LimitForecast", "LimitImminent", "NearlyFull": // one limit is shown once, and with one probability
			atRisk := func(p problem.Problem) bool { return strings.HasPrefix(p.Subject+"/"+p.Name, a.Subject+".") }
			urgent := func(b forestall.Alert) bool {
				return b.Subject == a.Subject && slices.Index(limitAlerts, b.Name) > slices.Index(limitAlerts, a.Name)
			}
			return slices.ContainsFunc(k.risks, atRisk) || slices.ContainsFunc(k.Alerts, urgent)
		}
		return slices.Contains(restated, a.Name)
	})
}

// severityOf returns critical only for an alert about the service that clients get.
func (k *group) severityOf(a forestall.Alert) string {
	if a.Name == writesWait || a.Name == overloaded {
		return critical
	}
	return warning
}

func alertProblem(a forestall.Alert) problem.Problem {
	subject := cmp.Or(a.Subject, string(a.Group))
	return problem.Problem{Kind: problem.Alert, Subject: subject, Node: string(a.Node), Name: a.Name, Since: a.Since, Note: a.Summary}
}
