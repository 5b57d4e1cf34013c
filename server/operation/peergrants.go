package operation

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// A writer may continue without servers while all other members give it peer lease grants. Its
// lease expiry is therefore proof only after one member has stopped granting and that member's
// last grant has expired (docs/adr/0090). The leader sends the task to all eligible members
// while the lease expires. The first to finish is enough.

// stopGrantsWithin is the timeout of the task, after which it is sent again.
const stopGrantsWithin = 30 * time.Second

// stopGrantsTaskOf returns the ID of the task for member m at now. It includes the epoch,
// because an operation may span several.
func stopGrantsTaskOf(op forestall.Operation, epoch uint64, m forestall.ResourceID, now time.Time) forestall.TaskID {
	return forestall.TaskID(fmt.Sprintf("%s.withhold-%s-%d.%d", op.ID, m, epoch, now.Sub(op.StepSince)/stopGrantsWithin))
}

// TasksOf returns the IDs of the tasks whose results Next needs for op at now.
func TasksOf(s fsm.State, op forestall.Operation, now time.Time) []forestall.TaskID {
	ids := []forestall.TaskID{TaskOf(op)}
	if op.Kind == forestall.RollingRestart {
		return append(ids, restartTaskOf(op), attemptOf(op))
	}
	if op.Kind == forestall.Switchover || op.Kind == forestall.Failback {
		ids = append(ids, standbyTaskOf(op))
	}
	if op.Relocates() {
		ids = append(ids, hostCheckOf(op, now))
	}
	if op.Rollout != nil && op.Rollout.Gate != "" {
		ids = append(ids, gateTasksOf(op, now)...)
	}
	if op.State == forestall.Undoing {
		ids = append(ids, deactivationTaskOf(op))
	}
	if op.Baseline != "" {
		ids = append(ids, baselineTaskOf(op, forestall.VerbProvision), baselineTaskOf(op, forestall.VerbActivate))
	}
	if g, _ := s.Group(op.Group); g.ControlLoss.Epoch == g.Epoch {
		for _, m := range s.ResourcesOf(op.Group) {
			ids = append(ids, stopGrantsTaskOf(op, g.Epoch, m.ID, now))
		}
	}
	return ids
}

// grantsStoppedBy returns a member that has stopped its peer lease grants to writer, or "".
func (r run) grantsStoppedBy(writer forestall.Resource) forestall.ResourceID {
	for _, m := range r.s.Members(writer) {
		if res := r.v.Tasks[stopGrantsTaskOf(r.op, r.g.Epoch, m.ID, r.now)]; res.Done && res.OK && r.s.CheckStopsWithoutGrants(writer, m.ID) == nil {
			return m.ID
		}
	}
	return ""
}

// stopGrantsTasks returns the tasks that stop the peer lease grants to writer. There are none
// if they are not needed for proof, or if no other resource could take over.
func (r run) stopGrantsTasks(writer forestall.Resource) []forestall.Task {
	members := slices.DeleteFunc(r.s.Members(writer), func(m forestall.Resource) bool { return r.s.CheckStopsWithoutGrants(writer, m.ID) != nil })
	if best, _, _ := r.successor(); best.ID == "" && !r.s.Replaceable(r.g) || r.s.CheckStopsWithoutGrants(writer, "") == nil {
		return nil
	}
	if s := r.v.Seen[writer.ID]; s.Running == "no" && r.now.Sub(s.At) <= freshFor && r.now.Sub(StepStart(r.op)) <= freshFor {
		return nil // the writer's own agent is reporting, and confirms the stop at once unless its disk hangs
	}
	var tasks []forestall.Task
	for _, m := range members {
		t := r.task(forestall.VerbWithhold, m, stopGrantsWithin)
		if t.ID = stopGrantsTaskOf(r.op, r.g.Epoch, m.ID, r.now); !r.v.Tasks[t.ID].Done {
			tasks = append(tasks, t)
		}
	}
	return tasks
}
