package evidence

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/scoring/consolidate"
	"github.com/forestall/forestall/scoring/detect"
)

// idleScore is the last computed score of a resource whose fresh evidence showed no risk. It
// stays valid until that changes, so most resources of a healthy fleet are not scored again
// each second.
type idleScore struct {
	in      consolidate.Input // without the evidence
	active  bool
	items   int // number of evidence items; 0 if there is no such score
	anomaly []float32
	expired []string // signals that only lower the confidence
	values  map[string]float64
}

// idleness returns the cache key for the score of r, and the time of its newest evidence. The
// key is the zero value if the evidence shows any risk.
func (r *resource) idleness(in *consolidate.Input, active bool) (idle idleScore, newest time.Time) {
	idle = idleScore{in: *in, active: active, items: len(r.evidence) + len(r.calm.all())}
	newest = in.Calm.Newest
	for i := range r.evidence {
		e := &r.evidence[i]
		fresh := e.Fresh(in.Now, consolidate.Skew)
		if !fresh && e.Signal != detect.SignalUnusual {
			idle.expired = append(idle.expired, e.Signal)
			continue
		}
		if !indicatesNothing(e) || !fresh {
			return idleScore{}, newest
		}
		if e.Signal == detect.SignalUnusual {
			idle.anomaly = e.Signals
		} else if e.At.After(newest) {
			newest = e.At
		}
	}
	return idle, newest
}

func indicatesNothing(e *forestall.Evidence) bool {
	return e.Value == 0 && !e.Hard && e.History == nil && !consolidate.IsOutlook(e)
}

// covers reports whether the cached score a can be reused, because next has the same inputs.
func (a *idleScore) covers(next *idleScore) bool {
	x, y := &a.in, &next.in
	return a.items > 0 && a.items == next.items && a.active == next.active && slices.Equal(a.anomaly, next.anomaly) && slices.Equal(a.expired, next.expired) &&
		x.Calm.Fresh == y.Calm.Fresh && x.Calm.Expired == y.Calm.Expired &&
		x.Kind == y.Kind && x.Workload == y.Workload && x.Horizon == y.Horizon && x.Scorer == y.Scorer && x.Anomaly == y.Anomaly &&
		x.Promoted == y.Promoted && slices.Equal(x.Learned, y.Learned) && slices.Equal(x.Candidates, y.Candidates)
}

// renewScore does what a tick would do if it reused a score that is too low for a training example.
// It reports false if the resource needs a tick.
func (r *resource) renewScore(models *consolidate.Input, now time.Time) bool {
	in := r.idle.in
	in.Now, in.Calm = now, r.calm.summarize(now)
	in.Learned, in.Promoted, in.Scorer, in.Candidates, in.Anomaly = models.Learned, models.Promoted, models.Scorer, models.Candidates, models.Anomaly
	if len(r.evidence)+len(r.calm.all()) == 0 { // such as a cold standby
		return r.report.Fresh == 0 && r.recent == nil
	}
	next, newest := r.idleness(&in, r.idle.active)
	outdated := next.expired != nil && slices.ContainsFunc(r.evidence, func(e forestall.Evidence) bool { return now.Sub(e.At) > dropAfter })
	if !r.idle.covers(&next) || outdated || r.report.Fresh == 0 || r.report.Probability >= leastExampleScore {
		return false
	}
	r.report.Score.At, r.shown.At = newest, newest
	r.addRecent(now)
	return true
}
