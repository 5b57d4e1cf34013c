package bulkmove

import (
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/operation"
)

// The values of fsm.GroupMove.DataLoss, from best to worst.
const (
	LossNone    = "none"
	LossUnknown = "unknown"
	LossLost    = "lost"
)

var losses = []string{"", LossNone, LossUnknown, LossLost}

// newRecord returns the initial record of a group that joins an environment move. Operations
// that have already ended are excluded from its measurements, but a running one is included.
func (in Input) newRecord(id forestall.GroupID) fsm.GroupMove {
	rec := fsm.GroupMove{Group: id}
	for op := range in.State.History(id) {
		if op.State.Final() {
			rec.Counted = op.Sequence
		}
	}
	return rec
}

// measure updates a group's move record with the operations that have ended and with the
// group's current outage.
func (in Input) measure(rec fsm.GroupMove) fsm.GroupMove {
	g, _ := in.State.Group(rec.Group)
	for op := range in.State.History(rec.Group) {
		if op.State.Final() && op.Sequence > rec.Counted {
			rec = in.count(rec, g, op)
		}
	}
	running, _ := in.State.Operation(g.Operation)
	var failed, working []forestall.Resource
	for _, r := range in.State.ResourcesOf(rec.Group) {
		seen := in.View.Seen[r.ID]
		switch {
		case r.IsActive() && r.Health != forestall.HealthFailed && facts.ConditionOf(&r, false, &seen, in.Now).Reach != facts.Unresponsive: // an outage begins before the tolerance ends
			working = append(working, r)
		case r.IsActive(), running.Kind == forestall.Failover && r.ID == running.Source:
			failed = append(failed, r)
		}
	}
	promoted := rec.DataLoss != "" && len(working) == 1 && g.Spec.Capabilities().Sync.Standbys > 0
	switch {
	case promoted && operation.MissingSyncStandbys(in.State, g) > 0: // clients can connect, but cannot commit
		if rec.DownSince.IsZero() {
			rec.DownSince = working[0].PhaseSince
		}
	case promoted && rec.DownSince.Equal(working[0].PhaseSince):
		resumed := in.Now
		if g.Sync.Since.After(rec.DownSince) {
			resumed = g.Sync.Since
		}
		rec.Downtime += forestall.Duration(resumed.Sub(rec.DownSince))
		rec.DownSince = time.Time{}
	case isMove(running.Kind) && running.Kind != forestall.Failover: // a planned move's downtime is measured from its steps
	case len(working) == 0 && rec.DownSince.IsZero():
		for _, r := range failed {
			rec.DownSince = later(rec.DownSince, in.failedAt(r))
		}
	case len(working) > 0 && !rec.DownSince.IsZero() && running.Kind != forestall.Failover: // the group recovered without a move
		resumed := working[0].HealthSince
		if working[0].Health == forestall.HealthDegraded { // perhaps since the outage began
			resumed = in.Now
		}
		rec.Downtime += forestall.Duration(max(0, resumed.Sub(rec.DownSince)))
		rec.DownSince = time.Time{}
	}
	if len(working) == 0 && len(failed) == 1 && failed[0].IsActive() && rec.Behind == nil {
		rec.Behind = in.behind(failed[0])
	}
	return rec
}

// awaitCommits updates the status of a group that has moved, but whose new primary has been
// waiting for a synchronous standby since the given time.
func (in Input) awaitCommits(step Step, since time.Time) Step {
	g, _ := in.State.Group(step.Group)
	step.State, step.Detail = Moving, step.Detail+"; commits are waiting for a synchronous standby"
	if !g.Spec.Capabilities().Sync.Degrades && g.Operation == "" && in.Now.Sub(since) > blockedWait {
		step.State, step.Detail = Blocked, step.Detail+"; add one, or change the group's sync_policy"
	}
	return step
}

// failedAt returns the first sign of the failure of r.
func (in Input) failedAt(r forestall.Resource) time.Time {
	if since := in.View.Seen[r.ID].FailingSince; !since.IsZero() && since.Before(r.HealthSince) {
		return since.UTC()
	}
	return r.HealthSince
}

// behind returns how many bytes each standby lags behind the last reported position of a lost
// primary. The primary may have written more after that report, so the results are lower
// bounds.
func (in Input) behind(primary forestall.Resource) (bytes map[forestall.ResourceID]uint64) {
	last, _ := in.Observed(primary.ID)
	if last.Data == nil || in.View.Nodes[primary.Node].Connected { // a connected agent may still serve the log
		return nil
	}
	written := last.Data.Received
	for _, r := range in.State.ResourcesOf(primary.Group) {
		seen, _ := in.Observed(r.ID)
		if has := in.received(r.ID); written.Contains(has) && has.Less(written) && seen.At.Sub(last.At) > time.Second {
			if bytes == nil {
				bytes = map[forestall.ResourceID]uint64{}
			}
			bytes[r.ID] = uint64(last.Data.LogSize(has, written))
		}
	}
	return bytes
}

// count adds the downtime and result of a finished operation to the group's move record.
func (in Input) count(rec fsm.GroupMove, g forestall.Group, op forestall.Operation) fsm.GroupMove {
	rec.Counted = op.Sequence
	if !isMove(op.Kind) {
		return rec
	}
	rec.Operations = append(slices.Clone(rec.Operations), op.ID)
	held, since := queued(op)
	switch {
	case op.Kind == forestall.Migrate:
		rec.Downtime += guestPause(op)
		rec.Unmeasured = rec.Unmeasured || guestPause(op) == 0 && op.State == forestall.Succeeded
	case op.Kind != forestall.Failover:
		rec.Downtime += forestall.Duration(held)
	case op.State == forestall.Succeeded:
		began := []time.Time{rec.DownSince, since}
		if source, ok := in.State.Resource(op.Source); rec.DownSince.IsZero() && !in.othersServe(op) {
			if began = append(began, op.CreatedAt); ok && source.Health == forestall.HealthFailed {
				began = append(began, in.failedAt(source))
			}
		}
		if began = slices.DeleteFunc(began, time.Time.IsZero); len(began) > 0 {
			rec.Downtime += forestall.Duration(max(0, op.EndedAt.Sub(slices.MinFunc(began, time.Time.Compare))))
		}
		rec.DownSince = time.Time{}
	}
	if op.State != forestall.Succeeded {
		return rec
	}
	if rec.Method != forestall.Failover || op.Kind == forestall.Failover {
		rec.Method = op.Kind
	}
	loss := dataLoss(g.Spec, op)
	if in.leftFiles(g, op) {
		loss = LossUnknown
	}
	if bytes := rec.Behind[op.Destination]; loss == LossUnknown && bytes > 0 {
		loss, rec.LostBytes = LossLost, rec.LostBytes+bytes
	}
	rec.DataLoss, rec.Behind = losses[max(slices.Index(losses, loss), slices.Index(losses, rec.DataLoss))], nil
	return rec
}

// othersServe reports whether instances other than those of op are working.
func (in Input) othersServe(op forestall.Operation) bool {
	return slices.ContainsFunc(in.State.ResourcesOf(op.Group), func(r forestall.Resource) bool {
		return r.IsActive() && r.Health != forestall.HealthFailed && r.ID != op.Source && r.ID != op.Destination
	})
}

// queued returns how long routers queued requests during a single writer's switchover, and
// when they last began to queue. Queuing starts with the step named "hold", which only such a
// switchover has, and ends at the next "check" step.
func queued(op forestall.Operation) (total time.Duration, since time.Time) {
	for _, step := range op.Steps {
		switch {
		case step.Name == "hold":
			since = step.Began
		case strings.HasPrefix(step.Name, "check"):
			since = time.Time{}
		}
		if !since.IsZero() {
			total += step.Ended.Sub(step.Began)
		}
	}
	return total, since
}

// guestPause returns the hypervisor's measurement of how long the live migration op paused the guest.
func guestPause(op forestall.Operation) (total forestall.Duration) {
	for _, step := range op.Steps {
		total += step.Paused
	}
	return total
}

// dataLoss returns LossNone if a successful move is proven to have kept every acknowledged
// write, and otherwise LossUnknown.
func dataLoss(spec forestall.GroupSpec, op forestall.Operation) string {
	switch can := spec.Capabilities(); {
	case op.Kind != forestall.Failover:
		return LossNone
	case !can.HoldsData && spec.Kind == forestall.Database: // the data is replicated outside Forestall
		return LossUnknown
	case !can.HoldsData, !fsm.AcceptsLoss(op) && (op.Final.Known() && !op.Escalated || facts.LeastLoss(&can) == facts.LossNone):
		return LossNone
	}
	return LossUnknown
}
