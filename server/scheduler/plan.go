package scheduler

import (
	"iter"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler/internal/fleet"
	"github.com/forestall/forestall/server/scheduler/internal/guards"
	"github.com/forestall/forestall/server/scheduler/internal/policy"
	"github.com/forestall/forestall/server/scheduler/internal/vm"
)

const (
	// GuardEnvironmentApproval is the guard that holds back the failovers out of a lost
	// environment.
	GuardEnvironmentApproval = guards.GuardEnvironmentApproval
	// ClassPaused is the class of a decision about a VM that is paused.
	ClassPaused = vm.ClassPaused
	// ClassRemedyWait is the class of a decision to wait for the effect of a remedy command.
	ClassRemedyWait = policy.ClassRemedyWait
	// ClassHung is the class of a decision to kill and restart an instance that does not respond.
	ClassHung = policy.ClassHung
	// ClassSpecChanged is the class of a decision to roll out a changed process configuration.
	ClassSpecChanged = policy.ClassSpecChanged
	// Withdrawn is the prefix of the error of a proposal that Assess withdrew.
	Withdrawn = fleet.Withdrawn
	// ClassReset is the class of a decision about a hung guest that has libvirt.reset_after.
	ClassReset = vm.ClassReset
	// ClassStopped is the class of a decision about a VM that is stopped on purpose, or is being
	// stopped or started.
	ClassStopped = vm.ClassStopped
)

type (
	// Demand is a placement that is blocked only by a missing host.
	Demand = policy.Demand
	// Draft is a decision without its ID and snapshot.
	Draft = policy.Draft
)

// Plan returns a decision for every group, in order of priority and then ID. Each decision
// counts against the budgets and free slots of the following ones, so that all operations
// together stay within the limits.
func Plan(s fsm.State, v View, now time.Time) []forestall.Decision {
	return fleet.Plan(s, v, now)
}

// Drafts is like Plan but yields drafts, for callers that store only some of the
// decisions.
func Drafts(s fsm.State, v View, now time.Time) iter.Seq[Draft] {
	return fleet.Drafts(s, v, now)
}

// DraftsOf is like Drafts for the given groups only. v must cover them and their
// dependent groups.
func DraftsOf(s fsm.State, v View, groups []forestall.GroupID, now time.Time) iter.Seq[Draft] {
	return fleet.DraftsOf(s, v, groups, now)
}

// Decide returns the decision for one group, which may be to do nothing. The result
// depends only on in. The first matching rule of the policy applies.
//
// The decision's Class is the name of that rule, or "recommend-KIND" if only the
// autonomy setting prevents the operation. Guards lists every guard that was
// evaluated. If one of them blocks the operation, Operation is empty, and Source,
// Destination and the placement describe what was considered.
func Decide(in Snapshot) forestall.Decision {
	return policy.Decide(in)
}

// Rerun repeats a decision from the snapshot stored in d and reports whether the
// result is identical byte for byte. Waited and Outcome, which are set later, are
// copied from d. It returns an error if another planner version made the decision or
// the snapshot has unknown fields.
func Rerun(d forestall.Decision) (again forestall.Decision, identical bool, err error) {
	return policy.Rerun(d)
}

// Changed reports whether next must be recorded after prev (safety rule 11). That is
// the case if the operation, the first failing guard, the class or the planner version
// differs. Other decisions are only counted.
func Changed(prev, next forestall.Decision) bool {
	return policy.Changed(prev, next)
}

// Start returns the operation that executes d, with the given ID. The caller sets its
// Step with operation.FirstStep, or to operation.StepKill for ClassHung and fsm.StepResume for
// ClassPaused, and proposes it with fsm.StartOperation. d.Operation must not be empty.
func Start(d forestall.Decision, id forestall.OperationID, s fsm.State) forestall.Operation {
	return policy.Start(d, id, s)
}

// StartRequested is like Start for the request a. The operation names the operator as its
// requester, and its reason lists the overridden guards.
func StartRequested(d forestall.Decision, a Request, id forestall.OperationID, s fsm.State) forestall.Operation {
	return policy.StartRequested(d, a, id, s)
}

// Binding returns the first failing guard of d that an operator cannot override, or
// nil.
func Binding(d forestall.Decision) *forestall.Guard {
	return policy.Binding(d)
}

// PlainRollout returns the parameters of a rollout without canary analysis.
func PlainRollout(artifact string) *forestall.RolloutSpec {
	return policy.PlainRollout(artifact)
}
