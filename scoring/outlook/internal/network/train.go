package network

import (
	"math"
	"math/rand/v2"
	"slices"
	"sync"

	"gonum.org/v1/gonum/blas/blas32"

	"github.com/forestall/forestall/scoring/outlook/internal/patterns"
)

// Example holds the projections of a series to a level, and what followed. Times are on the scale of
// patterns.LogTime.
type Example struct {
	Inputs []Input
	// Reached is when the series reached the level, or infinite. The series is known until Known.
	Reached, Known float32
}

const (
	// A batch is split into a fixed number of shards, so that the result does not depend on the machine.
	shards, shardSize = 2, 128
	// horizons is the number of times at which the risk of an example is compared with its outcome.
	horizons = 8
	// surprise is the probability of an outcome that no pattern explains. It bounds the loss.
	surprise = 0.004
	decay    = 0.05
)

// horizon draws a time at which to check the risk. Most are close to a projected one. It must not depend
// on the outcome, or the probabilities would be biased.
func (e *Example) horizon(r *rand.Rand) float64 {
	in, soonest := &e.Inputs[r.IntN(len(e.Inputs))], patterns.LogTime(patterns.Offset)
	at := float64(in.Expected) + float64(in.Early+in.Late)*r.NormFloat64()
	if at < soonest || at > float64(e.Known) || r.IntN(3) == 0 {
		u := r.Float64()
		return float64(e.Known) - u*u*(float64(e.Known)-soonest)
	}
	return at
}

// loss returns the log loss of the risk at one time. It adds the derivatives by the network's outputs
// to errors, which has an entry for each input.
func (e *Example) loss(arrivals []Arrival, at float64, errors [][outputs]float32) float64 {
	risk, i := Risk(arrivals, at)
	likelihood, sign := surprise+risk, -1.0
	if float64(e.Reached) > at {
		likelihood, sign = surprise+1-risk, 1
	}
	a, in, by := &arrivals[i], &e.Inputs[i], sign*risk/likelihood
	z, side := a.deviate(at)
	byDeviate := by * logistic(-z)
	errors[i][logOdds] += float32(by * (1 - a.Probability/float64(in.Undisturbed)))
	errors[i][shift] -= float32(byDeviate * a.byShift / a.Scales[side])
	free := a.Scales[side] - narrowest
	errors[i][early+side] -= float32(byDeviate * z / a.Scales[side] * free * (1 - free/widest))
	return -math.Log(likelihood / (1 + 2*surprise))
}

// pass holds the buffers for one example.
type pass struct {
	values   []activations
	arrivals []Arrival
	errors   [][outputs]float32
}

// run returns the mean loss of e at random horizons.
func (p *pass) run(n *Network, e *Example, r *rand.Rand) (loss float64) {
	p.values, p.arrivals, p.errors = slices.Grow(p.values[:0], len(e.Inputs))[:len(e.Inputs)], p.arrivals[:0], p.errors[:0]
	for i := range e.Inputs {
		p.arrivals, p.errors = append(p.arrivals, n.forward(&e.Inputs[i], &p.values[i])), append(p.errors, [outputs]float32{})
	}
	for range horizons {
		loss += e.loss(p.arrivals, e.horizon(r), p.errors) / horizons
	}
	return loss
}

// backward adds the derivatives of the latest run by the weights of the layers from first on to gradient.
func (p *pass) backward(n, gradient *Network, first int) {
	impl, errors := blas32.Implementation(), new(activations)
	for input, out := range p.errors {
		values := &p.values[input]
		for k := range out {
			errors[len(n)][k] = max(-2*horizons, min(2*horizons, out[k]))
		}
		for i := len(n) - 1; i >= first && out != [outputs]float32{}; i-- {
			width := Sizes[i]
			clear(errors[i][:])
			for k, by := range errors[i+1][:Sizes[i+1]] {
				if by > -1e-9 && by < 1e-9 || i+1 < len(n) && values[i+1][k] == 0 {
					continue
				}
				row := k * (width + 1)
				impl.Saxpy(width, by, values[i][:], 1, gradient[i][row:], 1)
				if gradient[i][row+width] += by; i > first {
					impl.Saxpy(width, by, n[i][row:], 1, errors[i][:], 1)
				}
			}
		}
	}
}

// Loss returns the mean log loss of the examples. The horizons depend only on these.
func (n *Network) Loss(examples []Example) (loss float64) {
	p, r := new(pass), rand.New(rand.NewPCG(0, 0))
	for i := range examples {
		loss += p.run(n, &examples[i], r) / float64(len(examples))
	}
	return loss
}

func zero() *Network {
	var n Network
	for i := range n {
		n[i] = make(Layer, (Sizes[i]+1)*Sizes[i+1])
	}
	return &n
}

// Fit trains the layers from first on with AdamW (Loshchilov and Hutter 2019), at a rate that falls to
// zero. It draws the given number of examples from next, which must be safe for concurrent use.
func (n *Network) Fit(next func(*rand.Rand) *Example, examples, first int, rate float64, r *rand.Rand) {
	var gradients [shards]*Network
	var work [shards]func()
	for i := range work {
		p, r := new(pass), rand.New(rand.NewPCG(r.Uint64(), 0))
		gradients[i], work[i] = zero(), func() {
			for range shardSize {
				p.run(n, next(r), r)
				p.backward(n, gradients[i], first)
			}
		}
	}
	mean, square, steps := zero(), zero(), examples/shards/shardSize
	for step := 1; step <= steps; step++ {
		var wg sync.WaitGroup
		for _, w := range work {
			wg.Go(w)
		}
		wg.Wait()
		done := float64(step) / float64(steps)
		for i := first; i < len(n); i++ {
			sum := make([]float32, len(n[i]))
			for _, g := range gradients {
				blas32.Implementation().Saxpy(len(sum), 1, g[i], 1, sum, 1)
				clear(g[i])
			}
			adam(n[i], sum, mean[i], square[i], step, rate*min(1, 50*done)*(1-done))
		}
	}
}

// New returns a network with random weights (He et al. 2015).
func New(r *rand.Rand) *Network {
	var n Network
	for i := range n {
		n[i] = make(Layer, (Sizes[i]+1)*Sizes[i+1])
		size := math.Sqrt(2 / float64(Sizes[i]))
		if i+1 == len(n) {
			size /= 20
		}
		for k := range n[i] {
			n[i][k] = float32(size * r.NormFloat64())
		}
	}
	return &n
}

// Clone returns a copy of n.
func (n *Network) Clone() *Network {
	var c Network
	for i := range n {
		c[i] = slices.Clone(n[i])
	}
	return &c
}

func adam(weights, gradient, mean, square []float32, step int, size float64) {
	const keepMean, keepSquare = 0.9, 0.995
	by := float32(size * math.Sqrt(1-math.Pow(keepSquare, float64(step))) / (1 - math.Pow(keepMean, float64(step))))
	shrink := float32(1 - size*decay)
	for k, g := range gradient {
		if g > -1e-12 && g < 1e-12 { // keeps the averages of an inactive unit from becoming subnormal, which is slow
			g = 1e-12
		}
		mean[k] = keepMean*mean[k] + (1-keepMean)*g
		square[k] = keepSquare*square[k] + (1-keepSquare)*g*g
		weights[k] = shrink*weights[k] - by*mean[k]/(float32(math.Sqrt(float64(square[k])))+1e-7)
	}
}
