package reconcile

import (
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/operation"
	"github.com/forestall/forestall/server/scheduler"
)

// IdleFor returns how long reconcile passes would change nothing if agents kept
// reporting the same values. The result is rounded down to a second and capped at
// most. The simulator skips this time.
func (l *Loop) IdleFor(now time.Time, most time.Duration) time.Duration {
	s := l.cfg.State()
	now = now.UTC()
	if len(s.RunningOperations()) > 0 {
		return 0
	}
	v := l.cfg.Seen.View(s, now)
	// What is due stays so until it is done: the first second in which something is due
	// lies between one without and one with.
	still, due := time.Duration(0), time.Second
	for ; !l.due(s, v, now, due); due *= 4 {
		if still = due; due >= most {
			return most
		}
	}
	for due-still > time.Second {
		if mid := (still + (due-still)/2).Truncate(time.Second); l.due(s, v, now, mid) {
			due = mid
		} else {
			still = mid
		}
	}
	return min(still, most)
}

// due reports whether a round would change something ahead from now.
func (l *Loop) due(s fsm.State, v scheduler.View, now time.Time, ahead time.Duration) bool {
	at := now.Add(ahead)
	v = goneOn(v, now, ahead)
	if len(scheduler.Assess(s, v, at)) > 0 || len(l.outcomes(s, at)) > 0 {
		return true
	}
	for d := range scheduler.Drafts(s, v, at) {
		if prev, known := l.before(s, d.Group); d.Operation != "" || !known || scheduler.Changed(prev, d.Decision) {
			return true
		}
	}
	for r := range s.Resources() {
		if operation.IsLeftover(r) {
			return true
		}
	}
	for g := range s.Groups() {
		if !g.Spec.Capabilities().HoldsData {
			continue
		}
		seen := l.sights(s, g.Spec.ID, operation.SyncTask(g))
		for id, x := range seen.Seen {
			x.At = later(x.At, now, ahead)
			seen.Seen[id] = x
		}
		if step := operation.Synchronize(s, g.Spec.ID, seen, at); len(step.Commands)+len(step.Tasks) > 0 {
			return true
		}
	}
	return false
}

// goneOn is v after agents went on as they do.
func goneOn(v scheduler.View, now time.Time, ahead time.Duration) scheduler.View {
	next := v
	next.Scores, next.Seen = make(map[forestall.ResourceID]scheduler.Score, len(v.Scores)), make(map[forestall.ResourceID]scheduler.Observation, len(v.Seen))
	for id, sc := range v.Scores {
		if at := later(sc.At, now, ahead); at != sc.At {
			sc.At = at
			sc.Recent = append(slices.Repeat([]int{sc.Permille}, min(int(ahead/time.Second), evidence.MaxRecent)), sc.Recent...)
			sc.Recent = sc.Recent[:min(len(sc.Recent), evidence.MaxRecent)]
		}
		next.Scores[id] = sc
	}
	for id, x := range v.Seen {
		if x.At = later(x.At, now, ahead); x.Ready {
			x.ReadyAt = later(x.ReadyAt, now, ahead)
		}
		next.Seen[id] = x
	}
	return next
}

// later is when something was said last that was said at t, and is said each second.
func later(t, now time.Time, ahead time.Duration) time.Time {
	if now.Sub(t) > 2*time.Second {
		return t
	}
	return t.Add(ahead)
}
