package detect

import (
	"math"
	"math/rand/v2"
	"testing"

	"pgregory.net/rapid"
)

// wearRows returns n rows of an engine that runs at three speeds. The columns are the speed, a
// temperature that follows it and rises by 1 per thousand rows, and an error count.
func wearRows(n int, seed uint64) [][]float64 {
	r := rand.New(rand.NewPCG(seed, 1))
	var rows [][]float64
	for i := range n {
		speed := float64(r.IntN(3))
		rows = append(rows, []float64{1000 * speed, 500*speed + float64(i)/1000 + 0.1*r.NormFloat64(), math.Floor(math.Exp(r.ExpFloat64()*2) - 1)})
	}
	return rows
}

func follow(t testing.TB, s *Scale, features ...string) *History {
	t.Helper()
	if err := s.Check(); err != nil {
		t.Fatal(err)
	}
	h, err := s.Follow(features)
	if err != nil {
		t.Fatal(err)
	}
	return h
}

func TestWearIsDetectedAcrossOperatingConditions(t *testing.T) {
	s := LearnScale([]string{"speed", "heat", "errors"}, wearRows(2000, 1))
	if len(s.Cuts) != 2 || s.Counts[1] || !s.Counts[2] {
		t.Fatalf("conditions cut at %v, counts %v", s.Cuts, s.Counts)
	}
	h := follow(t, &s, "heat fast")
	early, late := 0.0, 0.0
	for i, row := range wearRows(2000, 2) {
		switch v := float64(h.Observe(0, row)[0]); {
		case i >= 100 && i < 200:
			early = math.Max(early, v)
		case i == 1900:
			late = v
		}
	}
	if late < early+1.5 {
		t.Errorf("at most %.2f in the second hundred rows, %.2f at the end", early, late)
	}
}

func TestStallIsFlaggedOnlyForMetricThatUsedToChange(t *testing.T) {
	s := LearnScale([]string{"reads", "errors"}, [][]float64{{1, 0}, {2, 0}, {3, 1}})
	h := follow(t, &s, "reads stopped", "errors stopped")
	var x []float32
	for i := range 20 {
		x = h.Observe(0, []float64{float64(min(i, 16)), 0})
		if i == 16 && x[0] != 0 {
			t.Errorf("stopped is %v for a changing metric", x[0])
		}
	}
	if x[0] < 4 || x[1] > 0.5 {
		t.Errorf("three rows without reads score %.2f, twenty without errors %.2f", x[0], x[1])
	}
}

func TestMissingValueKeepsHistoricalFeatures(t *testing.T) {
	s := LearnScale([]string{"a"}, [][]float64{{1}, {2}, {3}})
	h := follow(t, &s, "a now", "a fast")
	if x := h.Observe(0, []float64{math.NaN()}); x[0] == x[0] || x[1] == x[1] {
		t.Errorf("features of an unseen metric: %v", x)
	}
	was := h.Observe(0, []float64{3})[1]
	if x := h.Observe(0, []float64{math.Inf(1)}); x[0] == x[0] || x[1] != was {
		t.Errorf("%v after a mean of %v", x, was)
	}
	if _, err := s.Follow([]string{"b now"}); err == nil {
		t.Error("an unknown feature was accepted")
	}
}

func TestArbitraryRowsYieldValidScaleAndFeatures(t *testing.T) {
	values := rapid.OneOf(rapid.Float64Range(-1e30, 1e30), rapid.SampledFrom([]float64{0, 1, 2, math.NaN()}))
	rapid.Check(t, func(t *rapid.T) {
		rows := rapid.SliceOfN(rapid.SliceOfN(values, 2, 2), 0, 30).Draw(t, "rows")
		s := LearnScale([]string{"a", "b"}, rows)
		if err := s.Check(); err != nil {
			t.Fatal(err)
		}
		h, err := s.Follow(s.Features())
		if err != nil {
			t.Fatal(err)
		}
		for _, row := range rows {
			for i, x := range h.Observe(0, row) {
				if math.IsInf(float64(x), 0) {
					t.Fatalf("%s is %v", s.Features()[i], x)
				}
			}
		}
	})
}

func TestHistoryDoesNotAllocate(t *testing.T) {
	s := LearnScale([]string{"speed", "heat", "errors"}, wearRows(100, 1))
	h, row := follow(t, &s, s.Features()...), []float64{1000, 500, 3}
	if n := testing.AllocsPerRun(100, func() { h.Observe(0, row) }); n != 0 {
		t.Errorf("%v allocations a row", n)
	}
}

func BenchmarkHistory(b *testing.B) {
	s := LearnScale([]string{"speed", "heat", "errors"}, wearRows(1000, 1))
	h, rows := follow(b, &s, s.Features()...), wearRows(1000, 2)
	for i := range b.N {
		h.Observe(0, rows[i%1000])
	}
}
