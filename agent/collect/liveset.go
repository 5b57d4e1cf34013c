//go:build linux

package collect

import "slices"

// Values of Sample.Doubt.
const (
	// unconfirmed is the Doubt of growth that may not be a leak. It keeps the forecast between
	// the default thresholds, so that the forecast can start a standby but not a move.
	unconfirmed = 0.4
	// expected is the Doubt of growth that also occurs in healthy programs.
	expected = 0.95
)

// liveSet estimates how much of a garbage-collected space is reachable. That is known
// only right after a collection. In between, new data is assumed to survive in the same
// proportion as in the previous cycle.
type liveSet struct {
	base     float64 // size after the last collection
	peak     float64 // highest size since then
	survives float64 // from 0 to 1
}

// collected records a garbage collection. left is the size that survived it.
func (l *liveSet) collected(left float64) {
	if grown := max(l.peak, left) - l.base; grown > 0 {
		l.survives = max(0, left-l.base) / grown
	}
	l.base, l.peak = left, left
}

func (l *liveSet) estimate(used float64) float64 {
	l.base, l.peak = min(l.base, used), max(l.peak, used)
	return l.base + l.survives*(used-l.base)
}

// recentLow is the minimum of the last 10 values.
type recentLow struct {
	values [10]float64
	n      int
}

func (r *recentLow) observe(v float64) float64 {
	r.values[r.n%len(r.values)] = v
	r.n++
	return slices.Min(r.values[:min(r.n, len(r.values))])
}

// opaqueHeap estimates the live data of a heap whose collections are visible only as
// drops in its size.
type opaqueHeap struct {
	low     recentLow
	live    liveSet
	trigger float64 // size at which the last collection began
	routine float64 // size that garbage may reach, if that is above 70 % of the limit
}

func (h *opaqueHeap) sample(used, limit float64, s *sink) {
	used = h.low.observe(used)
	switch {
	case h.low.n == 1:
		h.live = liveSet{base: used, survives: 1}
	case used < h.live.peak-0.1*limit:
		h.trigger = h.live.peak
		h.live.collected(used)
	case used > h.trigger+0.05*limit: // a collection was due, and freed nothing
		h.live.survives = 1
	}
	live := h.live.estimate(used)
	if live < max(0.7*limit, h.routine) { // runtimes let garbage accumulate up to about here
		s.doubt = unconfirmed
	}
	s.add(seriesHeap, live, limit, "bytes", RoleUsage)
}

// concurrentHeap estimates the live data of a heap with a concurrent garbage collector whose
// cycles are counted. Such a collector may wait until the heap is almost full, so a heap size
// is trusted only after it has persisted for two cycles.
type concurrentHeap struct {
	heap           opaqueHeap
	lastDoubtCycle float64 // value of cycles when the size was last in doubt
}

func (h *concurrentHeap) sample(used, limit, cycles float64, s *sink) {
	h.heap.sample(used, limit, s)
	if last := &s.samples[len(s.samples)-1]; last.Doubt > 0 || h.heap.low.n == 1 {
		h.lastDoubtCycle, last.Doubt = cycles, unconfirmed
	} else if cycles < h.lastDoubtCycle+2 {
		last.Doubt = unconfirmed
	}
}
