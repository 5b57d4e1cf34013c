package patterns

import (
	"math"
	"slices"

	"github.com/forestall/forestall/internal/series/history"
)

const (
	// noiseFloor is the minimum uncertainty of a usage value, as a share of the limit.
	noiseFloor = 0.002
	// standsOut is the height, as a share of the limit, from which a recurring peak matters.
	standsOut = 0.02
	// z90 is the normal deviate of the 90th percentile.
	z90 = 1.2816
)

// profile is the expected usage from now on, assuming no growth. Its values repeat
// periodically.
type profile struct {
	step   int64
	lag    int64 // seconds of the first step that have passed
	values []float64
	shift  float64 // added to each value
}

func flat(level float64) profile { return profile{step: history.Minute, values: []float64{level}} }

func (p profile) at(seconds int64) float64 {
	return p.values[(seconds+p.lag)/p.step%int64(len(p.values))] + p.shift
}

// follow projects when trend t reaches the limit. It extrapolates from the recent usage
// minimum or maximum, depending on the kind of trend.
func (v view) follow(t trend) (Projection, bool) {
	if t.irregular {
		return v.passage(t, flat(v.settled))
	}
	low, high := v.envelope(t)
	switch {
	case t.burst > 0:
		p, ok := v.passage(t, flat(low+t.burst))
		p.Latest += t.size * int64(len(t.blocks)) / 2 // the wait for another peak of that height
		return p, ok
	case t.highs:
		// If usage has fallen below the previous time block's minimum, lower the predicted peaks
		// by the same amount.
		drop := 0.0
		if previous := t.blocks[len(t.blocks)-2]; previous.Known() {
			drop = max(0, float64(previous.Low)-v.value)
		}
		if drop > t.growth(2*float64(t.size))+3*t.spread { // it has ended the growth
			return Projection{}, false
		}
		if t.size < history.Day {
			return v.passage(t, flat(high-drop))
		}
		return v.passage(t, v.lastPeriod(t, drop))
	case t.pattern() == Collected:
		return v.passage(t, flat(low))
	case len(v.cycles) == 0 || !t.adjusted && t.size < history.Day: // the growth may be part of the cycle
		return v.passage(t, flat(low+t.usualSwing()))
	}
	if t.size >= history.Day {
		t = t.atPeaks()
	}
	earliest := Projection{Expected: Farthest}
	for _, c := range v.cycles {
		if p, ok := v.passage(t, c.peaks(v, t.slope)); ok && p.Expected < earliest.Expected {
			earliest = p
		}
	}
	return earliest, earliest.Expected < Farthest
}

// atPeaks returns a trend of the lows with the slope that it has at the peaks. If the load grows, these
// rise faster, up to in proportion to their height.
func (t trend) atPeaks() trend {
	last := t.blocks[len(t.blocks)-1]
	factor := min(median(increments(t.blocks, true))/median(increments(t.blocks, false)), float64(last.High/last.Low))
	if factor > 1.5 && !math.IsInf(factor, 0) {
		t.slope, t.spread = factor*t.slope, factor*t.spread
	}
	return t
}

// collected reports whether usage looks like a garbage-collected heap: the blocks' minima rise
// while their maxima rise much less, because garbage fills the remaining space. It checks the
// first two blocks, because a single high block may be a one-off job.
func collected(blocks []history.Range) bool {
	last := blocks[len(blocks)-1]
	behind := func(first history.Range) bool { return !first.Known() || last.High-first.High < (last.Low-first.Low)/2 }
	return behind(blocks[0]) && behind(blocks[1])
}

// envelope returns the lowest and highest usage in the last time block, each extrapolated to
// now along trend t.
func (v view) envelope(t trend) (low, high float64) {
	low, high = v.value, v.value
	for b := range v.history.Since(v.now - t.size) {
		low = min(low, float64(b.Low)+t.slope*float64(v.now-b.Start))
		high = max(high, float64(b.High)+t.slope*float64(max(0, v.now-b.End)))
	}
	return low, high
}

// swings returns the range between minimum and maximum usage in each of the last n time blocks,
// excluding growth.
func (t trend) swings(n int) []float64 {
	all := make([]float64, 0, n)
	for _, b := range t.blocks[max(0, len(t.blocks)-n):] {
		if b.Known() {
			all = append(all, max(0, float64(b.High-b.Low)-t.slope*float64(t.size)))
		}
	}
	return all
}

func (t trend) usualSwing() float64 { return median(t.swings(5)) }

// lastPeriod returns the usage maxima over the last time block, which is a day or a week,
// extrapolated to now along trend t.
func (v view) lastPeriod(t trend, drop float64) profile {
	p := profile{step: max(10*history.Minute, t.size/168), shift: -drop}
	blocks, end := v.history.Blocks(v.now, p.step, int(t.size/p.step)+1)
	p.lag = v.now - end + p.step
	for i, b := range blocks[:len(blocks)-1] {
		p.values = append(p.values, float64(b.High)+t.slope*float64(t.size-int64(i+1)*p.step))
	}
	return p
}

// passage projects when the usage profile level, plus the growth of trend t, first reaches
// the limit.
func (v view) passage(t trend, level profile) (Projection, bool) {
	top := slices.Max(level.values) + level.shift
	first := func(z float64) int64 {
		needed := func(seconds int64) float64 {
			deviation := math.Sqrt(noiseFloor*noiseFloor*v.limit*v.limit + t.variance(float64(seconds)))
			return v.limit - t.growth(float64(seconds)) - z*deviation
		}
		at := Search(Farthest, func(seconds int64) bool { return top >= needed(seconds) })
		for tries := 2 * len(level.values); tries > 0 && at < Farthest && level.at(at) < needed(at); tries-- {
			at += level.step - (at+level.lag)%level.step
		}
		return min(at, Farthest)
	}
	expected := first(0)
	if expected >= Farthest {
		return Projection{}, false
	}
	f := Projection{Earliest: min(expected, first(z90)), Expected: expected, Latest: max(expected, min(first(-z90), 3*expected+history.Day))}
	if t.size > 0 {
		f.Slope, f.Lasted = t.slope, int64(t.lasted())
	}
	if t.irregular && 2*t.course.steps < t.steps() {
		f.Step = t.course.largest
	}
	if height := level.at(expected) - level.shift - median(slices.Clone(level.values)); height > standsOut*v.limit {
		f.Period = level.step * int64(len(level.values))
		if max(level.at(expected+history.Day), level.at(expected+6*history.Day)) > level.at(expected)-height/4 { // it recurs a day later or earlier
			f.Period = history.Day
		}
		f.Latest += 2*jitter + level.step // the profile has each peak at its earliest
	}
	return f, true
}

// Search returns the first number of seconds for which reached is true, to within half a
// percent. It returns longest if there is none.
func Search(longest int64, reached func(int64) bool) int64 {
	if reached(0) {
		return 0
	}
	before, after := int64(0), history.Minute
	for ; !reached(after); before, after = after, min(longest, 2*after) {
		if after >= longest {
			return longest
		}
	}
	for after-before > 1+after/200 {
		if middle := (before + after) / 2; reached(middle) {
			after = middle
		} else {
			before = middle
		}
	}
	return after
}
