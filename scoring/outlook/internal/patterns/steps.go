package patterns

import (
	"math"
	"slices"

	"github.com/forestall/forestall/internal/series/history"
)

// Usage must stay at a level for a time between these for that to count as a step.
const settling, longestSettling = 10 * history.Minute, history.Day

// settlingTime returns how long the latest rise must last to count as a step. That is longer than
// earlier peaks of its height have lasted.
func (s *Summary) settlingTime() int64 {
	seconds, base := settling, s.lowest(longestSettling)
	if height := s.lowest(settling) - base; height >= leastHeight(base, s.limit) {
		for _, r := range s.rises() {
			if lasted := (r.ended - r.began) * 5 / 4; 3*r.height() >= 2*height && lasted <= longestSettling {
				seconds = max(seconds, lasted)
			}
		}
	}
	return seconds
}

// findSteps describes the rise since the lowest of the blocks, if it came in separate steps. A disk that
// grows in a few large steps has no significant trend, but is likely to rise as much again.
func (v view) findSteps(blocks []history.Range, size int64, least float64) (trend, bool) {
	const (
		// onset is the share of the rise below which it has not begun.
		onset = 0.03
		// One spurt is either a trend or over. Two make fewestSpurts if one has 7 % of the other's size.
		fewestSpurts = 1.14
		// If more than this share of the rises was undone, the series only fluctuates.
		mostUndone = 0.6
	)
	last := len(blocks) - 1
	from := last
	for i, b := range slices.Backward(blocks) {
		if b.Low < blocks[from].Low {
			from = i
		}
	}
	level := min(v.settled, v.lowest(size/8))
	if size > history.Day { // what has not lasted a week may be undone each week; the daily blocks show it
		level = min(level, float64(blocks[last].Low))
	}
	from += lastReset(blocks[from:], level)
	rise := level - float64(blocks[from].Low)
	if from == last || rise < least || !blocks[last].Known() {
		return trend{}, false
	}
	blocks = slices.Clone(blocks)
	blocks[last].Low = float32(level)
	for i, begun := from, float64(blocks[from].Low)+onset*rise; i < last && (!blocks[i].Known() || float64(blocks[i].Low) <= begun); i++ {
		if blocks[i].Known() {
			from = i
		}
	}
	t := trend{size: size, blocks: blocks[from:], irregular: true}
	if t.course = t.findCourse(); !(t.course.spurts >= fewestSpurts) || t.course.loss > mostUndone*t.course.gain {
		return trend{}, false
	}
	if t.slope = rise / t.lasted(); t.usualSwing() > 2*rise { // the lows of such blocks differ by chance
		return trend{}, false
	}
	for _, d := range increments(t.blocks, false) {
		t.spread += (d - rise/t.steps()) * (d - rise/t.steps()) / t.steps()
	}
	t.spread = math.Sqrt(t.spread)
	return t, true
}

// lastReset returns the last block in which most of the way from the first one to level was undone, or 0.
func lastReset(blocks []history.Range, level float64) (at int) {
	base := blocks[0].Low
	rise := float32(level) - base
	for i, b := range blocks[1:] {
		if before := blocks[i]; before.Known() && b.Low < base+rise/3 && before.Low > b.Low+rise/2 {
			at = i + 1
		}
	}
	return at
}

// course describes how growth is spread over its blocks.
type course struct {
	gain, loss float64 // sums of the rises and of the drops
	// steps is the number of equal steps that would be as uneven as the rises, and largest the
	// largest of these.
	steps, largest float64
	// spurts is like steps, but counts consecutive rises as one.
	spurts float64
	// late and latest are the growth rates of the second half and of the last two blocks, relative
	// to the mean.
	late, latest float64
	pause        float64 // blocks since the last rise of at least half of the mean
}

func (t trend) findCourse() (c course) {
	changes := increments(t.blocks, t.highs)
	var squares, spurt, spurtSquares float64
	for _, d := range changes {
		c.gain, c.loss, c.largest, squares = c.gain+max(0, d), c.loss+max(0, -d), max(c.largest, d), squares+d*max(0, d)
	}
	mean, half := c.gain/float64(len(changes)), len(changes)/2
	for i, d := range changes {
		if spurt += max(0, d); d < mean/8 {
			spurtSquares, spurt = spurtSquares+spurt*spurt, 0
		}
		if c.pause++; d >= mean/2 {
			c.pause = 0
		}
		if i >= len(changes)-half {
			c.late += d / mean / float64(half)
		}
		if i >= len(changes)-2 {
			c.latest += d / mean / 2
		}
	}
	c.steps, c.spurts = c.gain*c.gain/squares, c.gain*c.gain/(spurtSquares+spurt*spurt)
	return c
}
