package detect

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
)

func signal(t *testing.T, out []float32, name string) float64 {
	t.Helper()
	i := slices.Index(Signals(), name)
	if i < 0 {
		t.Fatalf("no signal %s", name)
	}
	return float64(out[i])
}

func TestAnomalyScoreIsScaleInvariant(t *testing.T) {
	for _, unit := range []float64{0.1, 1, 1e3} {
		r := rand.New(rand.NewPCG(1, 1))
		var all [20]tail // average several, because one has few samples in the tail
		for i := range all {
			for range memory {
				all[i].learn(binPosition(unit*r.ExpFloat64()), memory)
			}
		}
		for _, want := range []float64{1, 2, 3} {
			got := 0.0
			for i := range all {
				got += all[i].anomalyScore(binPosition(unit*want*math.Ln10)) / float64(len(all))
			}
			if math.Abs(got-want) > 0.15 {
				t.Errorf("unit %v: a tail probability of 10^-%v has anomaly score %.2f", unit, want, got)
			}
		}
	}
}

func TestAnomalyScoreGrowsBeyondObservedRange(t *testing.T) {
	var seen tail
	if seen.anomalyScore(binPosition(1e9)) != 0 {
		t.Error("nonzero anomaly score without data")
	}
	for range 100 {
		seen.learn(binPosition(1), 1000)
	}
	last := seen.anomalyScore(binPosition(1))
	for _, s := range []float64{2, 4, 40, 4000} {
		now := seen.anomalyScore(binPosition(s))
		if now <= last {
			t.Errorf("anomaly score at %v is %.2f, and was %.2f below", s, now, last)
		}
		last = now
	}
}

// stream feeds days of per-minute rows in which two metrics are correlated and one has a daily
// cycle. then modifies the last ten rows. It returns the last signals.
func stream(v *Vector, days int, then func(t int64, x []float64)) []float32 {
	r := rand.New(rand.NewPCG(7, 7))
	var out []float32
	x := make([]float64, 3)
	for i := range int64(days * 1440) {
		day := 10 * math.Sin(2*math.Pi*float64(i%1440)/1440)
		load := r.NormFloat64()
		x[0], x[1], x[2] = 100+day+load, 50+load+0.1*r.NormFloat64(), 5
		if i >= int64(days*1440)-10 {
			then(i*60, x)
		}
		out = v.Observe(i*60, x)
	}
	return out
}

func TestVectorDetectsAnomalies(t *testing.T) {
	calm := slices.Clone(stream(NewVector(3), 7, func(int64, []float64) {}))
	for _, x := range []struct {
		what, signal string
		then         func(t int64, x []float64)
	}{
		{"a metric far out", "level/0", func(_ int64, x []float64) { x[0] = 200 }},
		{"a constant that moves", "level/0", func(_ int64, x []float64) { x[2] = 6 }},
		{"the night's value at noon", "drift/0", func(_ int64, x []float64) { x[0] = 112 }},
		{"two that no longer go together", "apart/0", func(_ int64, x []float64) { x[1] = 100 - x[1] + 3 }},
	} {
		out := stream(NewVector(3), 7, x.then)
		if now, usual := signal(t, out, x.signal), signal(t, calm, x.signal); now < usual+0.2 {
			t.Errorf("%s: %s is %.2f, and %.2f without", x.what, x.signal, now, usual)
		}
	}
}

func TestRepeatedSpikeScoresLower(t *testing.T) {
	for _, unit := range []float64{0.01, 1e6} { // a ratio and an unbounded metric
		var s spike
		r := rand.New(rand.NewPCG(1, 1))
		n := int32(0)
		next := func(v float64) float64 { n++; return s.observe(v, n) }
		calm := 0.0
		for i := range 3000 {
			if x := next(unit * (50 + r.NormFloat64())); i > 100 {
				calm = max(calm, x)
			}
		}
		first := next(unit * 90)
		for range 100 {
			next(unit * (50 + r.NormFloat64()))
		}
		if again := next(unit * 90); first < 2*calm || again > 0.8*first || again < calm {
			t.Errorf("unit %v: a jump is %.1f, the same again %.1f, and all before was below %.1f", unit, first, again, calm)
		}
	}
}

func TestTinyChangeInRatioMetricScoresLower(t *testing.T) {
	level := func(whole float64) float64 {
		v := NewVector(2)
		for i := range int64(3000) {
			v.Observe(60*i, []float64{0.2 * whole, 0.3 * whole})
		}
		return signal(t, v.Observe(180_000, []float64{0.2005 * whole, 0.3 * whole}), "level/0")
	}
	if share, other := level(1), level(100); share > 0.7*other {
		t.Errorf("a change of 0.0005 scores %.2f for a ratio, and %.2f for an unbounded metric", share, other)
	}
}

func TestWorstReturnsMostAnomalousMetric(t *testing.T) {
	v := NewVector(3)
	stream(v, 3, func(_ int64, x []float64) { x[1] = 20 })
	if w := v.Worst(); w.Metric != 1 || w.Value != 20 || w.Usual < 49 || w.Usual > 51 || w.Distance > -5 {
		t.Errorf("%+v", w)
	}
}

func TestCounterIsConvertedToRate(t *testing.T) {
	v := NewVector(1)
	r := rand.New(rand.NewPCG(3, 3))
	total := 1e6
	var out []float32
	for i := range int64(3000) {
		total += 100 + r.NormFloat64()
		if i == 2000 {
			total = 0 // a restart
		}
		if out = v.Observe(i, []float64{total}); i >= 2000 && i < 2010 && signal(t, out, "level/0") > 4 {
			t.Fatalf("a counter reset was anomalous: %v", out)
		}
	}
	if out = v.Observe(3000, []float64{total + 200}); signal(t, out, "onset/0") < 3 {
		t.Errorf("a doubled rate was not anomalous: %v", out)
	}
}

func TestSignalsAreFiniteForAnyInput(t *testing.T) {
	hostile := []float64{math.NaN(), math.Inf(1), math.Inf(-1), 0, 1e300, -1e29, 1e-300, 5, 5, 5}
	for _, metrics := range []int{1, 2, 40} {
		v := NewVector(metrics)
		r := rand.New(rand.NewPCG(5, uint64(metrics)))
		x := make([]float64, metrics)
		for i := range int64(2000) {
			for k := range x {
				x[k] = hostile[r.IntN(len(hostile))]
			}
			for k, s := range v.Observe(r.Int64()-i, x) {
				if !(s >= 0 && s <= 20) {
					t.Fatalf("%d metrics, row %d: %s is %v", metrics, i, Signals()[k], s)
				}
			}
		}
	}
}

func TestVectorAcceptsTimesBefore1970(t *testing.T) {
	v := NewVector(1)
	for i := range int64(3000) {
		v.Observe(60*i-90_000, []float64{float64(i % 7)})
	}
}

func TestVectorObserveDoesNotAllocate(t *testing.T) {
	v := NewVector(20)
	x := make([]float64, 20)
	at := int64(0)
	step := func() {
		at++
		for k := range x {
			x[k] = float64((at*int64(k+3))%17) + 1
		}
		v.Observe(at, x)
	}
	for at < 10000 {
		step()
	}
	if n := testing.AllocsPerRun(500, step); n > 0 {
		t.Errorf("%v allocations a row", n)
	}
}

func BenchmarkVector(b *testing.B) {
	for _, metrics := range []int{1, 40, 200} {
		b.Run(string(rune('0'+metrics/40)), func(b *testing.B) {
			v := NewVector(metrics)
			r := rand.New(rand.NewPCG(1, 1))
			rows := make([][]float64, 1000)
			for i := range rows {
				rows[i] = make([]float64, metrics)
				for k := range rows[i] {
					rows[i][k] = r.NormFloat64()
				}
			}
			b.ResetTimer()
			for i := range b.N {
				v.Observe(int64(i), rows[i%1000])
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*metrics), "ns/value")
		})
	}
}
