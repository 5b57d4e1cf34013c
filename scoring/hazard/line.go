package hazard

import (
	"errors"
	"fmt"
	"math"
	"slices"
)

// Line is a logistic regression with non-negative weights, so a higher input never
// lowers the failure probability. Unlike a Forest, it extrapolates beyond the training
// range. Call Check before using a Line read from a file.
type Line struct {
	Names   []string  `json:"names"`
	Bias    float64   `json:"bias"`
	Weights []float32 `json:"weights"`
}

// Check returns an error if l is not a valid model.
func (l *Line) Check() error {
	if len(l.Names) != len(l.Weights) || !finite(l.Bias) {
		return fmt.Errorf("%d weights for %d columns, bias %v", len(l.Weights), len(l.Names), l.Bias)
	}
	for i, w := range l.Weights {
		if !(w >= 0) || !finite(float64(w)) {
			return fmt.Errorf("weight %v of %s", w, l.Names[i])
		}
	}
	return nil
}

// Margin is the log odds of the outcome for row x; a missing value counts as 0.
func (l *Line) Margin(x []float32) float64 {
	sum := l.Bias
	for i, w := range l.Weights {
		if x[i] == x[i] {
			sum += float64(w * x[i])
		}
	}
	return sum
}

// Explain writes each column's contribution to the margin of x to the slice into.
func (l *Line) Explain(x []float32, into []float64) {
	for i, w := range l.Weights {
		into[i] = 0
		if x[i] == x[i] {
			into[i] = float64(w * x[i])
		}
	}
}

// FitLine trains a Line by accelerated projected gradient descent (Beck and Teboulle
// 2009). t must have no missing values. It stops early, which keeps the weights of
// correlated signals similar (Yao, Rosasco and Caponnetto 2007).
func FitLine(t Table) (Line, error) {
	const steps = 400
	if err := t.check(Options{Trees: 1, Leaves: 2, Rate: 1}); err != nil {
		return Line{}, fmt.Errorf("fit: %w", err)
	}
	d, n := len(t.X), len(t.Y)
	total, size := 0.0, make([]float64, d)
	for i := range n {
		total += t.w(i)
	}
	for c, col := range t.X {
		for i, x := range col {
			if x != x {
				return Line{}, errors.New("fit: a linear model does not support missing values")
			}
			size[c] += t.w(i) * float64(x) * float64(x)
		}
		size[c] = math.Sqrt(size[c]/total) + 1e-9
	}
	bias, ahead := -3.0, -3.0
	w, at := make([]float64, d), make([]float64, d) // of columns of size 1
	rest := make([]float64, n)
	step := 4 / float64(d+1)
	for k := range steps {
		for i := range rest {
			rest[i] = ahead
		}
		for c, col := range t.X {
			if f := at[c] / size[c]; f != 0 {
				for i, x := range col {
					rest[i] += f * float64(x)
				}
			}
		}
		slope := 0.0
		for i := range rest {
			rest[i] = (Probability(rest[i]) - float64(t.Y[i])) * t.w(i) / total
			slope += rest[i]
		}
		on := float64(k) / float64(k+3)
		for c, col := range t.X {
			g := 0.0
			for i, x := range col {
				g += rest[i] * float64(x)
			}
			next := math.Max(0, at[c]-step*g/size[c])
			at[c], w[c] = next+on*(next-w[c]), next
		}
		next := ahead - step*slope
		ahead, bias = next+on*(next-bias), next
	}
	l := Line{Names: slices.Clone(t.Names), Bias: bias, Weights: make([]float32, d)}
	for c := range w {
		l.Weights[c] = float32(w[c] / size[c])
	}
	return l, nil
}
