package outlook

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"

	"github.com/forestall/forestall/internal/series/history"
	"github.com/forestall/forestall/scoring/outlook/internal/network"
	"github.com/forestall/forestall/scoring/outlook/internal/patterns"
)

// A hypothetical limit lies above the series' highest value, by a share of it between these margins.
const leastMargin, widestMargin = 0.002, 1.5

// Examples holds moments of series, each with a hypothetical limit and the time until the series reached
// it. History labels itself, so no failure and no real limit is needed. The zero value is empty.
type Examples struct {
	// strata groups the examples by the pattern that reaches the limit first, and by whether it does so
	// at a recurring peak.
	strata [2 * (patterns.Lows + 1)][]network.Example
}

// Moment selects the row of a series at which to forecast. The rows after it, up to Last, show the outcome.
type Moment struct{ Row, Last int }

// Add takes examples from a series at the given moments, whose rows must be in increasing order. Times
// are Unix seconds. The limits are drawn from r.
func (e *Examples) Add(times []int64, values []float64, moments []Moment, r *rand.Rand) {
	const limitsPerMoment = 3
	var h history.Series
	added, record := 0, 0.0
	for _, m := range moments {
		for ; added <= m.Row; added++ {
			h.Add(times[added], values[added])
			record = max(record, values[added])
		}
		now := times[m.Row]
		known := min(reach(now-h.Start()), times[m.Last]-now)
		if now-h.Start() < ShortestHistory || known < ShortestHistory || record == 0 {
			continue
		}
		var limits [limitsPerMoment]float64
		for i := range limits {
			limits[i] = record * (1 + leastMargin*math.Pow(widestMargin/leastMargin, math.Pow((float64(i)+r.Float64())/limitsPerMoment, 0.8)))
		}
		s := patterns.Summarize(&h, now, values[m.Row], limits[limitsPerMoment/2])
		for _, limit := range limits {
			x := network.Example{Reached: float32(math.Inf(1)), Known: float32(patterns.LogTime(float64(known)))}
			projections := s.Project(limit)
			if len(projections) == 0 {
				break
			}
			x.Inputs = make([]network.Input, len(projections))
			for i := range projections {
				x.Inputs[i] = network.InputOf(&projections[i])
			}
			if seconds, ok := timeTo(limit, times[m.Row:], values[m.Row:]); ok {
				x.Reached = float32(patterns.LogTime(seconds))
			}
			first := slices.MinFunc(projections, func(a, b patterns.Projection) int { return cmp.Compare(a.Expected, b.Expected) })
			stratum := &e.strata[2*int64(first.Pattern)+min(1, first.Period)]
			*stratum = append(*stratum, x)
		}
	}
}

// timeTo returns the seconds from the first row until the series reached a higher level.
func timeTo(level float64, times []int64, values []float64) (float64, bool) {
	last := len(times) - 1
	at, confirmed := firstReached(func(yield func(int64) bool) {
		for i, v := range values {
			if v >= level && !yield(times[i]) {
				return
			}
		}
	}, times[last])
	if at == 0 || !confirmed && values[last] < level {
		return 0, false
	}
	i, _ := slices.BinarySearch(times, at)
	overshoot := (values[i] - level) / (values[i] - values[i-1])
	return float64(at-times[0]) - overshoot*float64(at-times[i-1]), true
}

// Loss returns the mean log loss of the model's risks for the examples.
func (m *Model) Loss(kind Kind, e *Examples) float64 {
	return m.network(kind).Loss(slices.Concat(e.strata[:]...))
}

// Source is a part of the training data. Its examples are drawn in proportion to Weight.
type Source struct {
	Kind     Kind
	Weight   float64
	Examples *Examples
}

// Train fits a model to the given number of examples, drawn from all sources. It then adapts the
// last layer to each kind, for which the sources of that kind count more. The result depends only
// on the arguments.
func Train(sources []Source, examples int, seed uint64) *Model {
	const (
		rate = 0.008
		// ownShare is the share of a kind's own sources while its last layer is adapted.
		ownShare = 0.8
	)
	r := rand.New(rand.NewPCG(seed, 0))
	all := newPool(sources, func(Source) bool { return true })
	shared := network.New(r)
	shared.Fit(all.draw, examples, 0, rate, r)
	m := &Model{networks: map[Kind]*network.Network{}}
	for _, kind := range Kinds {
		n, own := shared.Clone(), newPool(sources, func(s Source) bool { return s.Kind == kind })
		if kind != Other && len(own.parts) > 0 {
			n.Fit(func(r *rand.Rand) *network.Example {
				if r.Float64() < ownShare {
					return own.draw(r)
				}
				return all.draw(r)
			}, examples/25, len(n)-1, rate/5, r)
		}
		for _, layer := range n {
			for i, w := range layer {
				layer[i] = float32(math.Round(float64(w)*1e4) / 1e4) // keeps the file small
			}
		}
		m.networks[kind] = n
	}
	return m
}

// pool draws examples from sources. Within a source, a large stratum counts only with about the square
// root of its size. That biases no probability, because strata depend on the input alone.
type pool struct {
	parts [][]network.Example
	until []float64 // cumulative weights
}

func newPool(sources []Source, include func(Source) bool) (p pool) {
	const small = 500 // strata below this size count in proportion to it
	weight := func(part []network.Example) float64 { return float64(len(part)) / math.Sqrt(float64(len(part))+small) }
	sum := 0.0
	for _, s := range sources {
		total := 0.0
		for _, part := range s.Examples.strata {
			total += weight(part)
		}
		for _, part := range s.Examples.strata {
			if include(s) && len(part) > 0 {
				sum += s.Weight * weight(part) / total
				p.parts, p.until = append(p.parts, part), append(p.until, sum)
			}
		}
	}
	return p
}

func (p *pool) draw(r *rand.Rand) *network.Example {
	i, _ := slices.BinarySearch(p.until, r.Float64()*p.until[len(p.until)-1])
	return &p.parts[i][r.IntN(len(p.parts[i]))]
}
