package patterns

import (
	"math"
	"slices"

	"gonum.org/v1/gonum/floats"

	"github.com/forestall/forestall/internal/series/history"
)

// scales lists the lengths of the time blocks in which to look for trends. Noise, garbage
// collection and log rotation do not affect the minima and maxima of blocks that are longer
// than their period.
var scales = [...]struct {
	size         int64
	fewest, most int // blocks
}{
	{5 * history.Minute, 7, 24},
	{20 * history.Minute, 5, 18},
	{history.Hour, 5, 30},
	{3 * history.Hour, 5, 32},
	{8 * history.Hour, 5, 30},
	{history.Day, 4, 42},
	{history.Week, 4, 13},
}

const (
	// leastRise is the minimum growth, as a share of the limit, that is projected.
	leastRise = 0.002
	// Growth below leastSignificance is only projected as steps.
	leastSignificance = 2.4
	// There are few weeks to go by, and quiet weekends hide their growth at all shorter scales.
	leastWeeklySignificance = 1.6
)

// trend is steady growth over the latest time blocks, modelled as a random walk with drift.
// Unlike linear regression, this model finds no trend in a single step or in usage that
// fluctuates randomly.
type trend struct {
	size     int64           // of a block
	blocks   []history.Range // those that the growth spans
	highs    bool            // it describes the highs, and otherwise the lows
	adjusted bool            // the daily cycle was subtracted first

	// irregular tells that it is no trend, but a rise in separate steps. Its significance is 0.
	irregular bool
	burst     float64 // height of irregular peaks on top of it, or 0

	slope        float64 // per second, now
	decay        float64 // rate at which the slope declines, per second; negative if it rises
	spread       float64 // standard deviation of the growth per block
	significance float64 // as a normal deviate
	course       course
}

func (t trend) steps() float64  { return float64(len(t.blocks) - 1) }
func (t trend) lasted() float64 { return t.steps() * float64(t.size) }

func (t trend) pattern() Pattern {
	switch {
	case t.size == 0:
		return Peak
	case t.irregular:
		return Steps
	case t.burst > 0:
		return Bursts
	case t.highs:
		return Highs
	case t.adjusted:
		return AboveCycle
	case collected(t.blocks):
		return Collected
	}
	return Lows
}

// growth returns how much usage grows under the trend within the given number of seconds.
func (t trend) growth(seconds float64) float64 {
	if t.decay != 0 {
		return -t.slope * math.Expm1(-t.decay*seconds) / t.decay
	}
	return t.slope * seconds
}

// variance returns the variance of growth(seconds). Growth rates change, so it includes an
// uncertainty of a tenth of the growth.
func (t trend) variance(seconds float64) float64 {
	if t.size == 0 {
		return 0
	}
	k, drift := seconds/float64(t.size), 0.1*t.growth(seconds)
	if t.highs && t.size >= history.Day { // the height of the next peak is uncertain, however close it is
		k = max(k, 0.5)
	}
	return t.spread*t.spread*(k+k*k/t.steps()) + drift*drift
}

// findGrowths returns the trends and the steps at each scale.
func (v view) findGrowths(rises func() Rises) (all []trend) {
	least := min(leastRise*v.limit, max(v.limit-v.value, 0.05*leastRise*v.limit)/10)
	for _, s := range scales {
		if v.span < 2*s.size {
			break
		}
		blocks, end := v.history.Blocks(v.now, s.size, s.most)
		if s.size > settling && !sparse(blocks) {
			if t, ok := v.findSteps(blocks, s.size, least); ok {
				all = append(all, t)
			}
		}
		candidates := []trend{{blocks: blocks}, {blocks: blocks, highs: true}}
		if s.size >= history.Hour && s.size < history.Day && len(v.cycles) > 0 && v.cycles[0].period == history.Day && v.cycles[0].repeats >= 3 {
			candidates = append(candidates, trend{blocks: v.cycles[0].subtract(blocks, s.size, end), adjusted: true})
		}
		for _, t := range candidates {
			if t.size = s.size; !t.fit(s.fewest, least) || v.stalled(t) {
				continue
			}
			// Require growth in the raw series too. With the daily cycle subtracted, a skipped daily
			// peak looks like a drop, and the end of that drop looks like growth.
			raw := blocks[len(blocks)-len(t.blocks):]
			if !t.adjusted || float64(raw[len(raw)-1].Low-raw[0].Low) > 0.3*t.growth(t.lasted()) && !collected(raw) {
				t.course = t.findCourse()
				all = append(all, t)
				if t.burst = v.burstHeight(t, rises); t.burst > 0 {
					all = append(all, t)
				}
			}
		}
	}
	shareDecay(all)
	return all
}

// shareDecay gives the decay of growth that has clearly slowed to the shorter trends at its end, in which
// noise hides it.
func shareDecay(all []trend) {
	for _, long := range all {
		if long.decay*long.lasted() < 1.5 {
			continue
		}
		for i, t := range all {
			if t.decay == 0 && !t.irregular && t.adjusted == long.adjusted && t.size < long.size && t.slope < 2*long.slope {
				all[i].decay = long.decay
			}
		}
	}
}

// sparse reports whether the samples are further apart than the blocks. The changes between such blocks
// are mostly interpolated, and say nothing about how steady the growth is.
func sparse(blocks []history.Range) bool {
	known, neighbours := 0, 0
	for i, b := range blocks {
		if b.Known() {
			if known++; i > 0 && blocks[i-1].Known() {
				neighbours++
			}
		}
	}
	return 2*neighbours < known
}

// increments returns the change from each block to the next. Across a gap it is spread evenly.
func increments(blocks []history.Range, highs bool) []float64 {
	all := make([]float64, 0, len(blocks))
	previous, at := 0.0, -1
	for i, b := range blocks {
		if !b.Known() {
			continue
		}
		v := float64(b.Low)
		if highs {
			v = float64(b.High)
		}
		for k := at; at >= 0 && k < i; k++ {
			all = append(all, (v-previous)/float64(i-at))
		}
		previous, at = v, i
	}
	return all
}

// fit fits the trend to the most recent time blocks, choosing the number of blocks whose
// growth is statistically most significant.
func (t *trend) fit(fewest int, rise float64) bool {
	last := len(t.blocks) - 1
	if !t.blocks[last].Known() {
		return false
	}
	steps := increments(t.blocks, t.highs)
	var sum, squares, best float64
	length, observed := 0, 0
	for n := 1; n <= len(steps); n++ {
		d := steps[len(steps)-n]
		if sum, squares = sum+d, squares+d*d; !t.blocks[last-n].Known() {
			continue
		}
		if observed++; observed < fewest-1 || sum < rise {
			continue
		}
		mean := sum / float64(n)
		spread := math.Sqrt(math.Max((squares-sum*mean)/float64(n-1), 0.0025*mean*mean))
		if z := normalDeviate(mean/spread*math.Sqrt(float64(observed)), float64(observed-1)); z > best {
			best, length, t.slope, t.spread = z, n, mean/float64(t.size), spread
		}
	}
	if t.significance = best; best < leastWeeklySignificance || best < leastSignificance && t.size < history.Week {
		return false
	}
	t.blocks = t.blocks[last-length:]
	t.bend(steps[len(steps)-length+1:]) // the growth may have begun within the first step
	return t.slope > 0
}

// normalDeviate converts Student's t to the normal deviate with the same tail (Wallace 1959).
func normalDeviate(t, freedom float64) float64 {
	return (8*freedom + 1) / (8*freedom + 3) * math.Sqrt(freedom*math.Log1p(t*t/freedom))
}

// bend adjusts the trend's slope if the growth rate in the second half of steps differs from
// that in the first. Slowing growth is modelled as decaying, because a cache levels off as it
// fills. Growth that keeps accelerating is modelled as exponential.
func (t *trend) bend(steps []float64) {
	half := len(steps) / 2
	var early, late, noise float64
	for i := range half {
		early, late = early+steps[i]/float64(half), late+steps[len(steps)-1-i]/float64(half)
	}
	for i, d := range steps[1:] {
		noise += (d - steps[i]) * (d - steps[i]) / float64(2*(len(steps)-1))
	}
	if half < 2 || math.Abs(late-early) < math.Max(2*math.Sqrt(2*noise/float64(half)), 0.1*early) {
		return
	}
	if t.slope = late / float64(t.size); late > 0 && late < early || early > 0 && accelerates(steps, late/early) {
		t.decay = math.Log(early/late) / float64(int64(len(steps)-half)*t.size)
		t.slope *= math.Exp(-t.decay * float64(int64(half)*t.size) / 2)
	}
}

// accelerates reports whether the growth rate has risen from each third of steps to the next, and not
// just once. ratio is that of the rates in the two halves.
func accelerates(steps []float64, ratio float64) bool {
	n := len(steps)
	mean := func(part []float64) float64 { return floats.Sum(part) / float64(len(part)) }
	first, second, third := mean(steps[:n/3]), mean(steps[n/3:n-n/3]), mean(steps[n-n/3:])
	least := math.Pow(ratio, 0.4) // exponential growth has a power of 2/3
	return ratio > 1 && first > 0 && second > least*first && third > least*second
}

// stalled reports whether previously uninterrupted growth has stopped. It also checks shorter
// time blocks than the trend's, which show a stop sooner.
func (v view) stalled(t trend) bool {
	const jump = 40
	for _, s := range scales {
		if s.size > t.size || t.adjusted {
			break
		}
		blocks, _ := v.history.Blocks(v.now, s.size, min(s.most, int(t.lasted())/int(s.size)+1))
		steps, least := increments(blocks, t.highs), t.slope*float64(s.size)/4
		before, sum := len(steps), 0.0
		for i, d := range slices.Backward(steps) {
			if sum += d; sum < least*float64(len(steps)-i) && d < least {
				before = i
			}
		}
		// The drop after a job is no stop, so a jump rules that out as a pause does.
		uneven := slices.ContainsFunc(steps[:before], func(d float64) bool { return d < least || d > jump*least })
		if len(steps)-before >= 3 && before >= 6 && !uneven && !sparse(blocks) {
			return true
		}
	}
	return false
}
