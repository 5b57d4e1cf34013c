package alerting

import (
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// toContinue separates the description of an outage from the operator's next step.
const toContinue = "; to continue the repair: "

// needOperator lists the guards that would block a plain manual failover too.
var needOperator = []string{"acknowledged-writes", "lease-proof", "hold"}

// nextStep returns the suffix for the GroupDown of g if its repair waits for an operator, and otherwise "".
func (in ruleInput) nextStep(g forestall.Group) string {
	op, _ := in.state.Operation(g.Operation)
	switch {
	case op.State == forestall.AwaitingApproval:
		return toContinue + "run forestall operation approve " + string(op.ID)
	case !isMove(op.Kind) && op.Kind != forestall.Restart:
	case in.now.Sub(op.StepSince) < repairGrace+g.Spec.Tolerance():
		return ""
	default:
		return fmt.Sprintf("%srun forestall operation describe %s to see why the %s is waiting", toContinue, op.ID, op.Kind)
	}
	d, _ := in.state.Decision(g.LastDecision)
	for _, r := range in.state.ResourcesOf(g.Spec.ID) {
		due := in.view.Seen[r.ID].Service.DueSince
		if r.Health == forestall.HealthFailed {
			due = r.HealthSince
		}
		if !r.IsActive() || due.IsZero() || in.now.Sub(due) < repairGrace {
			continue
		}
		if veto := d.Vetoed(); veto != nil && d.Source == r.ID && slices.Contains(needOperator, veto.Name) {
			return toContinue + veto.Lifts
		}
		return fmt.Sprintf("%scheck forestall explain %s, then run forestall group failover %[2]s or forestall group restart %[2]s", toContinue, g.Spec.ID)
	}
	return ""
}

// newSteps returns the commands that update the stored alerts whose next step has changed.
func newSteps(s fsm.State, kept, current []forestall.Alert) (out []fsm.Command) {
	for _, a := range current {
		_, step, found := strings.Cut(a.Summary, toContinue)
		if found && s.Has(fsm.PositiveProof) && slices.ContainsFunc(kept, func(old forestall.Alert) bool {
			return old.Group == a.Group && old.Key() == a.Key() && old.Ended.IsZero() && !strings.HasSuffix(old.Summary, step)
		}) {
			out = append(out, fsm.RaiseAlert{Alert: a})
		}
	}
	return out
}
