// Package patterns finds the trends, cycles and steps in a series' history, and projects each to a
// level. It does not decide which of them will continue. That is left to the trained model, for which
// it describes each projection by features that do not depend on the unit.
package patterns

import (
	"slices"
	"sync"

	"github.com/forestall/forestall/internal/series/history"
)

const (
	// Farthest is how far ahead a projection can reach, in seconds.
	Farthest = 365 * history.Day
	// Growth is projected at most stretch times as far ahead as it has lasted.
	stretch = 25
)

// Pattern is a way in which a series can rise.
type Pattern int

// The patterns.
const (
	Peak       Pattern = iota // of a cycle without growth
	Steps                     // separate rises
	Bursts                    // irregular peaks on top of a trend
	Highs                     // a trend of the highs
	AboveCycle                // a trend on top of the daily cycle
	Collected                 // a trend of the lows that the highs do not follow
	Lows                      // any other trend of the lows
)

// Projection tells when a series reaches a level if one pattern of its history continues.
type Projection struct {
	// Earliest and Latest bound the 80 % interval that follows from the pattern's own noise. All
	// three are seconds from now.
	Earliest, Expected, Latest int64
	Pattern                    Pattern
	// Undisturbed is the probability that the growth is not ended as earlier growth was.
	Undisturbed float64
	Features    [Width]float32

	// Slope is the mean growth per second, and Lasted its duration so far. Both are 0 without growth.
	Slope  float64
	Lasted int64
	// Step is the largest step, if a few steps make up most of the growth.
	Step float64
	// Period is history.Day or history.Week if a recurring peak reaches the level, and otherwise 0.
	Period int64
}

// Summary holds the patterns of a history at one moment. The history must not change while it is in use.
type Summary struct {
	view
	growths  []trend
	rises    func() Rises
	cleanUps func() []cleanUp
	days     func() days
	hours    func() hours
}

// Summarize finds the patterns of a history that includes the current value. The limit tells which
// changes are too small to matter, and which earlier peaks were failures.
func Summarize(h *history.Series, now int64, value, limit float64) *Summary {
	s := &Summary{view: view{history: h, now: now, span: now - h.Start(), value: value, limit: limit}}
	s.rises = sync.OnceValue(func() Rises { return FindRises(h, limit) })
	s.cleanUps, s.days, s.hours = sync.OnceValue(s.findCleanUps), sync.OnceValue(s.findDays), sync.OnceValue(s.findHours)
	s.settled = s.lowest(s.settlingTime())
	s.findCycles()
	s.growths = s.findGrowths(s.rises)
	return s
}

// Project returns a projection for each pattern that leads to a level above the current value.
func (s *Summary) Project(level float64) []Projection {
	v := s.view
	v.limit = level
	all, sources := make([]Projection, 0, len(s.growths)), make([]trend, 0, len(s.growths))
	for _, t := range s.growths {
		if p, ok := v.follow(t); ok && float64(p.Expected) <= stretch*t.lasted() {
			all, sources = append(all, p), append(sources, t)
		}
	}
	for _, cy := range v.cycles {
		// If usage varies between periods, a higher current level is weak evidence of a higher peak.
		peaks := cy.peaks(v, 0)
		peaks.shift -= 2 * cy.wander
		if p, ok := v.passage(trend{}, peaks); ok && p.Period != 0 {
			all, sources = append(all, p), append(sources, trend{})
		}
	}
	bursty := slices.ContainsFunc(sources, func(t trend) bool { return t.burst > 0 })
	for i, t := range sources {
		p := &all[i]
		if p.Pattern, p.Undisturbed = t.pattern(), s.undisturbed(v, t, p); bursty {
			p.Period = 0
		}
		s.describe(p, v, t)
	}
	return all
}

// undisturbed returns the probability that the growth t is not ended as earlier growth was: by a restart,
// by a clean-up, or with a job.
func (s *Summary) undisturbed(v view, t trend, p *Projection) float64 {
	if t.size == 0 {
		return 1
	}
	probability := v.outlastsRestarts(p) * (1 - v.ceilingDoubt(s.cleanUps(), t.slope))
	if !t.adjusted {
		probability *= 1 - s.rises().like(t).doubt(v, float64(t.blocks[0].Low))
	}
	return probability
}

// view is a series' history with its current value, and the level of interest.
type view struct {
	history      *history.Series
	now, span    int64
	value, limit float64
	settled      float64 // the value without a spike or a running job
	cycles       []cycle
}

// lowest returns the series' lowest value within the given number of seconds before now.
func (v view) lowest(seconds int64) float64 {
	return min(v.value, float64(v.history.RangeSince(v.now-seconds).Low))
}

func median(values []float64) float64 {
	slices.Sort(values)
	return values[(len(values)-1)/2]
}
