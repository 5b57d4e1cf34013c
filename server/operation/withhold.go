package operation

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// A writer that may go on without servers needs a promise of every other member.
// Before the end of its lease proves anything, one of them must give none any more,
// and its last one must be over (docs/adr/0090). All that count are asked at once,
// while the lease runs out: the first that is done is enough.

// withholdWithin is for how long an agent tries; it is asked again after that.
const withholdWithin = 30 * time.Second

// withholdOf is the identity of the order to m at now. It names the epoch: an
// operation may see several.
func withholdOf(op forestall.Operation, epoch uint64, m forestall.ResourceID, now time.Time) forestall.TaskID {
	return forestall.TaskID(fmt.Sprintf("%s.withhold-%s-%d.%d", op.ID, m, epoch, now.Sub(op.StepSince)/withholdWithin))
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
		ids = append(ids, asksOf(op, now)...)
	}
	if op.State == forestall.Undoing {
		ids = append(ids, retractionOf(op))
	}
	if op.Baseline != "" {
		ids = append(ids, raises(op, forestall.VerbProvision), raises(op, forestall.VerbActivate))
	}
	if g, _ := s.Group(op.Group); g.ControlLoss.Epoch == g.Epoch {
		for _, m := range s.ResourcesOf(op.Group) {
			ids = append(ids, withholdOf(op, g.Epoch, m.ID, now))
		}
	}
	return ids
}

// withheld names a member that is done; empty: there is none yet, or no need.
func (r run) withheld(writer forestall.Resource) forestall.ResourceID {
	for _, m := range r.s.Members(writer) {
		if res := r.v.Tasks[withholdOf(r.op, r.g.Epoch, m.ID, r.now)]; res.Done && res.OK && r.s.CheckStopsWithoutGrants(writer, m.ID) == nil {
			return m.ID
		}
	}
	return ""
}

// withhold orders it, where that is of use and somebody can take over: a writer
// that nobody could replace is left alone.
func (r run) withhold(writer forestall.Resource) []forestall.Task {
	members := slices.DeleteFunc(r.s.Members(writer), func(m forestall.Resource) bool { return r.s.CheckStopsWithoutGrants(writer, m.ID) != nil })
	if best, _, _ := r.successor(); best.ID == "" && !r.s.Replaceable(r.g) || r.s.CheckStopsWithoutGrants(writer, "") == nil {
		return nil
	}
	if s := r.v.Seen[writer.ID]; s.Running == "no" && r.now.Sub(s.At) <= freshFor {
		return nil // its own agent is there, and will say that it is stopped
	}
	var tasks []forestall.Task
	for _, m := range members {
		t := r.task(forestall.VerbWithhold, m, withholdWithin)
		if t.ID = withholdOf(r.op, r.g.Epoch, m.ID, r.now); !r.v.Tasks[t.ID].Done {
			tasks = append(tasks, t)
		}
	}
	return tasks
}
