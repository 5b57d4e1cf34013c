package consolidate

import (
	"bytes"
	"math"
	"testing"

	"github.com/forestall/forestall/scoring/detect"
)

func TestShippedModelMatchesAgentSignals(t *testing.T) {
	l, err := Shipped()
	if err != nil {
		t.Fatal(err)
	}
	for _, kind := range []string{"vm", "service", "database", "network"} {
		p := l.Find(kind, false, 1800)
		if kind == "database" {
			p = l.Find(kind, true, 1800) // the database training data is univariate
		}
		if p == nil {
			t.Errorf("no expert of %s", kind)
			continue
		}
		if got, want := len(p.Parts[0].Names()), len(detect.Signals()); p.Watch == Vector && got != want {
			t.Errorf("%s: %d signals of %d", kind, got, want)
		}
	}
}

func TestProbabilityIncreasesStrictlyWithRawScore(t *testing.T) {
	l, err := Shipped()
	if err != nil {
		t.Fatal(err)
	}
	p := l.Find("vm", false, 1800)
	x := make([]float32, len(p.Parts[0].Names()))
	last := -1.0
	for k := range 60 {
		for i := range x {
			x[i] = float32(k) / 10
		}
		if now := p.Probability(x, -1); now <= last || now > 1 {
			t.Fatalf("signals of %v give %v after %v", x[0], now, last)
		} else {
			last = now
		}
	}
	if fold := p.Fold(p.Trained[2][0]); fold != 2 {
		t.Errorf("a series that part 2 has not seen is scored by %d", fold)
	}
}

func TestSpikeMarginIsInterpolatedAndValidated(t *testing.T) {
	s := Voice{At: []float32{2, 3, 4}, Margin: []float64{-1, 0, 2}}
	for x, want := range map[float32]float64{1.9: math.Inf(-1), 2: -1, 2.5: -0.5, 3: 0, 3.5: 1, 4: 2, 5: 3} {
		if got := s.margin(x); got != want {
			t.Errorf("%v counts as %v, want %v", x, got, want)
		}
	}
	for _, bad := range []Voice{{}, {At: []float32{1}}, {At: []float32{1, 1}, Margin: []float64{0, 1}}, {At: []float32{1, 2}, Margin: []float64{1, 0}}, {At: []float32{1}, Margin: []float64{math.NaN()}}} {
		if bad.check() == nil {
			t.Errorf("%+v was accepted", bad)
		}
	}
}

func FuzzReadModel(f *testing.F) {
	f.Add(shipped)
	f.Add([]byte("{}"))
	f.Fuzz(func(t *testing.T, b []byte) {
		l, err := Read(bytes.NewReader(b))
		if err != nil {
			return
		}
		for _, p := range l.Experts {
			x := make([]float32, len(p.Parts[0].Names()))
			if v := p.Probability(x, -1); math.IsNaN(v) || v < 0 || v > 1 {
				t.Errorf("probability %v", v)
			}
		}
	})
}
