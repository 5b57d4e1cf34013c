package forecast

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
	"unsafe"

	"pgregory.net/rapid"
)

var noon = time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)

// scenario is a series with a limit of 100, sampled every step, and the expected forecast.
type scenario struct {
	name    string
	length  time.Duration
	step    time.Duration
	horizon time.Duration
	value   func(t float64, r *rand.Rand) float64
	// never is an upper bound on the median of any five consecutive probabilities. It is checked
	// from the time in the field after. 0 disables the check.
	never float64
	after time.Duration
	// by is the period before the failure in which the forecast must be accurate: nine in ten
	// samples need a probability of at least 0.8, and a median within a third of the true time
	// or within slack. 0 disables the check.
	by, slack time.Duration
}

func TestForecastSeparatesLeaksFromBenignSeries(t *testing.T) {
	scenarios := []scenario{
		{
			name: "a leak of 25 s", length: 45 * time.Second, step: time.Second, horizon: 15 * time.Second, by: 11 * time.Second,
			value: func(t float64, r *rand.Rand) float64 { return 20 + 80*math.Max(0, (t-20)/25) + 0.5*r.NormFloat64() },
		},
		{name: "a leak of 2 h in steps of 4", length: 2 * time.Hour, step: time.Second, horizon: 10 * time.Minute, by: 5 * time.Minute, slack: 370 * time.Second, // a step lasts 6 min
			value: func(t float64, _ *rand.Rand) float64 { return math.Floor((20+80*t/7200)/4) * 4 }},
		{name: "a disk that fills in 4 days, sampled every minute", length: 96 * time.Hour, step: time.Minute, horizon: 6 * time.Hour, by: 4 * time.Hour, slack: 40 * time.Minute, // the upper envelope of the noise reaches the limit this much earlier
			value: func(t float64, r *rand.Rand) float64 { return 40 + 60*t/(96*3600) + 0.2*r.NormFloat64() }},
		{name: "a leak of 1 h under a sawtooth", length: time.Hour, step: time.Second, horizon: 10 * time.Minute, by: 5 * time.Minute, slack: 2 * time.Minute, // a quarter of a tooth
			value: func(t float64, r *rand.Rand) float64 { return 10 + 80*t/3600 + math.Mod(t, 20)/2 + 0.3*r.NormFloat64() }},
		{
			name: "steady noise near the limit", length: 30 * time.Minute, step: time.Second, horizon: 10 * time.Minute, never: 0.3,
			value: func(_ float64, r *rand.Rand) float64 { return 96 + 0.7*r.NormFloat64() },
		},
		{
			name: "constant", length: 10 * time.Minute, step: time.Second, horizon: time.Hour, never: 0.01,
			value: func(float64, *rand.Rand) float64 { return 99 },
		},
		{
			name: "a sawtooth", after: 45 * time.Second, length: 20 * time.Minute, step: time.Second, horizon: 15 * time.Second, never: 0.5,
			value: func(t float64, r *rand.Rand) float64 { return 40 + 2*math.Mod(t, 20) + 0.5*r.NormFloat64() },
		},
		{
			name: "a warm-up to 70 % of the limit", length: 5 * time.Minute, step: time.Second, horizon: 15 * time.Second, never: 0.5,
			value: func(t float64, r *rand.Rand) float64 {
				return 20 + 50*(1-math.Exp(-math.Max(0, t-20)/10)) + 0.4*r.NormFloat64()
			},
		},
		{
			name: "a warm-up with a long horizon", length: 5 * time.Minute, step: time.Second, horizon: 10 * time.Minute, never: 0.8,
			value: func(t float64, r *rand.Rand) float64 {
				return 20 + 50*(1-math.Exp(-math.Max(0, t-20)/20)) + 0.4*r.NormFloat64()
			},
		},
		{name: "a random walk far below", length: 30 * time.Minute, step: time.Second, horizon: 60 * time.Second, never: 0.8, value: walk(30, 0.3)},
		{
			name: "an occasional outlier", length: 10 * time.Minute, step: time.Second, horizon: time.Minute, never: 0.3,
			value: func(t float64, r *rand.Rand) float64 {
				if math.Mod(t, 60) == 59 {
					return 95
				}
				return 30 + r.NormFloat64()
			},
		},
		{
			name: "one step up", length: 10 * time.Minute, step: time.Second, horizon: time.Minute, never: 0.6,
			value: func(t float64, r *rand.Rand) float64 {
				if t > 300 {
					return 70 + r.NormFloat64()
				}
				return 30 + r.NormFloat64()
			},
		},
	}
	for _, st := range scenarios {
		t.Run(st.name, func(t *testing.T) {
			r := rand.New(rand.NewPCG(1, 2))
			var s Series
			var recent []float64
			highest, highestAt, good, asked := 0.0, 0.0, 0, 0
			for at := time.Duration(0); at < st.length; at += st.step {
				v := st.value(at.Seconds(), r)
				s.Observe(noon.Add(at), v)
				f, _, _ := s.Reach(100, st.horizon)
				recent = append(recent, f.Probability)
				recent = recent[max(0, len(recent)-5):]
				if w := slices.Sorted(slices.Values(recent)); len(w) == 5 && w[2] > highest && at > st.after {
					highest, highestAt = w[2], at.Seconds()
				}
				if left := st.length - at; st.by > 0 && left <= st.by && left > 2*st.step && v < 100 {
					asked++
					if off := (f.Median.D() - left).Abs(); f.Probability >= 0.8 && off <= max(left/3, 3*st.step, st.slack) {
						good++
					} else if testing.Verbose() {
						t.Logf("%s left: %+v", left, f)
					}
				}
			}
			if st.never > 0 && highest >= st.never {
				t.Errorf("probability %.2f after %.0f s, must stay below %.2f", highest, highestAt, st.never)
			}
			if st.by > 0 && good*10 < asked*9 {
				t.Errorf("forecast was correct in %d of %d samples", good, asked)
			}
		})
	}
}

func walk(from, step float64) func(float64, *rand.Rand) float64 {
	v := from
	return func(_ float64, r *rand.Rand) float64 {
		v = math.Max(5, math.Min(60, v+step*r.NormFloat64()))
		return v
	}
}

func feed(s *Series, from time.Time, n int, v func(i int) float64) time.Time {
	for i := range n {
		s.Observe(from, v(i))
		from = from.Add(time.Second)
	}
	return from
}

func TestPlateauIsRecognisedWithinFourSamples(t *testing.T) {
	for _, slope := range []float64{1.6, 2.4, 3.2} { // of a limit of 100: T = 50 to 25 s from 20
		for _, quantum := range []float64{0.01, 3} {
			var s Series
			q := func(v float64) float64 { return math.Floor(v/quantum) * quantum }
			at := feed(&s, noon, 20, func(int) float64 { return q(20) })
			at = feed(&s, at, 19, func(i int) float64 { return q(20 + slope*float64(i)) })
			top := 20 + slope*18
			feed(&s, at, 4, func(int) float64 { return q(top) })
			if f, _, _ := s.Reach(100, 15*time.Second); f.Probability >= 0.5 {
				t.Errorf("slope %v, steps of %v: four samples after the plateau began the probability is %.2f", slope, quantum, f.Probability)
			}
		}
	}
}

func TestRestartDiscardsEarlierGrowth(t *testing.T) {
	var s Series
	at := feed(&s, noon, 30, func(i int) float64 { return 20 + 2*float64(i) })
	if f, _, _ := s.Reach(100, 15*time.Second); f.Probability < 0.8 {
		t.Fatalf("the leak was not seen: %.2f", f.Probability)
	}
	feed(&s, at, 2, func(int) float64 { return 20 })
	if f, _, _ := s.Reach(100, 15*time.Second); f.Probability > 0.01 {
		t.Errorf("after a restart the probability is %.2f", f.Probability)
	}
}

func TestRepeatedLeakToLimitIsNotSawtooth(t *testing.T) {
	var s Series
	at := noon
	for range 3 { // it was killed at its limit twice
		at = feed(&s, at, 36, func(i int) float64 { return 20 + 2.2*float64(i) })
	}
	if f, _, _ := s.Reach(100, 15*time.Second); f.Probability < 0.8 {
		t.Errorf("the third leak is at %.2f", f.Probability)
	}
}

func TestUnevenSamplingAndGapsDoNotHideALeak(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	var s Series
	at, start := noon, noon
	for at.Sub(start) < 60*time.Second {
		if gap := at.Sub(start); gap < 30*time.Second || gap > 38*time.Second {
			s.Observe(at, 20+80*at.Sub(start).Seconds()/70)
		}
		at = at.Add(time.Duration(300+1400*r.Float64()) * time.Millisecond)
	}
	f, _, ok := s.Reach(100, 15*time.Second)
	left := start.Add(70 * time.Second).Sub(at)
	if !ok || f.Probability < 0.8 || (f.Median.D()-left).Abs() > 2*time.Second {
		t.Errorf("forecast %+v, %s are left", f, left)
	}
}

func TestLargeClockStepBackResetsAndSmallIsIgnored(t *testing.T) {
	var s Series
	at := feed(&s, noon, 20, func(i int) float64 { return float64(i) })
	if s.Observe(at.Add(-10*time.Second), 50) {
		t.Error("a sample from ten seconds ago was taken")
	}
	if !s.Observe(at.Add(-time.Hour), 7) || s.n != 1 || s.v[0] != 7 {
		t.Errorf("after an hour back: %d samples, last %v", s.n, s.v[0])
	}
}

func TestSeriesAtLimitHasProbabilityOne(t *testing.T) {
	var s Series
	feed(&s, noon, 10, func(int) float64 { return 100 })
	if f, _, ok := s.Reach(100, time.Minute); !ok || f.Probability != 1 || f.Median != 0 {
		t.Errorf("at the limit: %+v %v", f, ok)
	}
}

func TestAnyInputGivesAProbabilityAndOrderedBounds(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var s Series
		at := noon
		value := rapid.OneOf(rapid.Float64Range(-1e3, 1e3), rapid.SampledFrom([]float64{0, 1, 1e-300, 1e300, math.NaN(), math.Inf(1), math.Inf(-1)}))
		for range rapid.IntRange(0, 120).Draw(t, "n") {
			at = at.Add(time.Duration(rapid.Int64Range(-int64(2*time.Minute), int64(10*time.Minute)).Draw(t, "dt")))
			s.Observe(at, value.Draw(t, "v"))
		}
		limit := rapid.SampledFrom([]float64{0, -1, 1e-9, 1, 500, 1e300, math.NaN(), math.Inf(1)}).Draw(t, "limit")
		f, _, _ := s.Reach(limit, time.Duration(rapid.Int64Range(0, int64(time.Hour)).Draw(t, "h")))
		if !(f.Probability >= 0 && f.Probability <= 1) || f.Lower < 0 || f.Median < f.Lower || f.Upper < f.Median {
			t.Fatalf("forecast %+v", f)
		}
	})
}

func TestRoundingErrorsYieldValidProbability(t *testing.T) {
	var s Series
	for i, v := range []float64{1, 1, 0, 1, -1, 1} {
		s.Observe(noon.Add(time.Duration(i)*time.Millisecond), v)
	}
	if f, _, _ := s.Reach(1e-9, 1); !(f.Probability >= 0 && f.Probability <= 1) {
		t.Errorf("forecast %+v", f)
	}
}

func TestSeriesFitsInTwoKiB(t *testing.T) {
	if n := unsafe.Sizeof(Series{}); n > 2048 {
		t.Errorf("a series takes %d bytes", n)
	}
}

func BenchmarkObserveAndReach(b *testing.B) {
	r := rand.New(rand.NewPCG(1, 2))
	for _, k := range []struct {
		name  string
		slope float64
	}{{"steady", 0}, {"leaking", 1e-5}} {
		b.Run(k.name, func(b *testing.B) {
			var s Series
			at := noon
			b.ReportAllocs()
			for i := range b.N {
				s.Observe(at, 30+k.slope*float64(i)+0.1*r.NormFloat64())
				s.Reach(100, 15*time.Second)
				at = at.Add(time.Second)
			}
			b.ReportMetric(float64(unsafe.Sizeof(s)), "B/series")
		})
	}
}

func TestClimbOfACrashLoopIsDatedFromItsOwnLevel(t *testing.T) {
	var s Series
	at := noon
	for _, seconds := range []int{3590, 3590, 3590, 1500} { // the limit is an hour away
		at = feed(&s, at, seconds, func(i int) float64 { return 30 + 70*float64(i)/3600 })
	}
	if f, _, ok := s.Reach(100, 10*time.Minute); ok && f.Probability > 0.1 {
		t.Errorf("35 minutes are left, but the forecast is %+v", f)
	}
}
