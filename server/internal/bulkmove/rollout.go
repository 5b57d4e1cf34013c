package bulkmove

import (
	"fmt"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// awaitRollout returns a drain's step for a group whose rollout op is in the way. A rollout that makes
// progress is left to finish. One that waits could do so for days, so its round is rolled back, and the
// drain moves the group between two rounds.
func (p *planner) awaitRollout(step Step, op forestall.Operation, source forestall.Resource) (next Step, needed bool) {
	verb, _, _ := strings.Cut(op.Step, "-")
	waits := verb == "pause" || verb == "window" || verb == "gate"
	g, _ := p.State.Group(op.Group)
	added, placed := p.State.Resource(op.Destination)
	if waits && fsm.BetweenRounds(op) || source.ID == "" && (!placed || !p.job.Leaves(g.Spec, added)) {
		return step, false
	}
	step.Detail, step.Progress = progress(op, p.Waiting(op.ID))
	step.Method, step.Detail = p.job.Planned, "waiting for "+step.Detail
	if !waits {
		return step, true
	}
	repeat := fsm.SteerRollout{ID: op.ID, Repeat: op.Step, Reason: "interrupted by the " + p.job.Move.OperationReason()}
	if _, err := p.try(p.job.Move.RequestedBy, repeat); err == nil {
		step.Commands, step.Progress = []fsm.Command{repeat}, ""
		step.Detail = fmt.Sprintf("removing %s; afterwards, continue with forestall rollout promote %s", op.Destination, op.Group)
	}
	return step, true
}
