package patterns

import (
	"cmp"
	"math"
	"slices"

	"github.com/forestall/forestall/internal/series/history"
)

const (
	// Exhausted is the share of the limit above which a past usage peak may have been a failure.
	Exhausted = 0.98
	// sameTime is how far two times of day may differ and still be attributed to the same
	// scheduled job. It allows for daylight saving time.
	sameTime = 90 * history.Minute
	// The maxRises highest usage peaks are kept. Lower ones are kept only if they took at least
	// slowClimb to build up.
	maxRises  = 128
	slowClimb = history.Hour

	// The probability that rising usage is harmless while it stays below one earlier harmless
	// peak, and below two. With one, the default policy still provisions a standby, but does not
	// switch over.
	doubtAfterOne = 0.4
	doubtAfterTwo = 0.9
)

// rise is an earlier usage peak that receded without a process restart.
type rise struct {
	base, peak   float64
	began, ended int64
	climb        int64   // seconds from a fifth of its height to four fifths
	slope        float64 // the steepest mean slope of that climb that the history's resolution allows
}

func (r rise) height() float64 { return r.peak - r.base }

// Rises is a list of earlier usage peaks, highest first.
type Rises []rise

// FindRises measures each peak by its topographic prominence. Its base is the higher of the lowest
// values on the way to a higher peak before it and after it.
func FindRises(h *history.Series, limit float64) (found Rises) {
	all := h.Buckets(0)
	before, after := valleys(all, 1), valleys(all, -1)
	for i, b := range all {
		r := rise{base: max(before[i], after[i]), peak: float64(b.High)}
		if r.peak >= Exhausted*limit || r.height() < leastHeight(r.base, limit) {
			continue
		}
		from, until := i-1, i+1
		for float64(all[from].Low) > r.base+r.height()/5 {
			from--
		}
		for float64(all[until].Low) > r.base+r.height()/2 {
			until++
		}
		high := from + slices.IndexFunc(all[from:], func(b history.Bucket) bool { return float64(b.High) >= r.peak-r.height()/5 })
		r.slope = 0.6 * r.height() / float64(max(1, all[high].Start-all[from].End))
		if r.began, r.climb, r.ended = all[from].Start, all[high].Start-all[from].Start, all[until].End; !h.Restarted(b.Start, r.ended) {
			found = append(found, r)
		}
	}
	slices.SortStableFunc(found, func(a, b rise) int { return cmp.Compare(b.peak, a.peak) })
	if len(found) > maxRises {
		found = append(found[:maxRises], slices.DeleteFunc(found[maxRises:], func(r rise) bool { return r.climb < slowClimb })...)
	}
	slices.SortStableFunc(found, func(a, b rise) int { return cmp.Compare(b.height(), a.height()) })
	return found
}

// valleys returns, for each bucket, the lowest value since the last higher bucket, going forward
// (1) or backward (-1). Of equal buckets, the earlier one counts as higher.
func valleys(all []history.Bucket, direction int) []float64 {
	type peak struct{ high, lowest float32 } // lowest includes the valley before it
	out, stack := make([]float64, len(all)), []peak(nil)
	for k := range all {
		i := k
		if direction < 0 {
			i = len(all) - 1 - k
		}
		b, lowest := all[i], float32(math.Inf(1))
		for n := len(stack) - 1; n >= 0 && (stack[n].high < b.High || stack[n].high == b.High && direction < 0); n-- {
			lowest, stack = min(lowest, stack[n].lowest), stack[:n]
		}
		out[i], stack = float64(lowest), append(stack, peak{b.High, min(lowest, b.Low)})
	}
	return out
}

// covers reports whether the time of day of at falls within the hours during which r took
// place.
func (r rise) covers(at int64) bool {
	since := ((at-r.began+sameTime)%history.Day + history.Day) % history.Day
	return since <= r.ended-r.began+2*sameTime
}

// like returns the earlier peaks that grew at least a third as fast and as long as t. A log that
// is rotated in time at its normal growth rate is no evidence that much faster growth is
// harmless.
func (r Rises) like(t trend) Rises {
	return r.filter(func(p *rise) bool { return 3*p.slope >= t.slope && 3*float64(p.climb) >= t.lasted() })
}

func (r Rises) filter(keep func(*rise) bool) (kept Rises) {
	for i := range r {
		if keep(&r[i]) {
			kept = append(kept, r[i])
		}
	}
	return kept
}

// Doubt returns the probability that a rise to value within the last two hours is harmless.
func (r Rises) Doubt(h *history.Series, now int64, value, limit float64) float64 {
	v := view{history: h, now: now, value: value, limit: limit}
	return r.doubt(v, v.lowest(2*history.Hour))
}

// doubt returns the probability that the current rise in usage from base is harmless. It
// compares the rise with earlier peaks that receded at least half way to base. The probability
// falls as usage exceeds those peaks.
func (r Rises) doubt(v view, base float64) float64 {
	alike := r.filter(func(p *rise) bool { return p.base <= (base+p.peak)/2 })
	anyTime := !scheduled(alike)
	if !anyTime { // the present rise began as long ago as they did
		base = min(base, v.lowest(3*alike[0].climb))
	}
	first, second := math.Inf(-1), math.Inf(-1)
	for _, p := range alike {
		peak := p.peak
		switch again := base + p.height(); {
		case anyTime:
		case !p.covers(v.now) || 2*p.height() < alike[0].height():
			continue
		case again >= v.limit: // the job no longer fits
			return 0
		default:
			peak = max(peak, again)
		}
		first, second = max(first, peak), max(second, min(first, peak))
	}
	return max(doubtAfterOne*v.below(first), doubtAfterTwo*v.below(second))
}

// below returns a weight that is 1 while usage is below an earlier peak, and falls to 0 half
// way between that peak and the limit.
func (v view) below(peak float64) float64 {
	if math.IsInf(peak, -1) {
		return 0
	}
	return max(0, min(1, 1-2*(v.value-peak)/(v.limit-peak)))
}

// leastHeight returns how far above base a peak must be to count as more than noise.
func leastHeight(base, limit float64) float64 {
	return max(noiseFloor*limit, min(0.05*limit, (limit-base)/5))
}

// scheduled reports whether the largest usage peaks recur at the same time of day, as with a
// scheduled job. They must come first in all.
func scheduled(all []rise) bool {
	const sample = 16
	large := all[:min(len(all), sample)]
	if i := slices.IndexFunc(large, func(p rise) bool { return 2*p.height() < large[0].height() }); i >= 0 {
		large = large[:i]
	}
	return slices.ContainsFunc(large, func(a rise) bool {
		days := 0
		for _, b := range large {
			if apart := max(a.began-b.began, b.began-a.began); apart > history.Day/2 && (apart+sameTime)%history.Day <= 2*sameTime {
				days++
			}
		}
		return days > 0 && 4*(days+1) >= 3*len(large)
	})
}
