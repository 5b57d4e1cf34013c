package operation

import (
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// StepStart returns when the first attempt at the current step of op began.
func StepStart(op forestall.Operation) time.Time {
	if n := len(op.Steps); n > 0 && op.Steps[n-1].Attempts > 0 {
		return op.Steps[n-1].Began
	}
	return op.StepSince
}

// StepDeadline returns when the current step of op is expected to end, based on the group's
// policy or the step's own time limit. An operation that runs past this time is stuck.
// StepDeadline returns the zero time if op has ended or is waiting for an approval or a time
// window.
func StepDeadline(s fsm.State, op forestall.Operation) time.Time {
	if op.State != forestall.Running && op.State != forestall.Undoing {
		return time.Time{}
	}
	g, _ := s.Group(op.Group)
	if action, _ := fsm.RestartStep(op); action == "restart" {
		return StepStart(op).Add(reconfigureLimit(g.Spec) + taskSlack)
	}
	dst, _ := s.Resource(op.Destination)
	p := g.Spec.WithDefaults().Policy
	if m := g.Spec.Capabilities().Migration; m != nil && op.Kind == forestall.Migrate && op.State == forestall.Running && !op.NoReturn {
		return op.StepSince.Add(m.Resolved().Timeout.D() + time.Minute + taskSlack)
	} else if m != nil && op.Step == stepQueue {
		return run{s: s, op: op}.queuedUntil()
	} else if op.Step == StepOrder {
		return op.StepSince.Add(orderLimit + taskSlack)
	} else if m != nil && (op.Step == stepStart || op.Kind == forestall.StopVM || op.Kind == forestall.Restart) {
		return StepStart(op).Add(bootWithin + taskSlack)
	}
	if op.Step == string(forestall.VerbProvision) || copiesData(op) {
		return StepStart(op).Add(provisionLimit(g.Spec, op) + taskSlack)
	}
	if op.Step == "rejoin" && g.Spec.Capabilities().RejoinCopies {
		return StepStart(op).Add(copyWithin + taskSlack)
	}
	if verb, _, _ := strings.Cut(op.Step, "-"); g.Spec.Systemd != nil && op.Kind != forestall.Failover && (verb == "stop" || verb == "fence") {
		return StepStart(op).Add(unitStopWithin + taskSlack)
	}
	if op.Rollout != nil {
		soak := op.Rollout.Soak
		verb, _, _ := strings.Cut(op.Step, "-")
		if verb == "mirror" {
			soak = op.Rollout.Mirror
		}
		if slices.Contains([]string{"pause", "window", "gate"}, verb) {
			return time.Time{} // waiting for an operator, a time window or an approval check
		}
		if fsm.BetweenRounds(op) || op.Progress != nil && verb == "place" {
			return op.StepSince.Add(roomWithin + taskSlack)
		}
		p.Ramp.Soak = forestall.Duration(soakAtMost(soak.D(), g.Spec.WithDefaults().Probes))
	}
	return StepStart(op).Add(stepLimit(p, dst.Tier, op.Step) + instanceTime(g.Spec, op.Step))
}

// gateNeedsOperatorAfter is how long an approval check may block a rollout before an operator
// must act.
const gateNeedsOperatorAfter = time.Hour

// AwaitsOperator reports whether op is waiting for an operator at now.
func AwaitsOperator(op forestall.Operation, now time.Time) bool {
	verb, _, _ := strings.Cut(op.Step, "-")
	return op.State == forestall.AwaitingApproval ||
		op.Rollout != nil && op.State == forestall.Running && (verb == "pause" || verb == "gate" && now.Sub(op.StepSince) > gateNeedsOperatorAfter)
}

// stepLimit returns the longest expected duration of a step.
func stepLimit(p forestall.Policy, tier forestall.Tier, step string) time.Duration {
	verb, _, _ := strings.Cut(step, "-")
	switch verb {
	case "warm":
		return p.Canary.WarmUp.D() + appliedWithin
	case "canary":
		return p.Canary.Soak.D() + appliedWithin
	case "ramp", "mirror":
		return p.Ramp.Soak.D() + appliedWithin
	case string(forestall.VerbDrain), "empty":
		return p.DrainTimeout.D() + appliedWithin
	case string(forestall.VerbActivate):
		if tier == forestall.Cold {
			return provisionWithin + taskSlack
		}
		return proveWithin + activateWithin + taskSlack // the step first waits for readiness
	case string(forestall.VerbProvision), "rejoin":
		return provisionWithin + taskSlack
	case string(forestall.VerbDrill):
		return drillWithin + taskSlack
	case "undo":
		return undoWithin + retireWithin + taskSlack
	case "check", "prove", "commit":
		return proveWithin
	}
	return retireWithin + taskSlack // restart, fence, deprovision, and steps that end immediately
}
