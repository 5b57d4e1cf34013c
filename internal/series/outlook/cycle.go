package outlook

import (
	"math"
	"slices"

	"github.com/forestall/forestall/internal/series/history"
)

const (
	// anchorSpan is the time over which the present level is compared with that of earlier periods.
	anchorSpan = 4 * history.Hour
	// jitter is how much earlier or later a scheduled job may run.
	jitter = 30 * history.Minute
	// leastSwing is the share of the limit that a cycle must span.
	leastSwing = 0.005
)

// cycle is the course of the next period without any growth. It is the median of the previous
// periods, each moved to the present level.
type cycle struct {
	period, step int64
	start        int64 // of the first entry
	repeats      int   // periods that it rests on
	lows, highs  []float64
	// wander is how far the level at one phase commonly differs between two periods, apart from growth.
	wander float64
}

func (v *view) findCycles() {
	for _, c := range []cycle{{period: history.Day, step: 10 * history.Minute, repeats: 7}, {period: history.Week, step: history.Hour, repeats: 4}} {
		if c.fit(*v) && slices.Max(c.highs)-slices.Min(c.lows) >= leastSwing*v.limit {
			v.cycles = append(v.cycles, c)
		}
	}
}

// fit uses up to c.repeats periods, and needs two.
func (c *cycle) fit(v view) bool {
	if v.now-v.history.Start() < 2*c.period {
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
		if len(lows) < anchor/4 {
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

// wander returns the 90th percentile of the deviations of the highs from those a period earlier.
// Deviations count from their median.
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

// lowest returns the lowest value of the cycle from one time until another.
func (c cycle) lowest(from, until int64) float64 {
	low, n := math.Inf(1), int64(len(c.lows))
	for at := from; at < until; at += c.step {
		low = min(low, c.lows[((at-c.start)/c.step%n+n)%n])
	}
	return low
}

// subtract returns blocks of the given size and end, less the cycle.
func (c cycle) subtract(blocks []history.Range, size, end int64) []history.Range {
	out := slices.Clone(blocks)
	for i := range out {
		from := end - int64(len(out)-i)*size
		usual := float32(c.lowest(from, from+size))
		out[i].Low, out[i].High = out[i].Low-usual, out[i].High-usual
	}
	return out
}

// peaks returns the highs of the next period. The cycle's level is a median over hours, so this
// corrects it for a recent drop, and for recent growth at the given slope.
func (c cycle) peaks(v view, slope float64) profile {
	shift := min(0, v.value-c.lowest(c.start-2*jitter, c.start+2*jitter))
	if ahead := v.value - c.highs[0]; ahead > 0 {
		shift = min(ahead, slope*float64(anchorSpan)/2)
	}
	return profile{step: c.step, lag: v.now - c.start, values: c.highs, shift: shift}
}
