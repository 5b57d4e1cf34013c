package consolidate

import (
	"slices"

	"gonum.org/v1/gonum/floats"
)

// minimize finds a minimum of f near the origin with L-BFGS. Its backtracking line search
// tolerates the kinks that the maximum within a family causes.
func minimize(f func(x, gradient []float64) float64, n int) []float64 {
	const iterations, memory, tolerance = 200, 30, 1e-6
	type pair struct{ step, change []float64 }
	var pairs []pair
	x, gradient := make([]float64, n), make([]float64, n)
	value := f(x, gradient)
	for range iterations {
		direction, alpha := slices.Clone(gradient), make([]float64, len(pairs))
		for i, p := range slices.Backward(pairs) {
			alpha[i] = floats.Dot(p.step, direction) / floats.Dot(p.step, p.change)
			floats.AddScaled(direction, -alpha[i], p.change)
		}
		scale := 1 / max(1, floats.Norm(gradient, 2))
		if len(pairs) > 0 {
			last := pairs[len(pairs)-1]
			scale = floats.Dot(last.step, last.change) / floats.Dot(last.change, last.change)
		}
		floats.Scale(scale, direction)
		for i, p := range pairs {
			floats.AddScaled(direction, alpha[i]-floats.Dot(p.change, direction)/floats.Dot(p.step, p.change), p.step)
		}
		next, nextGradient, previous := make([]float64, n), make([]float64, n), value
		for length := 1.0; ; length /= 2 {
			if length < tolerance {
				return x
			}
			if value = f(floats.AddScaledTo(next, x, -length, direction), nextGradient); value < previous {
				break
			}
		}
		if p := (pair{floats.SubTo(x, next, x), floats.SubTo(gradient, nextGradient, gradient)}); floats.Dot(p.step, p.change) > 0 {
			pairs = append(pairs[max(0, len(pairs)+1-memory):], p)
		}
		if x, gradient = next, nextGradient; previous-value < tolerance*value {
			break
		}
	}
	return x
}
