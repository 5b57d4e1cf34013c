package hazard

import (
	"math"
	"math/rand/v2"
	"testing"
)

func TestFitLineFindsRelevantNonNegativeWeights(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	table := Table{Names: []string{"matters", "noise", "less is worse"}, X: make([][]float32, 3)}
	for range 4000 {
		a, b, c := r.Float64()*4, r.Float64()*4, r.Float64()*4
		y := float32(0)
		if r.Float64() < Probability(3*a-6-2*c) {
			y = 1
		}
		table.Y = append(table.Y, y)
		for i, v := range []float64{a, b, c} {
			table.X[i] = append(table.X[i], float32(v))
		}
	}
	l, err := FitLine(table)
	if err != nil {
		t.Fatal(err)
	}
	if err := l.Check(); err != nil {
		t.Fatal(err)
	}
	if w := l.Weights; w[0] < 1 || w[1] > 0.2 || w[2] != 0 {
		t.Errorf("weights %v", w)
	}
	x, parts, sum := []float32{3, 1, float32(math.NaN())}, make([]float64, 3), l.Bias
	l.Explain(x, parts)
	for _, p := range parts {
		sum += p
	}
	if math.Abs(sum-l.Margin(x)) > 1e-6 {
		t.Errorf("the parts sum to %v, the margin is %v", sum, l.Margin(x))
	}
	if l.Weights[0] = -1; l.Check() == nil {
		t.Error("a weight below 0 passes")
	}
}
