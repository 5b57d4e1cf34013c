package operation

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// If a driver's standbys resynchronize, its log has no exact positions. The driver then compares a
// restarted primary directly with one running standby.

// comparedStandbys returns the standbys that may have more data than the restarted source.
func (r run) comparedStandbys() []forestall.Resource {
	if !r.spec.Capabilities().StandbysResync || fsm.AcceptsLoss(r.op) {
		return nil
	}
	return slices.DeleteFunc(r.s.ResourcesOf(r.op.Group), func(m forestall.Resource) bool {
		return m.Role != forestall.RoleStandby || m.ID == r.src.ID
	})
}

// withComparison names the standby with which the driver compares the data of the source. That is the
// newest one that is known to run, or else any.
func (r run) withComparison(t forestall.Task) forestall.Task {
	var most forestall.Position
	for _, m := range r.comparedStandbys() {
		seen := r.v.Seen[m.ID]
		at := seen.Replayed
		if !at.Known() { // it may be loading its data
			at = seen.HadReplayed
		}
		if r.reachable(m) && seen.Running == "yes" && !at.Less(most) {
			t.From, most = m.Address, at
		} else if t.From == "" {
			t.From = m.Address
		}
	}
	return t
}

// reportWithin is how long a restart waits for the next report about a running standby.
const reportWithin = 1500 * time.Millisecond

// awaitComparison briefly delays a restart to start the stopped standbys and, if there are several, to learn
// their final positions.
func (r run) awaitComparison() (s Step, pending bool) {
	standbys := r.comparedStandbys()
	for _, m := range standbys {
		start := r.task(forestall.VerbRestart, m, restartWithin)
		start.ID += forestall.TaskID("-" + m.ID)
		switch seen, res := r.v.Seen[m.ID], r.v.Tasks[start.ID]; {
		case !r.reachable(m), r.waited() > freshFor, res.Done && !res.OK:
		case seen.Running == "no" && !onHold(r.s, m, r.now):
			s.Tasks, pending = append(s.Tasks, start), true
		case len(standbys) > 1 && seen.At.Before(r.op.CreatedAt) && r.waited() < reportWithin:
			pending = true
		}
	}
	waiting := wait("waiting for the standbys, which may have newer data than %s", r.src.ID)
	waiting.Tasks = s.Tasks
	return waiting, pending
}
