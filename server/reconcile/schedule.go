package reconcile

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler"
)

// TickEvery is the interval at which the leader calls Loop.Tick.
const TickEvery = 250 * time.Millisecond

const (
	// passSize is the number of scheduled groups in one pass. It bounds how long a new
	// fault waits for routine work. A fleet of at most this size is planned completely
	// at every tick.
	passSize = 32
	// maxWatched is how many groups can be planned at every tick. If more need attention,
	// as after the loss of a site, each is planned once a second and when it changes.
	maxWatched = 4 * passSize
	// replanQuiet is how often a group that needs no action is planned in a fleet larger than
	// passSize, so that timers such as drills take effect.
	replanQuiet = 10 * time.Second
	// halfPaceAbove is the number of groups above which those that need no action are scored and
	// planned half as often. At a lower rate, their scores would become stale in between.
	halfPaceAbove = 256
	// replansPerSecond limits the plans of quiet groups, until their interval reaches maxReplanQuiet.
	replansPerSecond, maxReplanQuiet = 100, time.Minute
	// maxPass bounds the changed groups in one pass, whose view and time would otherwise become stale.
	maxPass = 8 * passSize
	// confirmSize is the number of unchanged groups that one pass confirms, in addition to those that it scores.
	confirmSize = 256
	// awaitLate is how long planning waits for the late evidence of a group that shows no fault,
	// in a fleet larger than passSize.
	awaitLate = 2 * evidence.TTL
)

// schedule decides which groups each reconcile pass covers.
type schedule struct {
	mark      fsm.Mark                   // state at the start of the last pass
	due       []forestall.GroupID        // waiting for a pass
	changed   []forestall.GroupID        // did not fit into the last pass
	rotation  []forestall.GroupID        // not yet scored in this round of the fleet
	fleetSize int                        // number of groups at the start of that round
	watched   map[forestall.GroupID]bool // not quiet, so planned at every tick
	quiet     map[forestall.GroupID]quietGroup
	lateSince map[forestall.GroupID]time.Time // when each group's evidence became late
}

// quietGroup is a group of a large fleet whose last plan needed no action.
type quietGroup struct {
	replanAt time.Time
	stamp    evidence.Stamp // when it was last scored
	// tracked is true if passes must follow inputs that the stamp does not cover, such as its lease
	// or its replication positions.
	tracked bool
}

// Tick schedules the periodic work for Pass: all groups that need attention, and enough
// of the others that each is scored every second or two. It adds nothing while earlier work is
// waiting, so an overloaded leader scores less often but still reacts to faults.
func (l *Loop) Tick() {
	if len(l.schedule.due) > 0 {
		return
	}
	q := &l.schedule
	if len(q.rotation) == 0 {
		q.rotation = l.cfg.State().GroupIDs()
		q.fleetSize = len(q.rotation)
	}
	ticks := int(q.paced(time.Second) / TickEvery)
	n := min(len(q.rotation), max(passSize, (q.fleetSize+ticks-1)/ticks))
	if q.due = slices.Clone(q.rotation[:n]); len(q.watched) <= maxWatched {
		q.due = sorted(slices.AppendSeq(q.due, maps.Keys(q.watched)))
	}
	q.rotation = q.rotation[n:]
}

// Pass reconciles the groups that have changed or have urgent evidence or, if there are
// none, some of those that Tick scheduled. It reports whether more work is waiting.
func (l *Loop) Pass(ctx context.Context, now time.Time) (more bool) {
	s, q := l.cfg.State(), &l.schedule
	changes, known := s.ChangedSince(q.mark)
	q.mark = s.Mark()
	if !known {
		l.Step(ctx, now)
		return false
	}
	groups := append(changes.Groups, l.cfg.Seen.Urgent()...)
	for _, id := range groups {
		delete(q.quiet, id)
	}
	groups = l.takeChanged(append(groups, l.triage.due(now)...))
	// Scheduled work gets a share of every pass, so that a stream of changes cannot starve it.
	n := passSize
	if len(groups) > 0 && q.fleetSize > passSize {
		n = max(passSize/4, len(groups))
	}
	if l.triage.active(now) {
		n = min(n, 2*passSize)
	}
	units := s.Units()
	scheduled, unchanged := l.takeDue(n, len(groups) > 0, now.UTC())
	groups = append(groups, scheduled...)
	for _, id := range groups { // dependent groups are planned together
		groups = append(groups, units[id]...)
		for _, other := range units[id] {
			delete(q.quiet, other)
		}
	}
	l.reconcile(ctx, sorted(groups), unchanged, now)
	return len(q.due)+len(q.changed) > 0
}

// takeChanged queues groups, and returns up to maxPass of the queue, by priority and then by arrival.
func (l *Loop) takeChanged(groups []forestall.GroupID) []forestall.GroupID {
	q, listed := &l.schedule, map[forestall.GroupID]bool{}
	groups = slices.DeleteFunc(append(q.changed, groups...), func(id forestall.GroupID) (repeated bool) {
		repeated, listed[id] = listed[id], true
		return repeated
	})
	if len(groups) > maxPass {
		sortByPriority(l.cfg.State(), groups)
	}
	n := min(len(groups), maxPass)
	q.changed = slices.Clone(groups[n:])
	return groups[:n]
}

func sortByPriority(s fsm.State, groups []forestall.GroupID) {
	priorityOf, priority := s.Priorities(s.Units()), make(map[forestall.GroupID]int, len(groups))
	for g := range s.GroupsIn(groups) {
		priority[g.Spec.ID] = priorityOf(g)
	}
	slices.SortStableFunc(groups, func(a, b forestall.GroupID) int { return priority[b] - priority[a] })
}

// unchangedGroups lists the tracked groups that need no new score, with their observations.
type unchangedGroups struct {
	ids  []forestall.GroupID
	seen map[forestall.ResourceID]scheduler.Observation
}

// takeDue returns up to n scheduled groups to score. On its way, it confirms the quiet groups
// whose inputs have not changed.
func (l *Loop) takeDue(n int, hurried bool, now time.Time) (changed []forestall.GroupID, unchanged unchangedGroups) {
	q, limit := &l.schedule, n+confirmSize
	if hurried {
		limit = 4 * n
	}
	unchanged.seen = map[forestall.ResourceID]scheduler.Observation{}
	for ; len(q.due) > 0 && len(changed) < n && limit > 0; q.due, limit = q.due[1:], limit-1 {
		id := q.due[0]
		g, seen := q.quiet[id], unchanged.seen
		if !g.tracked {
			seen = nil
		}
		if g.stamp == 0 || !q.canSkip(id, now) || l.cfg.Seen.Confirm(id, seen, now) != g.stamp {
			changed = append(changed, id)
		} else if g.tracked {
			unchanged.ids = append(unchanged.ids, id)
		}
	}
	return changed, unchanged
}

// scored records the inputs of a group's latest score.
func (q *schedule) scored(s fsm.State, g *forestall.Group, stamp evidence.Stamp) {
	entry := q.quiet[g.Spec.ID]
	entry.stamp, entry.tracked = stamp, g.Spec.WriterPolicy != forestall.Multi || g.Spec.Process == nil || s.Federation().Log
	q.quiet[g.Spec.ID] = entry
}

func (q *schedule) replanEvery() time.Duration {
	return min(max(q.paced(replanQuiet), time.Duration(q.fleetSize/replansPerSecond)*time.Second), maxReplanQuiet)
}

// paced returns the interval for periodic work on groups that need no action. It is doubled in
// a fleet larger than halfPaceAbove.
func (q *schedule) paced(interval time.Duration) time.Duration {
	if q.fleetSize > halfPaceAbove {
		return 2 * interval
	}
	return interval
}

// planned records that a group was planned, and whether it needs attention.
func (q *schedule) planned(id forestall.GroupID, quiet bool, now time.Time) {
	entry := q.quiet[id]
	q.forget(id)
	switch {
	case !quiet:
		q.watched[id] = true
	case q.fleetSize > passSize: // an offset per group spreads the work over the interval
		every := q.replanEvery()
		offset := time.Duration(ringPosition(string(id)) % uint64(every))
		entry.replanAt = now.Add(-offset).Truncate(every).Add(every + offset)
		q.quiet[id] = entry
	}
}

// canSkip reports whether planning can be skipped at now for a group that still needs no
// action.
func (q *schedule) canSkip(id forestall.GroupID, now time.Time) bool {
	wait := q.quiet[id].replanAt.Sub(now)
	return wait > 0 && wait <= q.replanEvery() // the clock may have been set back
}

// awaitsAgents reports whether planning a group of a large fleet should wait for its late
// evidence. After a leader change or under overload, each group would otherwise record that
// its evidence is missing, and then that it is back. Thousands of such decisions delay
// failovers, and the reports that they wait for.
func (l *Loop) awaitsAgents(id forestall.GroupID) bool {
	since, late := l.schedule.lateSince[id]
	unhealthy := func(r forestall.Resource) bool {
		return r.Health == forestall.HealthDegraded || r.Health == forestall.HealthFailed
	}
	return late && l.clock.Sub(since) < awaitLate && !slices.ContainsFunc(l.cfg.State().ResourcesOf(id), unhealthy)
}

func (q *schedule) noteLate(id forestall.GroupID, late bool, now time.Time) {
	if !late {
		delete(q.lateSince, id)
	} else if q.lateSince[id].IsZero() {
		q.lateSince[id] = now
	}
}

func (q *schedule) forget(id forestall.GroupID) {
	delete(q.watched, id)
	delete(q.quiet, id)
}

func sorted(ids []forestall.GroupID) []forestall.GroupID {
	slices.Sort(ids)
	return slices.Compact(ids)
}
