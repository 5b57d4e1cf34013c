package longrun

import (
	"fmt"
	"hash/fnv"
	"math"
	"math/rand/v2"
	"slices"
)

// A Growth is one way in which a fault uses up the headroom.
type Growth struct {
	Name    string
	HeldOut bool
	// make returns a fault's growth curve: the share of the free capacity that it has used at
	// hour h. The fault begins at onset and takes about the given hours. The curve must
	// eventually exceed 1.
	make func(d dice, onset, hours float64) func(h float64) float64
}

// accumulate integrates a growth rate with a mean of 1 into a curve that reaches 1 about the
// given hours after onset.
func accumulate(onset, hours float64, rate func(h float64) float64) func(h float64) float64 {
	const step = 0.1
	sums := []float64{0}
	for h := onset; h < longest+1; h += step {
		sums = append(sums, sums[len(sums)-1]+rate(h)*step/hours)
	}
	return func(h float64) float64 {
		n, part := math.Modf(max(0, h-onset) / step)
		return sums[int(n)] + part*(sums[int(n)+1]-sums[int(n)])
	}
}

// Growths lists the shapes of faults. Those that are held out were not used for tuning.
var Growths = append([]Growth{
	{Name: "linear", make: func(_ dice, onset, hours float64) func(float64) float64 {
		return func(h float64) float64 { return max(0, h-onset) / hours }
	}},
	{Name: "exponential", make: func(_ dice, onset, hours float64) func(float64) float64 {
		return func(h float64) float64 { return math.Expm1(min(9, 3*max(0, h-onset)/hours)) / math.Expm1(3) }
	}},
	{Name: "bursts", make: func(d dice, onset, hours float64) func(float64) float64 {
		return accumulate(onset, hours, func(float64) float64 {
			if d.Float64() < 0.3 {
				return d.ExpFloat64() / 0.3
			}
			return 0
		})
	}},
	{Name: "with the daily load", make: func(_ dice, onset, hours float64) func(float64) float64 {
		return accumulate(onset, hours, func(h float64) float64 { return 1 + 0.8*math.Sin(2*math.Pi*(h-8)/day) })
	}},
}, heldOutGrowths...)

// The durations of faults, in hours.
var (
	tuningScales  = []float64{6, 3 * day, 3 * week}
	heldOutScales = []float64{12, 30, 10 * day}
)

// healthyFor is the length of a run without a fault. learning is the initial part of it, in
// which the forecaster collects history.
const healthyFor, learning = 44 * day, 2 * week

// Run is the usage of one resource. Its times are hours.
type Run struct {
	Name    string
	Pattern Pattern
	Growth  Growth  // zero for a healthy run
	Scale   float64 // of the growth
	// Onset is when the fault begins. End is when a faulty run reaches its limit.
	Start, Onset, End float64

	usage
	extra         func(h float64) float64
	agentRestarts []float64
	seed          uint64
}

// Fails reports whether the run ends in a failure.
func (r *Run) Fails() bool { return r.Growth.Name != "" }

// Runs returns healthy and faulty runs of either the tuning set or the held-out set. In the latter,
// faults have held-out shapes and time scales, and grow on patterns of both sets.
func Runs(heldOut bool, seed uint64) (all []*Run) {
	scales := tuningScales
	if heldOut {
		scales = heldOutScales
	}
	growths := slices.DeleteFunc(slices.Clone(Growths), func(g Growth) bool { return g.HeldOut != heldOut })
	for i, p := range Patterns {
		if p.HeldOut == heldOut {
			all = append(all, newRun(p, Growth{}, 0, seed), newRun(p, Growth{}, 0, ^seed))
		}
		for k, scale := range scales {
			if heldOut || !p.HeldOut {
				all = append(all, newRun(p, growths[(i+k+int(seed%64))%len(growths)], scale, seed))
			}
		}
	}
	return all
}

func newRun(p Pattern, g Growth, scale float64, seed uint64) *Run {
	r := &Run{Name: p.Name, Pattern: p, Growth: g, Scale: scale, extra: func(float64) float64 { return 0 }}
	if r.Fails() {
		r.Name = fmt.Sprintf("%s, %s in %.0f h", p.Name, g.Name, scale)
	}
	name := fnv.New64a()
	_, _ = name.Write([]byte(r.Name)) // a hash returns no error
	d := dice{rand.New(rand.NewPCG(seed, name.Sum64()))}
	r.usage, r.agentRestarts, r.seed, r.Start = p.make(d), d.times(2*day, 10*day), d.Uint64(), d.between(0, week)
	r.Onset, r.End = r.Start+healthyFor, r.Start+healthyFor
	if !r.Fails() {
		return r
	}
	r.Onset = r.Start + d.between(day, 16*day)
	r.freezeDeploys()
	peak := 0.0
	for h := r.Onset; h < r.Onset+min(scale, day); h += 0.1 {
		peak = max(peak, r.at(h))
	}
	grown := g.make(d, r.Onset, scale)
	r.extra = func(h float64) float64 { return max(10, 100-peak) * grown(h) }
	for r.End = r.Onset; r.value(r.End) < 100; {
		r.End += 1.0 / 360
	}
	return r
}

// freezeDeploys ends the deploys at the onset, because they would cure the fault.
func (r *Run) freezeDeploys() {
	for i, h := range r.deploys {
		if h > r.Onset {
			r.deploys[i] = math.Inf(1)
		}
	}
}

// value returns the usage without noise.
func (r *Run) value(h float64) float64 {
	v := r.at(h) + r.extra(h)
	if r.collectAt > 0 {
		v += max(0, r.collectAt-v) * phase(h, r.period)
	}
	return v
}
