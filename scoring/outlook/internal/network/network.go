// Package network is the forecaster's model. For each projection of a series, a small neural network
// predicts the probability that its pattern continues, and corrects its date and its interval.
package network

import (
	"math"

	"gonum.org/v1/gonum/blas/blas32"

	"github.com/forestall/forestall/scoring/outlook/internal/patterns"
)

// The network's outputs.
const (
	logOdds = iota // that the pattern continues
	shift          // of the median
	early          // correction of the spread before the median, as a logarithm
	late           // and after it
	outputs
)

// Sizes lists the number of values before and after each layer.
var Sizes = [...]int{patterns.Width, 32, 16, outputs}

// Layer holds a row for each output: its weights, and then its bias.
type Layer []float32

// Network is a perceptron with rectified linear units.
type Network [len(Sizes) - 1]Layer

// Valid reports whether all layers have the right size.
func (n *Network) Valid() bool {
	for i, l := range n {
		if len(l) != (Sizes[i]+1)*Sizes[i+1] {
			return false
		}
	}
	return true
}

// Input is a projection as the network sees it. Times are on the scale of patterns.LogTime.
type Input struct {
	Features              [patterns.Width]float32
	Expected, Early, Late float32
	Undisturbed           float32
}

// InputOf converts a projection.
func InputOf(p *patterns.Projection) Input {
	before, after := p.Spreads()
	return Input{p.Features, float32(patterns.LogTime(float64(p.Expected))), float32(before), float32(after), float32(p.Undisturbed)}
}

// shifted returns the corrected median, and its derivative by the network's output. The median stays
// close to the projection's own interval.
func (in *Input) shifted(output float32) (median, derivative float64) {
	const beyond = 0.4
	before, after := beyond+float64(in.Early), beyond+float64(in.Late)
	share := logistic(float64(output) + math.Log(before/after))
	return float64(in.Expected) - before + share*(before+after), share * (1 - share) * (before + after)
}

// activations holds the values before and after each layer.
type activations [len(Sizes)][patterns.Width]float32

func (n *Network) forward(in *Input, a *activations) Arrival {
	a[0] = in.Features
	impl := blas32.Implementation()
	for i, l := range n {
		width := Sizes[i]
		for k := range Sizes[i+1] {
			row := l[k*(width+1) : (k+1)*(width+1)]
			if a[i+1][k] = row[width] + impl.Sdot(width, row, 1, a[i][:], 1); i+1 < len(n) {
				a[i+1][k] = max(0, a[i+1][k])
			}
		}
	}
	return arrival(in, a[len(n)][:])
}

// Predict returns the distribution of the time at which a projection reaches its level.
func (n *Network) Predict(in *Input) Arrival { return n.forward(in, new(activations)) }

// Arrival is a split logistic distribution of a time on the scale of patterns.LogTime. With the
// remaining probability, the level is never reached.
type Arrival struct {
	Probability, Median float64
	Scales              [2]float64 // before and after the median
	byShift             float64    // derivative of the median, for training
}

// The scales are bounded, so that a projection cannot stand in for unrelated rises. Events at random times
// have an early scale of 1.
const narrowest, widest = 0.005, 1.2

func arrival(in *Input, out []float32) Arrival {
	scale := func(spread, correction float32) float64 {
		return narrowest + widest/(1+2/float64(spread)*math.Exp(-float64(correction)))
	}
	median, byShift := in.shifted(out[shift])
	return Arrival{
		Probability: float64(in.Undisturbed) * logistic(float64(out[logOdds])),
		Median:      median,
		byShift:     byShift,
		Scales:      [2]float64{scale(in.Early, out[early]), scale(in.Late, out[late])},
	}
}

func logistic(z float64) float64 { return 1 / (1 + math.Exp(-z)) }

// deviate returns how many scales a time lies after the median, and the index of that scale.
func (a *Arrival) deviate(at float64) (z float64, side int) {
	if at > a.Median {
		side = 1
	}
	return (at - a.Median) / a.Scales[side], side
}

// Risk returns the highest probability of any arrival by the given time, and its index. The
// probabilities are not added, because most projections describe the same growth.
func Risk(all []Arrival, at float64) (risk float64, leading int) {
	for i := range all {
		if a := &all[i]; a.Probability > risk {
			z, _ := a.deviate(at)
			if p := a.Probability * logistic(z); p > risk {
				risk, leading = p, i
			}
		}
	}
	return risk, leading
}
