package verdict

import (
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/server/internal/facts"
)

// busyFor is how long a long command or request may block a resource before it counts as down.
const busyFor = 10 * time.Second

// serves reports whether the active instance r serves its clients, and returns any trouble that it has. An
// instance without observations serves (safety rule 7).
func serves(r *forestall.Resource, seen *facts.Observation, now time.Time) (bool, problem.Problem) {
	ok, fault := observedTrouble(r, seen, now)
	unobserved := facts.ConditionOf(r, false, seen, now).Process == facts.ProcessUnknown
	if fault.Kind == "" && (seen.Silent || unobserved && r.Health == forestall.Unknown && !r.Stopped && r.Phase == forestall.Steady) {
		fault = problem.Problem{Kind: problem.NotReporting, Subject: string(r.ID), Node: string(r.Node)}
		if r.Health == forestall.Unknown {
			fault.Since = r.HealthSince
		}
	}
	return ok, fault
}

func observedTrouble(r *forestall.Resource, seen *facts.Observation, now time.Time) (serves bool, trouble problem.Problem) {
	is, as := facts.ConditionOf(r, false, seen, now), func(k problem.Kind) problem.Problem { return facts.FaultAs(k, r, seen) }
	worksLocally := is.Reach == facts.PartlyReachable || seen.Commits && !seen.FailsFrom(r.Node)
	switch {
	case is.Impaired && seen.Fault != "":
		return false, as(problem.CannotWrite)
	case seen.Service.MoveHelps:
		return false, as(problem.LosesWork)
	case is.Reach == facts.Isolated, seen.Unreachable && worksLocally:
		if is.Down() { // it worked locally until a moment ago
			return seen.ClientsServed, facts.FailureOf(r, seen, now)
		}
		if is.Reach != facts.Isolated && seen.Failure.TimedOut() && seen.JustRecovered { // its own probe was only the first to pass again
			return seen.ClientsServed, as(problem.ProbeFails)
		}
		return seen.ClientsServed, as(problem.Isolated)
	case r.Health == forestall.HealthFailed:
		return seen.ClientsServed && !is.Losing && is.Runs() && !is.Down() && !is.Failing(), facts.FailureOf(r, seen, now)
	case is.Reach == facts.Unresponsive && seen.Busy:
		clientsWait := seen.BusyFor == 0 || seen.Service.Cause == facts.ByRequest && !seen.Service.GivenUp
		serves = now.Sub(seen.SilentSince) < busyFor && (!seen.Service.Down || clientsWait && now.Sub(seen.Service.Since) < busyFor)
		return serves, as(problem.Busy)
	case is.Reach == facts.Unresponsive:
		return false, facts.FailureOf(r, seen, now)
	case seen.Failure == forestall.ProbeNoSession && is.Failing():
		return !seen.Service.Down, as(problem.ProbeFails)
	case seen.Service.Down, is.Losing, seen.Service.Lost >= facts.Noticeable:
		return !seen.Service.Down, as(problem.LosesWork)
	case is.Impaired:
		return true, as(problem.ProbeFails)
	case is.Reach == facts.Overloaded:
		trouble = as(problem.ProbeFails)
		trouble.Cause = facts.ByLoad
		return true, trouble
	case seen.Unreachable:
		return seen.ClientsServed, as(problem.Unreachable)
	case seen.FrozenBy != "":
		return true, as(problem.WritesFrozen)
	case seen.LostStatements != "":
		return false, as(problem.LosesStatements)
	case seen.Rejecting:
		return true, as(problem.Rejects)
	}
	return true, trouble
}

// FaultOf returns the current fault of any resource. ok is false if it has none.
func FaultOf(r *forestall.Resource, seen *facts.Observation, now time.Time) (fault problem.Problem, ok bool) {
	is := facts.ConditionOf(r, false, seen, now)
	onlyStores := r.Phase == forestall.Provisioning && seen.Flushing && !seen.Replaying // it stores the log, but its replay is paused
	switch {
	case r.Stopped, r.Phase == forestall.Retiring:
	case r.IsActive():
		_, fault = serves(r, seen, now)
	case r.Role != forestall.RoleStandby:
	case r.Health == forestall.HealthFailed, is.Silent && r.Claim == "", r.Phase == forestall.Steady && r.Tier == forestall.Hot && is.Failing():
		fault = facts.FailureOf(r, seen, now)
	case is.Replication == facts.Stalled && r.Standby.Delay == 0: // PostgreSQL reconnects a delayed standby only after it has replayed its own log
		fault = problem.Problem{Kind: problem.NotReady, Subject: string(r.ID), Node: string(r.Node), Note: "it has stopped receiving the primary's log"}
	case r.Claim == "" && is.Observed && !is.Ready && r.Tier == forestall.Hot && (is.Replication == facts.NotReplicating || onlyStores):
		fault = NotReady(r, seen)
	}
	return fault, fault.Kind != ""
}

// NotReady returns the fault of a standby that is not ready.
func NotReady(r *forestall.Resource, seen *facts.Observation) problem.Problem {
	return problem.Problem{
		Kind: problem.NotReady, Subject: string(r.ID), Node: string(r.Node), Since: seen.ReadyAt, Note: problem.Gist(seen.Why), Detail: seen.Why,
	}
}
