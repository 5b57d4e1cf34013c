package outlook

import (
	"cmp"
	"math"
	"slices"

	"github.com/forestall/forestall/internal/series/history"
)

const (
	// exhausted is the share of the limit from which a peak may have been a failure.
	exhausted = 0.995
	// sameTime is how far apart two times of day may be for one scheduled job. It allows for
	// daylight saving time.
	sameTime = 90 * history.Minute
	// Beyond the maxRises highest peaks, only those that climbed for slowClimb are kept.
	maxRises  = 128
	slowClimb = history.Hour

	// The doubts about a rise that stays below one earlier peak, and below two. After one, the
	// default policy still provisions a standby, but does not switch over.
	doubtAfterOne = 0.4
	doubtAfterTwo = 0.9
)

// rise is an earlier peak that receded without a restart.
type rise struct {
	base, peak   float64
	began, ended int64
	climb        int64   // seconds from a fifth of its height to four fifths
	slope        float64 // the steepest mean slope of that climb that the history's resolution allows
}

func (r rise) height() float64 { return r.peak - r.base }

// rises lists the highest first.
type rises []rise

// findRises measures each peak by its topographic prominence. Its base is the higher of the lowest
// values on the way to a higher peak before it and after it.
func findRises(h *history.Series, limit float64) (found rises) {
	all := slices.Collect(h.Since(0))
	before, after := valleys(all, 1), valleys(all, -1)
	for i, b := range all {
		r := rise{base: max(before[i], after[i]), peak: float64(b.High)}
		if r.peak >= exhausted*limit || r.height() < leastHeight(r.base, limit) {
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

// covers reports whether the rise was under way at the time of day of at.
func (r rise) covers(at int64) bool {
	since := ((at-r.began+sameTime)%history.Day + history.Day) % history.Day
	return since <= r.ended-r.began+2*sameTime
}

// asSteepAs returns the rises that climbed at a third of slope or more. A log that is rotated
// in time at its normal rate is no evidence that much faster growth is harmless.
func (r rises) asSteepAs(slope float64) rises {
	return slices.DeleteFunc(slices.Clone(r), func(p rise) bool { return p.slope < slope/3 })
}

// doubt returns the probability that the present rise from base is harmless. It judges by
// the earlier ones that receded at least half way to base, and climbed for at least leastClimb
// seconds. It fades as the series passes their peaks.
func (r rises) doubt(v view, base float64, leastClimb int64) float64 {
	alike := slices.DeleteFunc(slices.Clone(r), func(p rise) bool { return p.climb < leastClimb || p.base > (base+p.peak)/2 })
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

// below returns 1 up to an earlier peak, and falls to 0 half way from there to the limit.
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

// scheduled reports whether the large rises, which come first, share a time of day.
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
