package detect

import (
	"math"
	"math/rand/v2"
	"testing"

	"pgregory.net/rapid"
)

func TestSlowDriftDoesNotMoveBaseline(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	var l Level
	for i := range 2000 {
		l.Observe(10 + 0.01*float64(i) + 0.3*r.NormFloat64())
	}
	if math.Abs(l.Base()-10) > 0.5 || l.Z(30) < 10 {
		t.Errorf("base %.2f, z of the drifted value %.1f", l.Base(), l.Z(30))
	}
	if math.Abs(l.Now()-30) > 1.5 {
		t.Errorf("the adaptive level %.2f did not follow to 30", l.Now())
	}
}

func TestLevelDetectorReturnsZeroDuringWarmUp(t *testing.T) {
	var l Level
	for i := range warm - 1 {
		l.Observe(float64(i))
		if l.Known() || l.Z(1e9) != 0 {
			t.Fatalf("after %d samples: known %v, z %v", i+1, l.Known(), l.Z(1e9))
		}
	}
	l.Observe(3)
	if !l.Known() || l.Z(1e9) <= 0 {
		t.Error("no z-score after warm-up")
	}
}

func TestLevelDetectorIsRobustToOutlier(t *testing.T) {
	var l Level
	for i := range 100 {
		l.Observe(10 + 0.2*float64(i%5))
	}
	before := l.Now()
	l.Observe(1e6)
	if math.Abs(l.Now()-before) > 0.1 {
		t.Errorf("moved from %v to %v", before, l.Now())
	}
}

func TestLevelShiftDetectorReportsChangePoint(t *testing.T) {
	r := rand.New(rand.NewPCG(2, 1))
	for range 50 {
		var s Shift
		for i := range 200 {
			z := r.NormFloat64()
			if i >= 100 {
				z += 3
			}
			s.Observe(float64(i), z)
			if since, up := s.Up(); up && i == 110 && math.Abs(since-100) > 8 {
				t.Errorf("a rise at 100 is dated %v", since)
			} else if i == 110 && !up {
				t.Error("ten samples after a rise of three scales nothing is seen")
			}
		}
		if _, down := s.Down(); down {
			t.Error("a rise is taken for a fall")
		}
	}
}

func TestLevelShiftDetectorRarelyFiresOnNoise(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 1))
	var s Shift
	alarms, was := 0, false
	for i := range 20000 {
		s.Observe(float64(i), r.NormFloat64())
		_, up := s.Up()
		if up && !was {
			alarms++
		}
		was = up
	}
	if alarms > 10 { // the mean run length to an alarm is about 6,000 (Siegmund's approximation)
		t.Errorf("%d alarms in 20,000 samples of noise", alarms)
	}
}

func TestErrorRateLowerBoundRisesWithSampleCount(t *testing.T) {
	share := func(bad, all float64) (float64, float64) {
		var r Rate
		r.Observe(0, bad, all)
		return r.Share()
	}
	if est, least := share(1, 2); est != 0.5 || least > 0.2 {
		t.Errorf("one of two: %v, at least %v", est, least)
	}
	if est, least := share(500, 1000); est != 0.5 || least < 0.45 || least > 0.5 {
		t.Errorf("500 of 1000: %v, at least %v", est, least)
	}
	if _, least := share(0, 1000); least != 0 {
		t.Errorf("none of 1000: at least %v", least)
	}
}

func TestRateHasFiveSecondHalfLife(t *testing.T) {
	var r Rate
	r.Observe(0, 100, 100)
	for i := 1; i <= 5; i++ {
		r.Observe(float64(i), 0, 0)
	}
	if math.Abs(r.bad-50) > 1e-9 {
		t.Errorf("%v of 100 are left", r.bad)
	}
}

func TestRateStaysInUnitIntervalForAnyInput(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var r Rate
		for range rapid.IntRange(0, 20).Draw(t, "n") {
			r.Observe(rapid.Float64Range(-10, 1000).Draw(t, "t"), rapid.Float64().Draw(t, "bad"), rapid.Float64().Draw(t, "all"))
		}
		est, least := r.Share()
		if !(est >= 0 && est <= 1 && least >= 0 && least <= 1) {
			t.Fatalf("share %v, at least %v", est, least)
		}
	})
}

// drive feeds a load with Poisson-like noise.
func drive(l *Load, from, n int, rate float64, r *rand.Rand) (moved int) {
	for i := range n {
		if l.Observe(float64(from+i), math.Max(0, rate+math.Sqrt(rate)*r.NormFloat64())) {
			moved++
		}
	}
	return moved
}

func TestElevatedLoadExplainsOnlyLaterRises(t *testing.T) {
	r := rand.New(rand.NewPCG(4, 1))
	var l Load
	drive(&l, 0, 30, 200, r)
	if l.Explains(29, 28) {
		t.Error("a steady load explains a rise")
	}
	drive(&l, 30, 10, 400, r)
	if !l.Explains(39, 33) {
		t.Errorf("twice the load (%.2f) does not explain a rise that follows", l.Ratio())
	}
	if l.Explains(39, 10) {
		t.Error("the load explains a rise that began twenty seconds before it")
	}
	drive(&l, 40, 8, 200, r)
	if !l.Explains(47, 33) {
		t.Error("queues had no time to drain")
	}
	drive(&l, 48, 20, 200, r)
	if l.Explains(67, 33) {
		t.Error("a load that is over still explains")
	}
}

func TestSteadyLoadIsNeverElevated(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 1))
	for _, rate := range []float64{5, 50, 200, 5000} {
		var l Load
		for i := range 600 {
			drive(&l, i, 1, rate, r)
			if rate >= 50 && l.Explains(float64(i), float64(i)) {
				t.Fatalf("%v/s: elevated at %d s, ratio %.2f", rate, i, l.Ratio())
			}
		}
	}
}

func TestSustainedLoadBecomesBaseline(t *testing.T) {
	r := rand.New(rand.NewPCG(6, 1))
	var l Load
	drive(&l, 0, 30, 200, r)
	if moved := drive(&l, 30, 100, 400, r); moved != 0 {
		t.Error("the baseline moved within 100 s: an overload would become normal")
	}
	if moved := drive(&l, 130, 300, 400, r); moved != 1 || math.Abs(l.Usual()-400) > 40 {
		t.Errorf("after six minutes: moved %d times, usual %.0f", moved, l.Usual())
	}
}

func TestLoadBaselineResetsOnActivation(t *testing.T) {
	r := rand.New(rand.NewPCG(7, 1))
	var l Load
	drive(&l, 0, 30, 1, r)
	if moved := drive(&l, 30, 10, 200, r); moved == 0 {
		t.Error("a rise from 1/s to 200/s did not reset the baseline")
	}
	drive(&l, 40, 20, 200, r)
	if l.Explains(60, 60) || math.Abs(l.Usual()-200) > 30 {
		t.Errorf("usual %.0f, elevated %v", l.Usual(), l.Explains(60, 60))
	}
}

func BenchmarkDetectors(b *testing.B) {
	var l Level
	var s Shift
	var r Rate
	for i := range b.N {
		v := float64(i % 17)
		s.Observe(float64(i), l.Z(v))
		l.Observe(v)
		r.Observe(float64(i), 0, 200)
	}
}
