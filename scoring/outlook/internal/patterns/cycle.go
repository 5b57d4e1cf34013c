package patterns

import (
	"math"
	"slices"

	"github.com/forestall/forestall/internal/series/history"
)

const (
	// anchorSpan is the window over which current usage is compared with usage at the same time
	// in earlier periods.
	anchorSpan = 4 * history.Hour
	// jitter is how much earlier or later a scheduled job may run.
	jitter = 30 * history.Minute
	// leastSwing is the smallest amplitude, as a share of the limit, at which a periodic pattern
	// counts as a cycle.
	leastSwing = 0.005
)

// cycle is the expected usage over the next period of a recurring pattern, assuming no growth.
// It is the median of the previous periods, each shifted to the current usage level.
type cycle struct {
	period, step int64
	start        int64 // of the first entry
	repeats      int   // periods that it rests on
	lows, highs  []float64
	// wander is the typical difference in usage between the same point of two periods, excluding
	// growth.
	wander float64
}

func (v *view) findCycles() {
	for _, c := range []cycle{{period: history.Day, step: 10 * history.Minute, repeats: 7}, {period: history.Week, step: history.Hour, repeats: 4}} {
		if c.fit(*v) && c.swing() >= leastSwing*v.limit {
			v.cycles = append(v.cycles, c)
		}
	}
}

func (c *cycle) swing() float64 { return slices.Max(c.highs) - slices.Min(c.lows) }

// fit estimates the cycle from up to c.repeats past periods. It needs at least two.
func (c *cycle) fit(v view) bool {
	if v.span < 2*c.period {
		return false
	}
	length, anchor := int(c.period/c.step), int(anchorSpan/c.step)
	blocks, end := v.history.Blocks(v.now, c.step, c.repeats*length+anchor)
	present := len(blocks) - 1
	lowShifts, highShifts := []float64{0}, []float64{0} // from the level of k periods ago to the present one
	for k := 1; k <= c.repeats; k++ {
		var lows, highs []float64
		for i := present - anchor + 1; i <= present; i++ {
			if then := blocks[i-k*length]; blocks[i].Known() && then.Known() {
				lows, highs = append(lows, float64(blocks[i].Low-then.Low)), append(highs, float64(blocks[i].High-then.High))
			}
		}
		if len(lows) < int(anchorSpan/history.Hour)/2 {
			break
		}
		lowShifts, highShifts = append(lowShifts, median(lows)), append(highShifts, median(highs))
	}
	if c.repeats, c.start = len(lowShifts)-1, end-c.step; c.repeats < 2 {
		return false
	}
	c.wander = wander(blocks[len(blocks)-anchor-c.repeats*length:len(blocks)-anchor], length)
	reach := int((jitter + c.step - 1) / c.step)
	c.lows, c.highs = make([]float64, length), make([]float64, length)
	var lows, highs []float64
	for phase := range length {
		lows, highs = lows[:0], highs[:0]
		for k := 1; k <= c.repeats; k++ {
			i, growth := present-k*length+phase, (highShifts[k]-highShifts[k-1])/float64(length)
			if !blocks[i].Known() {
				continue
			}
			high := math.Inf(-1)
			for j := max(0, i-reach); j <= min(present, i+reach); j++ {
				high = max(high, float64(blocks[j].High)-growth*float64(j-i))
			}
			low := float64(blocks[i].Low) + lowShifts[k] - (lowShifts[k]-lowShifts[k-1])*float64(phase)/float64(length)
			lows, highs = append(lows, low), append(highs, high+highShifts[k]-growth*float64(phase))
		}
		switch {
		case len(lows) >= 2:
			c.lows[phase], c.highs[phase] = median(lows), median(highs)
		case phase > 0:
			c.lows[phase], c.highs[phase] = c.lows[phase-1], c.lows[phase-1]
		default:
			c.lows[0], c.highs[0] = v.value, v.value
		}
	}
	return true
}

// wander measures how much usage peaks vary between periods. It takes the change of each
// block's maximum since one period earlier, and returns the 90th percentile of these changes'
// distance from their median.
func wander(blocks []history.Range, period int) float64 {
	var changes []float64
	for i := period; i < len(blocks); i += 3 {
		if blocks[i].Known() && blocks[i-period].Known() {
			changes = append(changes, float64(blocks[i].High-blocks[i-period].High))
		}
	}
	if len(changes) == 0 {
		return 0
	}
	usual := median(changes)
	for i := range changes {
		changes[i] = math.Abs(changes[i] - usual)
	}
	slices.Sort(changes)
	return changes[len(changes)*9/10]
}

// lowest returns the cycle's lowest expected usage between two times.
func (c cycle) lowest(from, until int64) float64 {
	low, n := math.Inf(1), int64(len(c.lows))
	for at, phase := from, ((from-c.start)/c.step%n+n)%n; at < until; at += c.step {
		if c.lows[phase] < low {
			low = c.lows[phase]
		}
		if phase++; phase == n {
			phase = 0
		}
	}
	return low
}

// subtract returns a copy of blocks with the cycle's expected usage subtracted. Each block
// spans size seconds, and the last one ends at end.
func (c cycle) subtract(blocks []history.Range, size, end int64) []history.Range {
	out := slices.Clone(blocks)
	for i := range out {
		from := end - int64(len(out)-i)*size
		usual := float32(c.lowest(from, from+size))
		out[i].Low, out[i].High = out[i].Low-usual, out[i].High-usual
	}
	return out
}

// peaks returns the expected usage maxima of the next period. The cycle's level is a median
// over hours, so peaks corrects it for a recent drop, and for recent growth at the given
// slope.
func (c cycle) peaks(v view, slope float64) profile {
	shift := min(0, v.value-c.lowest(c.start-2*jitter, c.start+2*jitter))
	if ahead := v.value - c.highs[0]; ahead > 0 {
		shift = min(ahead, slope*float64(anchorSpan)/2)
	}
	return profile{step: c.step, lag: v.now - c.start, values: c.highs, shift: shift}
}
