package consolidate

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/scoring/detect"
)

// The classes of Term. The first four approach a limit and have a course.
const (
	classUsage    = "usage"
	classLatency  = "latency"
	classErrors   = "errors"
	classFlaky    = "flaky"     // intermittent probe failures
	classLevel    = "deviation" // a single series above its baseline
	classAnomaly  = "anomaly"   // all series together, according to the anomaly model
	classAsStated = "stated"    // already a probability: probe verdicts, hardware risk, a reached limit
)

// Term is the input of a [Scorer] for one signal.
type Term struct {
	Signal string    `json:"signal"`
	Family string    `json:"family"` // only the strongest term of a family counts
	Class  string    `json:"class"`
	Prior  float32   `json:"prior"`       // probability according to baseline/1
	X      []float32 `json:"x,omitempty"` // features of the course; nil without one
}

// width is the length of Term.X.
const width = 11

// leastPrior keeps the log odds finite for a course in which the forecaster sees no trend.
const leastPrior = 0.02

func logit(p float64) float64 { return math.Log(p / (1 - p)) }

// course is a valid forestall.Evidence.History.
type course []float32

func courseOf(e *forestall.Evidence) course {
	if len(e.History) != detect.CourseScales+1 || slices.ContainsFunc(e.History, func(v float32) bool { return !(v >= -2 && v <= 2) }) {
		return nil
	}
	return e.History
}

// consumed is the share of the long-term headroom that entry k has used up.
func (c course) consumed(k int) float64 {
	base := c[detect.CourseScales-1]
	if c[k] >= 1 {
		return 1
	}
	return float64(max(0, c[k]-base) / max(1-base, 1e-6))
}

// slope is the growth per second at time scale k.
func (c course) slope(k int) float64 {
	return max(1e-12, float64(c[k]-c[k+1])/(detect.CourseLag(k+1)-detect.CourseLag(k)))
}

// left is the number of seconds until the limit at the growth of time scale k.
func (c course) left(k int) float64 { return float64(max(0, 1-c[min(k, 1)])) / c.slope(k) }

// features are ratios, so that they apply to any series, limit and horizon.
func (c course) features(prior float64, horizon time.Duration) []float32 {
	due := func(k int) float64 { // near 1 if the limit is well within the horizon
		ratio := c.left(k) / max(horizon.Seconds(), 1)
		return 1 / (1 + ratio*ratio)
	}
	sustained := func(k int) float64 { // 1 unless the growth is slowing down
		return min(1, c.slope(k)/c.slope(k+1))
	}
	x := [width]float64{
		logit(prior) / 4,
		c.consumed(1), c.consumed(2),
		due(0), due(1), due(2),
		sustained(0), sustained(1),
		c.consumed(1) * due(1) * sustained(1),
		c.consumed(0) * prior,
		-min(1, 4*(c.consumed(detect.CourseScales)-c.consumed(0))), // it was higher before, and survived
	}
	out := make([]float32, width)
	for i, v := range x {
		out[i] = float32(math.Round(v*1000) / 1000)
	}
	return out
}

// Rise returns a key and a value for Peer.Values: the share of its headroom that the
// signal has recently used up. The key is empty if the signal has no course.
func Rise(e *forestall.Evidence) (key string, share float64) {
	if c := courseOf(e); c != nil {
		return e.Signal + ".rise", c.consumed(1)
	}
	return "", 0
}

func flaky(signal string) bool {
	return strings.HasPrefix(signal, "probe.") && strings.HasSuffix(signal, ".failures.forecast")
}

func (p *part) term(horizon time.Duration) Term {
	t := Term{Signal: p.e.Signal, Family: p.family, Class: classAsStated, Prior: float32(p.p)}
	class, _ := classify(t.Signal)
	c := courseOf(&p.e)
	switch {
	case p.e.Hard || class == probeFails || class == "process.gone":
	case t.Signal == detect.SignalUnusual:
		t.Class = classAnomaly
	case class != forecasts && class != "errors.rate":
		t.Class = classLevel
	case c != nil:
		t.Prior = max(t.Prior, leastPrior)
		t.Class, t.X = classUsage, c.features(float64(t.Prior), horizon)
		if flaky(t.Signal) {
			t.Class, t.Family = classFlaky, "errors"
		} else if p.family == classLatency || p.family == classErrors {
			t.Class = p.family
		}
	}
	return t
}
