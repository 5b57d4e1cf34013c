package patterns

import (
	"math"
	"slices"

	"github.com/forestall/forestall/internal/series/history"
)

// Width is the number of features.
const Width = 48

// Offset is added to a time in seconds before its logarithm is taken.
const Offset = 5 * 60

// LogTime returns the scale on which the model distributes a time in seconds.
func LogTime(seconds float64) float64 { return math.Log(seconds + Offset) }

// Spreads returns the distances from the expected time to both ends of the interval, on the scale of LogTime.
func (p *Projection) Spreads() (early, late float64) {
	const least, most = 0.03, 3
	at := LogTime(float64(p.Expected))
	return min(most, least+at-LogTime(float64(p.Earliest))), min(most, least+LogTime(float64(p.Latest))-at)
}

// days describes the highs of the last two weeks' days. It is zero without two whole days.
type days struct {
	count          float64
	usual, highest float64 // median of the later half, and maximum before the last day
	rise           float64 // from the median of the earlier half
	spread         float64 // median change from one day to the next
}

func (v view) findDays() (d days) {
	blocks, _ := v.history.Blocks(v.now, history.Day, int(min(14, v.span/history.Day)))
	var highs, changes []float64
	for _, b := range blocks {
		if b.Known() {
			highs = append(highs, float64(b.High))
		}
	}
	if len(highs) < 2 {
		return d
	}
	for i, high := range highs[1:] {
		changes = append(changes, math.Abs(high-highs[i]))
	}
	d.count, d.highest, d.spread = float64(len(highs)), slices.Max(highs[:len(highs)-1]), median(changes)
	d.usual = median(highs[len(highs)/2:])
	d.rise = d.usual - median(highs[:len(highs)/2])
	return d
}

// hours has the range of each hour of the last eight days.
type hours []history.Range

func (v view) findHours() hours {
	blocks, _ := v.history.Blocks(v.now, history.Hour, 8*24)
	return blocks
}

// usualShare returns how much of the rise in the last seconds is usual for the time of day. It compares
// ratios, because the load keeps its daily shape when it grows, or returns after a weekend.
func (h hours) usualShare(seconds float64) float64 {
	const shortest, longest = 3, 8 // hours
	n := max(shortest, min(longest, int(seconds)/int(history.Hour)))
	rise := func(i int) float64 { return math.Log(float64((h[i].Low + h[i].High) / (h[i-n].Low + h[i-n].High))) }
	var earlier []float64
	for i := len(h) - 25; i >= n; i -= 24 {
		if r := rise(i); !math.IsNaN(r) {
			earlier = append(earlier, r)
		}
	}
	if now := rise(len(h) - 1); len(earlier) > 0 && now > 0 && seconds < float64(2*history.Day) {
		return max(0, median(earlier)/now)
	}
	return 0
}

func flag(set bool) float64 {
	if set {
		return 1
	}
	return 0
}

// describe sets the features of p, which projects t to the limit of v. t is zero for a cycle without
// growth. The features are scaled to lie mostly between -2 and 2.
func (s *Summary) describe(p *Projection, v view, t trend) {
	f := p.Features[:0]
	add := func(values ...float64) {
		for _, x := range values {
			if math.IsNaN(x) {
				x = 0
			}
			f = append(f, float32(max(-3, min(3, x))))
		}
	}
	left, free, floor := LogTime(float64(p.Expected)), v.limit-v.settled, noiseFloor*v.limit
	// way tells how close a level is to the limit. It is 0 for the current value, and 2 for the limit.
	way := func(level float64) float64 { return max(-1, 2-2*math.Asinh(20*(v.limit-level)/free)/math.Asinh(20)) }

	// The projection, and the series' days and cycles
	early, late := p.Spreads()
	for pattern := range Lows {
		add(2 * flag(p.Pattern == pattern))
	}
	add(flag(p.Period != 0), math.Log(early)+1, math.Log(late)+1, (left-LogTime(float64(v.span)))/2, math.Log(free/v.limit)/2+1.5)
	if len(v.cycles) == 0 {
		add(0, 0, 0)
	} else {
		cy := &v.cycles[0]
		add(float64(cy.repeats)/4, math.Log(cy.swing()/(cy.wander+floor))/2, math.Asinh((slices.Max(cy.highs)-v.limit)/(cy.wander+floor))/2)
	}
	d := s.days()
	add(flag(d.count == 0), math.Log1p(d.count)/2, way(d.usual), way(d.highest), math.Asinh(5*d.rise/max(floor, v.limit-d.usual)), math.Asinh(5*d.spread/max(floor, v.limit-d.usual)))
	if t.size == 0 {
		return
	}

	// The growth
	k := &t.course
	grown, peak := max(k.gain-k.loss, t.slope*t.lasted()/4), math.Inf(-1)
	for i, b := range t.blocks {
		if t.irregular {
			peak = max(peak, float64(b.High))
		} else if !t.adjusted {
			peak = max(peak, float64(b.High)+t.slope*float64(t.size)*max(0, t.steps()-float64(i)-0.5))
		}
	}
	add(t.significance/3, max(0, t.decay*t.lasted()), min(0, t.decay*t.lasted()),
		(left-LogTime(t.lasted()))/1.5, math.Log(t.lasted()/float64(history.Day))/2, math.Log(t.steps())-2.3,
		math.Log(k.steps)-1.5, math.Log(k.spurts), 3*k.loss/k.gain, math.Log(k.loss/k.gain+0.003)/3+1, 1.5*(k.late-1), k.latest-1, math.Log1p(k.pause*k.steps/t.steps()),
		math.Log(free/grown)/1.5, math.Log((t.usualSwing()+floor/4)/k.gain)/2+1, way(peak), math.Log((v.settled-v.lowest(history.Hour)+floor/4)/k.gain)/2+1)

	usual := s.hours().usualShare(t.lasted())
	add(2*usual, 2*max(0, 1-3*math.Abs(usual-1)))

	// Earlier rises that ended without a failure
	all := s.rises()
	add(2 * (1 - p.Undisturbed))
	for _, rises := range []Rises{all, all.like(t)} {
		var count, height, highest float64
		for _, r := range rises {
			count, height, highest = count+flag(r.height() >= grown/2), max(height, r.height()), max(highest, r.peak)
		}
		add(math.Log1p(count)/2, math.Log1p(3*height/grown), way(highest))
	}
	for _, ago := range []int64{history.Day, history.Week} {
		if then, _ := v.history.Blocks(v.now-ago, history.Hour, 1); then[0].Known() {
			add(math.Asinh((v.lowest(settling)-float64(then[0].Low))/(t.slope*min(t.lasted(), float64(ago)))) - 0.5)
		} else {
			add(0)
		}
	}
}
