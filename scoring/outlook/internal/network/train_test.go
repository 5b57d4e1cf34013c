package network

import (
	"math"
	"math/rand/v2"
	"testing"
)

func TestGradientMatchesFiniteDifferences(t *testing.T) {
	checked, wrong := 0, 0
	for seed := range uint64(10) {
		r := rand.New(rand.NewPCG(seed, 0))
		n, e := New(r), Example{Inputs: make([]Input, 3), Reached: float32(10 + r.NormFloat64()), Known: 13}
		for i := range e.Inputs {
			e.Inputs[i] = Input{Expected: float32(10 + r.NormFloat64()), Early: 1 + r.Float32(), Late: 1 + r.Float32(), Undisturbed: 1 - r.Float32()/2}
			for k := range e.Inputs[i].Features {
				e.Inputs[i].Features[k] = float32(r.NormFloat64())
			}
		}
		p, gradient := new(pass), zero()
		loss := func() float64 { return horizons * p.run(n, &e, rand.New(rand.NewPCG(seed, 1))) }
		loss()
		p.backward(n, gradient, 0)
		for i, layer := range n {
			for range 50 {
				const step = 1e-3
				k := r.IntN(len(layer))
				at := layer[k]
				layer[k] = at + step
				above := loss()
				layer[k] = at - step
				want := (above - loss()) / (2 * step)
				if layer[k], checked = at, checked+1; math.Abs(float64(gradient[i][k])-want) > 1e-3+0.02*math.Abs(want) {
					wrong++
				}
			}
		}
	}
	if 100*wrong > checked { // a step can cross a kink of a rectifier or of the maximum
		t.Errorf("%d of %d derivatives are wrong", wrong, checked)
	}
}
