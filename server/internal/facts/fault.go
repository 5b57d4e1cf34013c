package facts

import (
	"cmp"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/problem"
)

// FailureOf returns what the evidence shows about a resource that has failed or does not respond.
func FailureOf(r *forestall.Resource, seen *Observation, now time.Time) problem.Problem {
	is, kind := ConditionOf(r, false, seen, now), problem.Failed
	agentGone := is.Silent || is.Process == ProcessUnknown && !seen.Unchecked
	switch {
	case seen.HostOff:
		kind = problem.HostOff
	case is.Process == Exited && problem.Exit(seen.Why) == "" && (r.Phase == forestall.Fencing || r.Phase == forestall.Quarantine): // the fence has stopped it
	case is.Process == Exited:
		kind = problem.Exited
	case is.Process == ReadOnly:
		kind = problem.ReadOnly
	case is.Paused != "":
		kind = problem.Paused
	case seen.Fault != "":
		kind = problem.CannotWrite
	case is.Reach == Isolated:
		kind = problem.Isolated
	case agentGone && is.Failing() && seen.Failure == forestall.ProbeNoConnection:
		kind = problem.HostLost
	case agentGone && is.Failing() && seen.Failure == forestall.ProbeRefused: // which takes a running host, or a firewall
		p := FaultAs(problem.Unreachable, r, seen)
		p.Failure = seen.Failure
		return p
	case is.Failing():
		kind = problem.ProbeFails
	case is.Losing, seen.Service.Down:
		kind = problem.LosesWork
	case agentGone:
		kind = problem.NotReporting
	case is.Runs() && is.Reach == Reachable:
		kind = problem.Recovering
	}
	return FaultAs(kind, r, seen)
}

// FaultAs returns a fault of r with the values that its kind needs.
func FaultAs(kind problem.Kind, r *forestall.Resource, seen *Observation) problem.Problem {
	p := problem.Problem{Kind: kind, Subject: string(r.ID), Node: string(r.Node), Since: seen.FailingSince, Detail: seen.FailureWhy}
	if r.Health != forestall.Healthy && (p.Since.IsZero() || r.HealthSince.Before(p.Since) && r.Health == forestall.HealthFailed) {
		p.Since = r.HealthSince
	}
	switch kind {
	case problem.Exited:
		p.Note, p.Detail = problem.Exit(seen.Why), seen.Why
	case problem.Isolated:
		if seen.Unchecked { // the node may only watch it, as it does a device
			p.Note = "responds to " + p.Node
		}
	case problem.Paused:
		if seen.Paused == forestall.PausedByIOError {
			p.Note = "after an I/O error, or because its disk is full"
		}
	case problem.CannotWrite:
		if p.Note, p.Detail = problem.Gist(seen.FaultWhy), seen.FaultWhy; seen.Fault == forestall.FaultNoSpace {
			p.Note = "its disk is full"
		}
	case problem.ProbeFails:
		p.Name, p.Failure, p.Status, p.Note = seen.FailingProbe, seen.Failure, seen.FailureStatus, problem.Wrapped(seen.FailureWhy)
		if rejected := p.Status/100 == 4; p.Failure == forestall.ProbeWrongResponse && (rejected || p.Status != 0 && seen.ClientsServed) {
			p.Cause = problem.ByProbe
		} else if seen.Service.Cause == ByShared {
			p.Cause = ByShared
		}
	case problem.WritesFrozen:
		p.Name, p.Since, p.Detail = seen.FrozenBy, time.Time{}, ""
	case problem.LosesStatements:
		p.Note, p.Since, p.Detail = seen.LostStatements, time.Time{}, ""
	case problem.LosesWork:
		p.Since, p.Share, p.Cause = cmp.Or(seen.Service.Since, p.Since), float64(seen.Service.Lost)/100, seen.Service.Cause
		if p.Cause == ByRequest && !seen.Transfers { // the requests may wait for anything
			p.Cause = problem.ByWaiting
		}
	case problem.Failed:
		p.Note, p.Detail = problem.Gist(r.Reason), r.Reason
	case problem.Recovering:
		p.Since, p.Detail = time.Time{}, r.Reason
	}
	return p
}
