package detect

import "math"

// tail converts a non-negative score to an anomaly score: -log10 of its tail probability among
// the series' earlier scores. So 3 means one in a thousand, whatever the score's unit. It is
// an inductive conformal p-value (Vovk, Gammerman and Shafer 2005, chapter 2) over a histogram
// with decaying counts, extended by a Pareto tail beyond the highest score seen. It takes 132
// bytes, and the zero value is empty.
type tail struct {
	bins  [tailBins]uint16 // fixed-point counts in units of 1/parts, so that old scores can decay
	total uint16           // sum of bins; learn prevents an overflow
	top   uint16           // the highest non-empty bin
}

const (
	tailBins        = 64
	parts           = 8    // fixed-point units per score
	perOct          = 3    // bins for each doubling
	lowest          = -8.0 // the first bin is below 2^lowest
	pareto          = 2.0  // tail exponent beyond the highest bin
	maxAnomalyScore = 12   // cap on the anomaly score
)

// binPosition returns the fractional bin index of a score.
func binPosition(s float64) float64 {
	if !(s > 0) {
		return 0
	}
	return math.Max(0, math.Min(tailBins-1e-6, (log2(s)-lowest)*perOct))
}

// log2 approximates the binary logarithm of a positive number, linearly between powers of two.
// It is monotonic, off by at most 0.09, and ten times faster than math.Log2.
func log2(v float64) float64 {
	b := math.Float64bits(v)
	return float64(int(b>>52)-1023) + float64(b&(1<<52-1))*(1.0/(1<<52))
}

// anomalyScore returns the anomaly score, in [0, maxAnomalyScore], for bin position x. It
// returns 0 until 16 scores have been learned.
func (t *tail) anomalyScore(x float64) float64 {
	if t.total < 16*parts {
		return 0
	}
	i := int(x)
	above := uint16(0)
	for k := int(t.top); k > i; k-- {
		above += t.bins[k]
	}
	as := float64(above) + float64(t.bins[i])*(1-(x-float64(i))) // weight of the scores at or above x
	u := math.Log10(2) * log2((float64(t.total)+parts)/(as+0.5*parts))
	if beyond := x - float64(t.top) - 1; beyond > 0 {
		u += beyond / perOct * pareto * math.Log10(2)
	}
	return math.Max(0, math.Min(maxAnomalyScore, u))
}

// learn adds a score at bin position x to the histogram. The half-life of the counts is about
// 0.7 * memory further scores.
func (t *tail) learn(x float64, memory int) {
	i := uint16(x)
	t.bins[i] += parts
	t.total += parts
	t.top = max(t.top, i)
	if int(t.total) <= memory*parts*3/2 {
		return
	}
	t.total, t.top = 0, 0 // decay all bins at once, which is amortized O(1)
	for k := range t.bins {
		if t.bins[k] = uint16(int(t.bins[k]) * 2 / 3); t.bins[k] > 0 {
			t.total += t.bins[k]
			t.top = uint16(k)
		}
	}
}
