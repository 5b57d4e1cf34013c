package usage

import (
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/forestall/forestall/internal/series/history"
	"github.com/forestall/forestall/scoring/outlook"
)

// calmRows is how many moments of a series are drawn regardless of its values, and mostClimbs the
// limit for each other way of drawing them.
const calmRows, mostClimbs = 5, 16

// generated has the share of the training examples that is generated, by kind. The rest is real.
var generated = []struct {
	kind   outlook.Kind
	weight float64
}{{outlook.Disk, 0.36}, {outlook.Memory, 0.22}, {outlook.Count, 0.085}}

// Part holds the training examples of one source, or the generated ones of one kind.
type Part struct {
	outlook.Source
	Name   string
	Fold   int
	Series int // real ones
}

// Prepare draws examples from about the given number of series: generated ones, and variants of the
// real ones.
func Prepare(real []Source, series int, seed uint64) []Part {
	var parts []Part
	var draws []func(*outlook.Examples, *rand.Rand)
	for _, s := range real {
		all := s.Distinct()
		parts = append(parts, Part{outlook.Source{Kind: s.Kind, Weight: s.Weight}, s.Name, s.Fold, len(all)})
		draws = append(draws, func(e *outlook.Examples, r *rand.Rand) { addExamples(e, vary(all[r.IntN(len(all))], r), nil, r) })
	}
	for _, g := range generated {
		parts = append(parts, Part{Source: outlook.Source{Kind: g.kind, Weight: g.weight}, Name: "generated " + string(g.kind)})
		draws = append(draws, func(e *outlook.Examples, r *rand.Rand) {
			s, events := generate(g.kind, r)
			addExamples(e, s, events, r)
		})
	}
	var workers errgroup.Group
	workers.SetLimit(runtime.GOMAXPROCS(0))
	for i := range slices.Backward(parts) {
		workers.Go(func() error {
			p, r := &parts[i], rand.New(rand.NewPCG(seed, uint64(i)))
			p.Examples = new(outlook.Examples)
			for range int(math.Ceil(p.Weight * float64(series))) {
				draws[i](p.Examples, r)
			}
			return nil
		})
	}
	_ = workers.Wait() // no worker fails
	return parts
}

// vary returns a real series as it might also have been: with a later start, on top of other usage,
// or faster or slower.
func vary(s Series, r *rand.Rand) Series {
	g := generator{Rand: r}
	first, speed, base := 0, 1.0, 0.0
	if g.chance(0.6) {
		first = r.IntN(len(s.Times) * 2 / 3)
	}
	if g.chance(0.4) {
		speed = g.magnitude(0.25, 3)
	}
	if low, high := slices.Min(s.Values), slices.Max(s.Values); g.chance(0.5) {
		base = (high-low)*g.magnitude(0.3, 20) - low
	}
	var varied Series
	for i := first; i < len(s.Times); i++ {
		at := s.Times[first] + int64(float64(s.Times[i]-s.Times[first])/speed)
		varied.Times, varied.Values = append(varied.Times, at), append(varied.Values, base+s.Values[i])
	}
	return varied
}

// addExamples takes examples from s, or from a sparse export of it. Many are from its start, where the
// history is short, and most from times when it has just risen. The choice must not depend on what
// follows, or the probabilities would be biased. The events of a generated series are the exception. Extra
// examples follow each, which favours growth that continues. An outcome is known only until the next one,
// because generated series begin to leak much more often than real ones.
func addExamples(e *outlook.Examples, s Series, events []event, r *rand.Rand) {
	g := generator{Rand: r}
	if gap := [...]int64{30 * history.Minute, history.Hour, 6 * history.Hour, history.Day}[r.IntN(4)]; g.chance(0.2) && s.span() > 30*gap {
		var sparse Series
		for i, at := range s.Times {
			if i == 0 || at/gap != s.Times[i-1]/gap {
				sparse.Times, sparse.Values = append(sparse.Times, at), append(sparse.Values, s.Values[i])
			}
		}
		s = sparse
	}
	hours := float64(s.span()) / float64(history.Hour)
	rowAt := func(h float64) int {
		row, _ := slices.BinarySearch(s.Times, s.Times[0]+int64(h*float64(history.Hour)))
		return min(row, len(s.Times)-1)
	}
	// Growth may hide below recurring peaks, or behind a daily cycle.
	floors, excess := Series{Times: s.Times, Values: slices.Clone(s.Values)}, Series{Times: s.Times, Values: slices.Clone(s.Values)}
	perHour := float64(len(s.Times)-1) / hours
	short, daily := int(g.magnitude(1, 6)*perHour), int(math.Round(day*perHour))
	for i, v := range s.Values {
		floors.Values[i] = min(v, s.Values[max(0, i-short/2)], s.Values[max(0, i-short)])
		if excess.Values[i] = s.Values[0]; i >= daily {
			excess.Values[i] += v - s.Values[i-daily]
		}
	}
	moments := slices.Concat(climbs(s, g), climbs(floors, g), climbs(excess, g))
	for range calmRows {
		moments = append(moments, g.between(0, hours))
		if g.chance(0.4) {
			moments = append(moments, g.magnitude(0.5, hours))
		}
	}
	for _, x := range events {
		for range x.examples {
			moments = append(moments, x.from+g.between(0, x.hours))
		}
	}
	slices.Sort(moments)
	var drawn []outlook.Moment
	for _, h := range moments {
		until := hours
		for _, x := range events {
			if x.from > h {
				until = min(until, x.from)
			}
		}
		drawn = append(drawn, outlook.Moment{Row: rowAt(h), Last: rowAt(until)})
	}
	e.Add(s.Times, s.Values, drawn, r)
}

// climbs draws hours at which s rises to a level, or that follow soon after. The more often it has
// been at that level before, the less likely that is.
func climbs(s Series, g generator) (hours []float64) {
	const perDoubling = 5.0 // moments, the first time that a series doubles
	width := g.magnitude(0.005, 0.05)
	scale := max(math.Abs(s.Values[0]), 1e-9)
	visits, before := map[int]int{}, 0
	for i, v := range s.Values {
		level := int(math.Log(1+8*max(0, v)/scale) / width)
		for k := max(before+1, level-10); i > 0 && k <= level; k++ {
			if visits[k]++; !g.chance(perDoubling * width / math.Ln2 / float64(visits[k])) {
				continue
			}
			h := float64(s.Times[i]-s.Times[0]) / float64(history.Hour)
			if g.chance(0.6) {
				h += g.magnitude(0.1, 1.5*day)
			}
			hours = append(hours, h)
		}
		before = level
	}
	g.Shuffle(len(hours), func(i, k int) { hours[i], hours[k] = hours[k], hours[i] })
	return hours[:min(len(hours), mostClimbs)]
}

// Train trains a model on the parts, without the sources of a fold unless that is 0.
func Train(parts []Part, fold, examples int, seed uint64) *outlook.Model {
	var used []outlook.Source
	var names []string
	for _, p := range parts {
		if fold != 0 && p.Fold == fold {
			continue
		}
		if used = append(used, p.Source); p.Series > 0 {
			names = append(names, fmt.Sprintf("%s (%d)", p.Name, p.Series))
		}
	}
	m := outlook.Train(used, examples, seed)
	m.Trained = "generated series, and real ones from " + strings.Join(names, ", ")
	return m
}
