package patterns

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/forestall/forestall/internal/series/history"
)

// project samples ten days of a curve in the given unit, and projects it to 100 of these.
func project(curve func(hours float64) float64, step int64, unit float64) []Projection {
	const start = 1767571200
	var h history.Series
	var now int64
	var value float64
	for at := int64(0); at <= 10*history.Day; at += step {
		now, value = start+at, unit*curve(float64(at)/3600)
		h.Add(now, value)
	}
	return Summarize(&h, now, value, 100*unit).Project(100 * unit)
}

func stepsAt(hours ...float64) func(float64) float64 {
	return func(h float64) float64 {
		n, _ := slices.BinarySearch(hours, h)
		return 70 + 5*float64(n)
	}
}

func TestOnlyRepeatedLastingRisesAreSteps(t *testing.T) {
	for name, c := range map[string]struct {
		curve func(float64) float64
		want  bool
	}{
		"three steps":       {stepsAt(30, 100, 210), true},
		"one step":          {stepsAt(100), false},
		"growth that ended": {func(h float64) float64 { return 60 + min(h, 100)/4 }, false},
		"undone rises":      {func(h float64) float64 { return 70 + 10*math.Mod(math.Floor(h/26), 2) }, false},
	} {
		if got := slices.ContainsFunc(project(c.curve, 300, 1), func(p Projection) bool { return p.Pattern == Steps }); got != c.want {
			t.Errorf("%s: steps %t, want %t", name, got, c.want)
		}
	}
}

func TestProjectionsAreOrderedAndIndependentOfTheUnit(t *testing.T) {
	total := 0
	for seed := range uint64(40) {
		walk := func() func(float64) float64 {
			r, level := rand.New(rand.NewPCG(seed, 0)), 40.0
			return func(h float64) float64 {
				if r.IntN(20) == 0 {
					level = min(90, level+0.3+r.NormFloat64())
				}
				return level + float64(seed%3)*math.Sin(2*math.Pi*h/24)
			}
		}
		step := [...]int64{300, 1800, 3600, 6 * 3600}[seed%4]
		percent, bytes := project(walk(), step, 1), project(walk(), step, 1<<30)
		same := slices.EqualFunc(percent, bytes, func(a, b Projection) bool {
			return a.Features == b.Features && a.Expected == b.Expected && a.Earliest >= 0 && a.Earliest <= a.Expected && a.Expected <= a.Latest
		})
		if total += len(percent); !same {
			t.Errorf("seed %d: %+v in percent, and %+v in bytes", seed, percent, bytes)
		}
	}
	if total < 40 {
		t.Errorf("only %d projections", total)
	}
}

func TestEndOfAJobDoesNotEndATrend(t *testing.T) {
	all := project(func(h float64) float64 {
		if h > 239.2 && h < 239.6 {
			return 60 + h/24 + 50*(h-239.2)
		}
		return 60 + h/24
	}, 300, 1)
	if !slices.ContainsFunc(all, func(p Projection) bool { return p.Pattern == Lows }) {
		t.Errorf("no trend among %d projections", len(all))
	}
}
