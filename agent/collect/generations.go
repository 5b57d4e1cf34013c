//go:build linux

package collect

// Thresholds for the share of the heap that survives a garbage collection of the old
// generation.
const (
	// nearlyFull is the share of live heap data above which heap growth can cause a move.
	// Healthy services keep up to about 70 % of the heap live.
	nearlyFull = 0.75
	// exhausted is the share of live heap data at which the heap counts as full. The JVM then
	// collects garbage continuously, and its heap hardly grows.
	exhausted = 0.97
)

// gcReading is the state of a generational heap.
type gcReading struct {
	eden, retained, limit float64 // bytes; retained is the survivor spaces and the old generation
	minor, major, marked  float64 // young collections, full collections and G1 marking pauses so far
	overflows             bool    // the old generation is full, so live data stays in eden
}

// generations estimates the live data of a generational heap in two steps: first the data that
// will survive the next young collection, then the part of it that will survive the next old
// collection.
type generations struct {
	young   liveSet
	old     oldGenerationSet
	last    gcReading
	quiet   int     // samples since the last collection
	mixedAt float64 // value of minor at which G1 has begun to free what it marked
	markAt  float64 // value of marked at the first pause of that marking
	proven  bool    // the old generation has been collected
	spilled bool    // it was still full afterwards
}

func (g *generations) sample(series string, r gcReading, s *sink) {
	if g.last.limit == 0 {
		g.last, g.young = r, liveSet{base: r.retained}
		g.old.liveSet = liveSet{base: r.retained, survives: 1}
	}
	used, full := r.eden+r.retained, r.major != g.last.major
	if g.quiet++; full || r.minor != g.last.minor {
		left := r.retained
		if full && r.overflows {
			left = used
		}
		if g.young.collected(left); g.quiet < 2 {
			g.young.survives = 0 // the cycle was too short to see its peak
		}
		g.quiet = 0
	}
	g.young.base = max(g.young.base, r.retained) // large objects bypass eden
	live := g.young.estimate(used)
	if g.mixedEnded(r) || full {
		g.old.collected(live)
		g.mixedAt, g.proven, g.spilled = 0, true, r.overflows
	}
	g.last, g.spilled = r, g.spilled && r.overflows
	if live = g.old.estimate(live); g.proven && g.old.base > exhausted*r.limit {
		live = r.limit
	}
	// The old generation always fills up before it is garbage collected, so high usage alone
	// does not indicate a leak.
	if !g.proven || !g.spilled && g.old.base < nearlyFull*r.limit {
		s.doubt = unconfirmed
	}
	s.add(series, live, r.limit, "bytes", RoleUsage)
}

// mixedEnded reports whether the G1 garbage collector has finished its mixed collections. A
// marking cycle has two pauses. The second young collection after these pauses is the first of
// several that shrink the old generation.
func (g *generations) mixedEnded(r gcReading) bool {
	if r.marked != g.last.marked {
		if g.mixedAt == 0 {
			g.markAt = g.last.marked + 1
		}
		if g.mixedAt == 0 || r.marked == g.markAt+1 {
			g.mixedAt = r.minor + 2
		}
	}
	return g.mixedAt > 0 && r.minor >= g.mixedAt && r.minor != g.last.minor && r.retained > g.last.retained-0.005*r.limit
}

// oldGenerationSet estimates the live data of an old generation, which can take days to fill.
// Growth in the last ten minutes may be a fast leak, so it is assumed to survive at the rate
// of the previous GC cycle. Earlier growth is assumed to survive at the lower rate of the last
// two cycles. A slow leak therefore shows a trend, but slowly accumulating garbage does not.
type oldGenerationSet struct {
	liveSet
	before, agreed float64 // survival in the previous cycle, and the lower of the last two
	samples        int     // since the last collection
	sizes          [61]float64
}

const samplesPerSize = 10

func (o *oldGenerationSet) collected(left float64) {
	o.liveSet.collected(left)
	o.before, o.agreed, o.samples = o.survives, min(o.before, o.survives), 0
}

func (o *oldGenerationSet) estimate(used float64) float64 {
	live := o.liveSet.estimate(used)
	slot := o.samples / samplesPerSize
	if o.samples%samplesPerSize == 0 {
		o.sizes[slot%len(o.sizes)] = used
	}
	if o.samples++; slot < len(o.sizes) {
		return live
	}
	earlier := min(used, o.sizes[(slot+1)%len(o.sizes)])
	return live - (o.survives-o.agreed)*max(0, earlier-o.base)
}
