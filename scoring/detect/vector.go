package detect

import (
	"fmt"
	"math"
)

const (
	// memory is the longest averaging window in samples: 3.5 days at one per minute.
	memory = 5000
	// lags is the number of recent values that are analysed together when there is only one
	// metric.
	lags = 16
	// block is the number of samples per block. The peak signal learns from the maximum of each
	// block.
	block = 40
	// far caps one metric's distance from its baseline, in typical deviations.
	far = 20
	// Ahead is the prediction horizon in rows. It matches the training data: 30 minutes at
	// one row per minute.
	Ahead = 30
	// Enough is the number of rows after which every signal has a baseline. The peak
	// detector records one extreme per block, and a tail estimate needs 16.
	Enough = 16 * block
)

// SignalUnusual names the evidence that carries a Vector's signals to the leader. Its
// Value is always 0, because only a learned model interprets them.
const SignalUnusual = "metrics.unusual"

// smoothingFactors give each signal an immediate and a smoothed version, over about twenty
// samples. The first detects jumps, and the second lasting changes.
var smoothingFactors = [...]float32{1, 0.05}

// signals lists the signals of a Vector. Most are anomaly scores from tail, where 3 means one
// in a thousand.
var signals = [...]string{
	"onset", // mean deviation of the metrics from their recent values
	"level", // mean deviation from the baseline for the time of day
	"drift", // lasting one-sided deviation: log10(1 + typical deviations)
	"apart", // joint deviation: broken correlations, or the window shape of a univariate series
	"peak",  // the joint deviation compared with earlier extremes
	"novel", // novelty of a univariate series' window shape; 0 for several metrics
}

const (
	// Width is the number of signals.
	Width = Novelty + 1
	// Spike and Novelty are the indexes of the last two signals, which are not smoothed.
	// Spike is the size of a jump, as log2(1 + standard deviations). Novelty is how much a
	// univariate series' recent shape differs from all earlier ones, as log2(1 + percent
	// of its range). They mainly improve the timing of predictions.
	Spike   = len(signals) * len(smoothingFactors)
	Novelty = Spike + 1
)

// Signals returns the names of the values returned by [Vector.Observe].
func Signals() []string {
	var names []string
	for _, s := range signals {
		for i := range smoothingFactors {
			names = append(names, fmt.Sprintf("%s/%d", s, i))
		}
	}
	return append(names, "spike", "novelty")
}

// Vector is an unsupervised anomaly detector for all metrics of one resource. It
// learns hourly baselines and correlations, and scores each row against them. It uses
// 0.5 KiB per metric and 8 bytes per pair of metrics. It is not safe for concurrent
// use.
type Vector struct {
	metrics     []metric
	shape       *shape
	apart, peak tail
	n           int
	now         float64 // distance of the newest samples
	highest     float64 // of this block
	distances   []float64
	form        []float64    // univariate only: the most recent distances
	forms       shapeNovelty // univariate only: the novelty detector
	novel       tail
	out         []float32
	worst       Oddity
}

// Oddity describes the metric that deviates most from its baseline, relative to its
// typical deviation.
type Oddity struct {
	Metric       int
	Value, Usual float64
	Rises        bool // the metric is a counter, so the values are increases per row
	Distance     float64
}

// NewVector returns a detector for the given number of metrics, which must be at least
// 1.
func NewVector(metrics int) *Vector {
	v := &Vector{metrics: make([]metric, metrics), distances: make([]float64, metrics), out: make([]float32, Width)}
	if metrics == 1 {
		v.form = make([]float64, lags)
		v.forms.known = make([]windowShape, 0, maxShapes)
		v.shape = newShape(lags)
	} else {
		v.shape = newShape(metrics)
	}
	return v
}

// Observe adds all metrics' values at t Unix seconds, ignoring missing and NaN values.
// It returns the signals in the order of [Signals]. The next call overwrites them.
func (v *Vector) Observe(t int64, x []float64) []float32 {
	var onset, level, drift, spike float64
	v.worst = Oddity{}
	for i := range v.metrics {
		if !(math.Abs(x[i]) <= 1e30) {
			v.distances[i] = 0
			continue
		}
		m := &v.metrics[i]
		s := m.observe(t, x[i])
		onset += s.onset
		level += s.level
		drift += math.Abs(m.drift)
		spike += s.spike * math.Sqrt(s.spike) // power mean, between the mean and the maximum of the spikes
		if math.Abs(s.distance) > math.Abs(v.worst.Distance) {
			v.worst = Oddity{i, m.value, s.usual, m.counter, s.distance}
		}
		v.distances[i] = math.Max(-far, math.Min(far, s.distance))
	}
	n := float64(len(v.metrics))
	apart, peak := v.jointScores()
	novel := 0.0
	v.out[Novelty] = 0
	if v.form != nil && math.Abs(x[0]) <= 1e30 {
		m := &v.metrics[0]
		if m.n == 1 { // the metric may have just been recognized as a counter, so discard its earlier shapes
			v.forms = shapeNovelty{known: v.forms.known[:0]}
		}
		least := 0.0
		if m.spike.isRatio() {
			least = minShareDeviation
		}
		far := 100 * v.forms.observe(m.value, least)
		v.out[Novelty] = float32(math.Log2(1 + far))
		at := binPosition(far)
		novel = v.novel.anomalyScore(at)
		v.novel.learn(at, memory)
	}
	for i, s := range [len(signals)]float64{onset / n, level / n, math.Log10(1 + drift/n), apart, peak, novel} {
		for k, pace := range smoothingFactors {
			o := &v.out[i*len(smoothingFactors)+k]
			*o += pace * (float32(s) - *o)
		}
	}
	v.out[Spike] = float32(math.Log2(1 + math.Cbrt(spike/n*spike/n)))
	return v.out
}

// jointScores returns the anomaly scores of all metrics' distances taken together.
func (v *Vector) jointScores() (apart, peak float64) {
	y := v.distances
	if v.form != nil {
		copy(v.form, v.form[1:])
		v.form[lags-1] = y[0]
		y = v.form
	}
	v.n++
	d := v.shape.observe(y)
	x := binPosition(d)
	apart = v.apart.anomalyScore(x)
	v.apart.learn(x, memory)
	v.now += 0.3 * (d - v.now)
	peak = v.peak.anomalyScore(binPosition(v.now))
	v.highest = math.Max(v.highest, v.now)
	if v.n%block == 0 {
		v.peak.learn(binPosition(v.highest), memory/block*8)
		v.highest = 0
	}
	return apart, peak
}

// Worst returns the most anomalous metric in the last row, or the zero Oddity if there
// is none.
func (v *Vector) Worst() Oddity { return v.worst }

// Rows returns the number of rows observed. The signals are unreliable below [Enough].
func (v *Vector) Rows() int { return v.n }
