package detect

import "math"

// spike measures the size of a jump in standard deviations. Unlike a metric's other averages,
// its mean and variance are updated without clipping. A repeated jump therefore scores lower,
// so a nightly one is reported only once.
type spike struct {
	mean, variance float64
	low, high      float64 // of all values
}

const (
	// spikeSmoothing is the weight of a new value, for an average over about 300.
	spikeSmoothing = 0.003
	// minSpikeScale is added to the standard deviation, as a share of the metric's range, or of
	// 1 for a ratio.
	minSpikeScale = 0.02
	// maxSpike caps one metric's result, in standard deviations.
	maxSpike = 30
)

// isRatio reports whether the metric has stayed within [0, 1].
func (s *spike) isRatio() bool { return s.low >= 0 && s.high <= 1 }

// observe adds the nth value and returns the size of its jump.
func (s *spike) observe(v float64, n int32) float64 {
	if n == 1 {
		s.mean, s.low, s.high = v, v, v
		return 0
	}
	s.low, s.high = math.Min(s.low, v), math.Max(s.high, v)
	whole := s.high - s.low
	if s.isRatio() {
		whole = 1
	}
	d, jump := v-s.mean, 0.0
	if d != 0 {
		jump = math.Min(maxSpike, math.Abs(d)/(math.Sqrt(s.variance)+minSpikeScale*whole))
	}
	a := math.Max(1/float64(n), spikeSmoothing)
	s.mean += a * d
	s.variance = (1 - a) * (s.variance + a*d*d)
	return jump
}
