package detect

import (
	"errors"
	"fmt"
	"math"
	"slices"
)

// Scale normalizes the metrics of one kind of resource. If the resource has distinct
// operating conditions, such as speeds or load levels, each has its own baseline.
// [LearnScale] derives a Scale from unlabelled data.
type Scale struct {
	Metrics []string    `json:"metrics"`
	Mark    int         `json:"mark"`           // index of the metric that identifies the condition
	Cuts    []float32   `json:"cuts,omitempty"` // increasing boundaries between conditions; empty if there is only one
	Counts  []bool      `json:"counts"`         // metrics that span orders of magnitude and are log-transformed
	Mean    [][]float32 `json:"mean"`           // [condition][metric]
	Dev     [][]float32 `json:"dev"`            // [condition][metric]; 0 for a constant metric
}

// LearnScale fits a Scale to rows that hold one value per metric, with NaN for missing
// values.
func LearnScale(metrics []string, rows [][]float64) Scale {
	s := Scale{Metrics: slices.Clone(metrics), Counts: make([]bool, len(metrics))}
	column := make([]float64, 0, len(rows))
	for m := range metrics {
		column = column[:0]
		for _, row := range rows {
			if finite(row[m]) {
				column = append(column, row[m])
			}
		}
		slices.Sort(column)
		if cuts := conditions(column); len(cuts) > len(s.Cuts) {
			s.Mark, s.Cuts = m, cuts
		}
		var all moments
		for _, v := range column {
			all.observe(v)
		}
		s.Counts[m] = len(column) > 0 && column[0] >= 0 && all.dev() > all.mean
	}
	of := make([]moments, (len(s.Cuts)+1)*len(metrics))
	for _, row := range rows {
		for m, v := range row {
			if v = s.read(m, v); finite(v) {
				of[s.condition(row)*len(metrics)+m].observe(v)
			}
		}
	}
	for len(of) > 0 {
		mean, dev := make([]float32, len(metrics)), make([]float32, len(metrics))
		for m := range metrics {
			mean[m] = float32(of[m].mean)
			if d := of[m].dev(); d > 1e-5*(1+math.Abs(of[m].mean)) {
				dev[m] = float32(d)
			}
		}
		s.Mean, s.Dev, of = append(s.Mean, mean), append(s.Dev, dev), of[len(metrics):]
	}
	return s
}

// moments are the running mean and spread (Welford 1962).
type moments struct{ n, mean, square float64 }

func (m *moments) observe(v float64) {
	m.n++
	d := v - m.mean
	m.mean += d / m.n
	m.square += d * (v - m.mean)
}

func (m *moments) dev() float64 { return math.Sqrt(m.square / math.Max(1, m.n)) }

func finite(v float64) bool { return v-v == 0 }

// conditions returns the boundaries between clusters of sorted values. It returns nil unless
// there are a few narrow, well separated clusters, none of them rare.
func conditions(sorted []float64) (cuts []float32) {
	const most = 16
	if len(sorted) == 0 {
		return nil
	}
	span := sorted[len(sorted)-1] - sorted[0]
	from, inside := 0, 0.0
	for i := 1; i <= len(sorted); i++ {
		if i < len(sorted) && sorted[i]-sorted[i-1] <= 0.02*span {
			continue
		}
		inside += sorted[i-1] - sorted[from]
		if (i-from)*100 < len(sorted) || inside > 0.05*span || len(cuts) == most {
			return nil
		}
		if i < len(sorted) {
			cuts = append(cuts, float32(sorted[i-1]/2+sorted[i]/2))
		}
		from = i
	}
	return cuts
}

// Check returns an error if s is not valid.
func (s *Scale) Check() error {
	n := len(s.Metrics)
	if n == 0 || s.Mark < 0 || s.Mark >= n || len(s.Counts) != n || len(s.Mean) != len(s.Cuts)+1 || len(s.Dev) != len(s.Mean) {
		return errors.New("the scale's dimensions are inconsistent")
	}
	for c := range s.Mean {
		if len(s.Mean[c]) != n || len(s.Dev[c]) != n {
			return fmt.Errorf("condition %d: %d means and %d deviations for %d metrics", c, len(s.Mean[c]), len(s.Dev[c]), n)
		}
		for m := range n {
			if mean, dev := float64(s.Mean[c][m]), float64(s.Dev[c][m]); !finite(mean) || !finite(dev) || dev < 0 {
				return fmt.Errorf("condition %d, %s: mean %v, deviation %v", c, s.Metrics[m], mean, dev)
			}
		}
	}
	return nil
}

func (s *Scale) condition(row []float64) int {
	c := 0
	for c < len(s.Cuts) && row[s.Mark] > float64(s.Cuts[c]) {
		c++
	}
	return c
}

func (s *Scale) read(metric int, v float64) float64 {
	if s.Counts[metric] {
		return math.Log1p(math.Max(0, v))
	}
	return v
}

// deviation returns the z-score of v under an operating condition. It is clipped, so that one
// outlier cannot dominate a lifetime's features. Counts are not clipped, because their order
// of magnitude is the signal.
func (s *Scale) deviation(condition, metric int, v float64) float64 {
	d := float64(s.Dev[condition][metric])
	if d == 0 {
		return 0
	}
	v = (v - float64(s.Mean[condition][metric])) / d
	if s.Counts[metric] {
		return v
	}
	return math.Max(-6, math.Min(6, v))
}

// traces lists the features that a History computes for each metric, in order. All but the
// last are in standard deviations from the baseline of the current operating condition.
var traces = [...]string{
	"now",
	"fast",    // mean of about the last 15 rows
	"gap",     // fast minus the mean of about the last 60 rows
	"grown",   // sum of all increases between rows, including those that were reversed
	"stopped", // negative log probability of staying unchanged this long, given how often it used to change
}

// Features returns the names of all features that a History can compute, as "METRIC
// TRACE".
func (s *Scale) Features() []string {
	var names []string
	for _, m := range s.Metrics {
		for _, t := range traces {
			names = append(names, m+" "+t)
		}
	}
	return names
}

// History computes features for a resource that wears out and has no stable baseline,
// such as a disk with growing error counts. It uses constant time per row and 64 bytes
// per metric. Create one with [Scale.Follow].
type History struct {
	scale *Scale
	of    []trace
	reads []int // indexes of the requested features
	all   []float32
	out   []float32
}

// Follow returns a History that computes the given subset of Features. s must have
// passed Check and must not change while in use.
func (s *Scale) Follow(features []string) (*History, error) {
	names := s.Features()
	h := &History{scale: s, of: make([]trace, len(s.Metrics)), all: make([]float32, len(names)), out: make([]float32, len(features))}
	for _, f := range features {
		i := slices.Index(names, f)
		if i < 0 {
			return nil, fmt.Errorf("unknown history feature %q", f)
		}
		h.reads = append(h.reads, i)
	}
	return h, nil
}

// Observe adds a row with one value per metric and returns the features, which the
// next call overwrites. A missing metric keeps its historical features but has no
// current value. All features of a metric that was never seen are NaN. Time is
// measured in rows.
func (h *History) Observe(_ int64, row []float64) []float32 {
	c := h.scale.condition(row)
	for m, raw := range row {
		t, out := &h.of[m], h.all[m*len(traces):(m+1)*len(traces)]
		now := math.NaN()
		if finite(raw) {
			now = h.scale.deviation(c, m, h.scale.read(m, raw))
			t.observe(now, raw)
		}
		t.writeFeatures(now, out)
	}
	for i, k := range h.reads {
		h.out[i] = h.all[k]
	}
	return h.out
}

type trace struct {
	n, last, now   float64
	fast, slow     float64
	grown          float64
	changes, still float64 // rows in which the value changed, and rows since the last change
}

func (t *trace) observe(now, raw float64) {
	switch {
	case t.n > 0 && raw == t.last:
		t.still = math.Min(10, t.still+1) // a longer run adds no information
	case t.n > 0:
		t.changes, t.still = t.changes+1, 0
	}
	if t.n > 0 {
		t.grown += math.Max(0, now-t.now)
	}
	t.n++
	t.last, t.now = raw, now
	t.fast += math.Max(1/t.n, 1.0/8) * (now - t.fast)
	t.slow += math.Max(1/t.n, 1.0/30) * (now - t.slow)
}

func (t *trace) writeFeatures(now float64, out []float32) {
	if t.n == 0 {
		for i := range out {
			out[i] = float32(math.NaN())
		}
		return
	}
	used := (t.changes + 0.5) / (t.n + 1)
	for i, v := range [len(traces)]float64{now, t.fast, t.fast - t.slow, t.grown, -t.still * math.Log(1-used)} {
		out[i] = float32(v)
	}
}
