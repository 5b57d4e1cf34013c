package operation

import (
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// replayGrace is how long a destination may take to replay the primary's last writes
// before its driver is asked to remove what blocks the replay.
const replayGrace = 250 * time.Millisecond

// standbyTaskOf identifies the task that prepares the destination in op's current step.
func standbyTaskOf(op forestall.Operation) forestall.TaskID { return TaskOf(op) + "-standby" }

func (r run) standbyTask() forestall.Task {
	t := r.task(forestall.VerbPrepare, r.dst, prepareWithin)
	t.ID, t.Role = standbyTaskOf(r.op), forestall.RoleStandby
	return t
}

// prepareStandby has the destination's driver check it on its node and unblock its replay,
// while the source still serves.
func (r run) prepareStandby() (s Step, pending bool) {
	if !r.spec.Capabilities().HoldsData || !r.reachable(r.dst) {
		return Step{}, false
	}
	t := r.standbyTask()
	switch res := r.v.Tasks[t.ID]; {
	case res.Refused:
		return r.abort("%s cannot be promoted: %s", r.dst.ID, res.Message), true
	case !res.Done && r.waited() < proveWithin:
		return r.inFlight(t, res), true
	}
	return Step{}, false
}

// awaitReplay waits until the destination can be promoted. If it has received the former
// primary's last writes but does not replay them, its driver unblocks the replay.
func (r run) awaitReplay(why string) Step {
	s, seen := wait("%s", why), r.v.Seen[r.dst.ID]
	if r.spec.Capabilities().HoldsData && r.since() >= replayGrace && seen.Replayed.Less(r.op.Final) && !seen.Received.Less(r.op.Final) {
		t := r.standbyTask()
		t.MinPosition = r.op.Final
		s.Tasks = []forestall.Task{t}
	}
	return s
}
