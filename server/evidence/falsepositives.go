package evidence

import (
	"slices"
	"time"

	"github.com/forestall/forestall"
)

// apart is between two thresholds at which needless moves are counted, in percent.
const apart = 5

// calls counts, for each threshold, how often the scores of a group called for a move
// that no failure followed. It is the arithmetic behind a threshold: what it would cost
// is known before anybody sets it.
type calls struct {
	since time.Time // of the first look
	at    [100 / apart]call
}

type call struct {
	last, open time.Time // the newest one, and that of which nobody knows yet whether it was needless
	of         forestall.ResourceID
	needless   int
}

// look is what one resource of the group shows.
type look struct {
	id       forestall.ResourceID
	called   int           // highest threshold, in percent, at which its score calls for a move; 0: none
	failed   time.Time     // since when it does; zero: it works
	horizon  time.Duration // in which a failure bears a score out
	coolDown time.Duration // in which there is no second move
}

func (c *calls) observe(l look, now time.Time) {
	if c.since.IsZero() {
		c.since = now
	}
	for i := range c.at {
		at := &c.at[i]
		switch {
		case at.open.IsZero():
		case at.of == l.id && !l.failed.IsZero(): // it was right, or too late to be wrong
			at.open = time.Time{}
		case now.Sub(at.open) > l.horizon:
			at.needless++
			at.open = time.Time{}
		}
		if l.called >= (i+1)*apart && l.failed.IsZero() && at.open.IsZero() && (at.last.IsZero() || now.Sub(at.last) >= l.coolDown) {
			at.last, at.open, at.of = now, now, l.id
		}
	}
}

// calledAt is the highest threshold at which a score calls for a move: k of the last m
// scores reach it, the newest among them, and the host is to blame.
func calledAt(r *resource, of forestall.Suspicion) int {
	last := r.recent[:min(of.M, len(r.recent))]
	if r.report.Score.Cause != forestall.CauseHost || of.K < 1 || len(last) < of.K {
		return 0
	}
	newest := last[0]
	last = slices.Sorted(slices.Values(last))
	return min(newest, last[len(last)-of.K]) / 10
}

// FalsePositiveMoves returns how many false-positive moves a group's scores would have caused
// since this server became leader.
func (s *Store) FalsePositiveMoves(id forestall.GroupID, now time.Time) forestall.FalsePositiveMoves {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.calls[id]
	if c == nil {
		return forestall.FalsePositiveMoves{}
	}
	out := forestall.FalsePositiveMoves{Watched: forestall.Duration(now.Sub(c.since))}
	for i, at := range c.at {
		out.At = append(out.At, forestall.ThresholdMoves{Percent: (i + 1) * apart, Moves: at.needless})
	}
	return out
}
