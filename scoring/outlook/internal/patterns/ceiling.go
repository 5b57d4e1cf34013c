package patterns

import (
	"math"
	"slices"

	"github.com/forestall/forestall/internal/series/history"
)

// cleanUpWithin is the longest that a drop in usage may take and still count as a clean-up.
const cleanUpWithin = 30 * history.Minute

// cleanUp is a sudden drop in usage, such as a cache eviction, that no process restart
// explains.
type cleanUp struct {
	at           int64
	peak, trough float64
}

// findCleanUps returns the clean-ups of the last two weeks, newest first.
func (v view) findCleanUps() (found []cleanUp) {
	all := v.history.Buckets(v.now - 2*history.Week)
	for i := 0; i < len(all); i++ {
		c := cleanUp{at: all[i].Start, peak: float64(all[i].High), trough: math.Inf(1)}
		last := i
		for ; last+1 < len(all) && all[last+1].Start <= c.at+cleanUpWithin; last++ {
			if float64(all[last+1].High) > c.peak {
				break
			}
			c.trough = min(c.trough, float64(all[last+1].High))
		}
		if c.peak < Exhausted*v.limit && c.peak-c.trough >= leastHeight(c.trough, v.limit) && !v.history.Restarted(c.at, all[last].End) {
			found, i = append(found, c), last
		}
	}
	slices.Reverse(found)
	return found
}

// ceilingDoubt returns the probability that growth of the given slope is harmless because a
// clean-up runs whenever usage reaches a fixed level, as with cache eviction or size-based
// retention. Comparing with earlier rises does not detect this, because the growth up to the
// first clean-up is longer and higher than any of them.
//
// An earlier clean-up counts as evidence if it has about the same peak and trough as the
// latest one, although the growth in between would have raised both.
func (v view) ceilingDoubt(all []cleanUp, slope float64) float64 {
	if len(all) < 2 {
		return 0
	}
	latest, repeats := all[0], 0
	depth, ceiling, since := latest.peak-latest.trough, latest.peak, latest.at
	for _, c := range all[1:] {
		if repeats == 2 || math.Abs(c.peak-latest.peak) > depth/3 || latest.trough-c.trough > depth/2 {
			break
		}
		growth := slope * float64(since-c.at)
		if growth >= depth/2 && v.triggeredByLevel(c, since) && latest.peak-c.peak < slope*float64(latest.at-c.at)/4 {
			repeats, since = repeats+1, c.at
		}
		ceiling = max(ceiling, c.peak)
	}
	// At this slope, usage would have reached the clean-up level long ago, so the current growth
	// is unrelated to those clean-ups.
	if slope*float64(v.now-latest.at) > 4*depth {
		return 0
	}
	return [...]float64{0, doubtAfterOne, doubtAfterTwo}[repeats] * v.below(ceiling)
}

// triggeredByLevel reports whether the clean-up at time next, which followed clean-up c, may
// have been triggered by usage reaching a threshold. It rules out log rotation, which recurs
// at one time of day, and the deletion of a short-lived temporary file.
func (v view) triggeredByLevel(c cleanUp, next int64) bool {
	gap := next - c.at
	if gap > history.Day/2 && (gap+jitter)%history.Day <= 2*jitter {
		return false
	}
	for b := range v.history.Since(next - gap/4) {
		return float64(b.High) > c.trough+(c.peak-c.trough)/10
	}
	return false
}
