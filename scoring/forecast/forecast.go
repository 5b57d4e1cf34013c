// Package forecast predicts when a series will reach a limit, with uncertainty bounds.
//
// A [Series] keeps up to 18 hours at five time scales, and suits failures that are
// seconds to minutes away. It knows no daily or weekly cycles. It does not
// extrapolate a slope that is within the noise, is flattening, has stopped, or has
// previously receded from the same level.
//
// At each scale, isolated spikes are clipped (Hampel 1974). Binary segmentation then
// splits the window into linear segments, as many as the Bayesian information
// criterion (BIC) justifies (Schwarz 1978; Yao 1988). The last segment is extrapolated
// as a local linear trend. The level at now+h is normally distributed with the
// regression's variance, inflated for serial correlation. The first-passage time
// therefore has Bernstein's distribution (Ahmad and Sheikh 1984), P(T <= h) = Phi((b h
// - a) / sd(h)). A decreasing slope is damped exponentially (Gardner and McKenzie
// 1985).
//
// The result is multiplied by two probabilities. One is that a trend exists, from the
// BIC of a line against a constant (Kass and Raftery 1995). The other is that growth
// of duration d continues for the remaining time tau, modelled by the scale-free
// Pareto survival function (d/(d+tau))^alpha.
package forecast

import (
	"math"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

const (
	fine    = 32 // newest samples kept as they are
	scales  = 4  // coarser rings: buckets of 8, 64, 512 and 4096 seconds
	ratio   = 8
	buckets = 16

	// persistence is the shape (alpha) of the Pareto distribution that models how long growth
	// continues. With 0.37, a leak has a probability of 0.80 after 55 % of its time to failure.
	// Before that, it is indistinguishable from growth that stops at 60 %. Source:
	// agent/evidence/scenarios_test.go.
	persistence = 0.37
	// farthest is how far ahead growth is extrapolated before its probability is reduced
	// further, as a multiple of the growth's duration so far.
	farthest = 3
	// priorOdds are the prior odds against a trend in any one window.
	priorOdds = 50.0
	// noiseFloor is the minimum noise, as a share of the limit. A quantized series has periods
	// without any.
	noiseFloor = 0.002
	// Close to the limit, the noise floor shrinks with the remaining headroom. leastHeadroom is
	// the smallest headroom used for that, as a share of the limit.
	leastHeadroom = 0.0001
	never         = 10 * 365 * 24 * time.Hour

	most  = 1e30 // the largest value; its square is finite, and it fits a float32
	least = time.Millisecond
)

// Series holds the bounded history of one metric. It uses 1.5 KiB, contains no
// pointers and takes constant time per sample. The zero value is ready to use. It is
// not safe for concurrent use.
type Series struct {
	origin     time.Time
	last, step float64 // seconds since origin of the newest sample; typical spacing
	n          int     // number of entries used in t and v
	t, v       [fine]float64
	noise      float64 // typical |difference| of neighbours, robust
	low, peak  float64 // lowest value since the last drop; highest value from which the series has dropped
	falls      int     // number of drops from about peak
	fellAt     float64
	between    float64 // typical time between falls
	coarse     [scales]ring
}

// ring is a downsampled history of a series: the minimum and maximum of each fixed-width time
// bucket.
type ring struct {
	n         int32
	index     int64 // of the open bucket, counted in widths from the origin
	open      bool
	t, lo, hi [buckets]float32 // complete ones, oldest first; t is when they began
	curLo     float32
	curHi     float32
	curT      float32
}

// Observe adds a sample. It ignores the sample and returns false if v is NaN or
// exceeds 1e30, or if at is less than a millisecond after the previous sample. If the
// clock moves back by more than a minute, the series is reset.
func (s *Series) Observe(at time.Time, v float64) bool {
	if !(math.Abs(v) <= most) {
		return false
	}
	if s.origin.IsZero() {
		s.start(at, v)
		return true
	}
	t := at.Sub(s.origin).Seconds()
	switch dt := t - s.last; {
	case dt < -60:
		s.start(at, v)
		return true
	case dt < least.Seconds():
		return false
	case s.step > 0 && dt > fine*s.step: // a gap longer than the window invalidates the raw samples
		s.n = 0
		s.low = v
	case s.step > 0:
		s.step += 0.1 * (dt - s.step)
	default:
		s.step = dt
	}
	s.last = t
	if s.n > 0 {
		s.detectDrop(t, v)
	}
	if s.n == fine {
		copy(s.t[:], s.t[1:])
		copy(s.v[:], s.v[1:])
		s.n--
	}
	s.t[s.n], s.v[s.n] = t, v
	s.n++
	s.despike()
	width := 1.0
	for i := range s.coarse {
		width *= ratio
		s.coarse[i].add(t, v, width)
	}
	return true
}

func (s *Series) start(at time.Time, v float64) {
	*s = Series{origin: at, low: v}
	s.v[0], s.n = v, 1
}

// detectDrop detects a sudden loss of most of the growth, as after a batch job, a garbage
// collection or a restart. It discards the raw samples but records the peak, because growth
// that has receded twice is not a leak below that level.
func (s *Series) detectDrop(t, v float64) {
	prev := s.v[s.n-1]
	diff := math.Abs(v - prev)
	down := prev - v
	if down > 0.5*(prev-s.low) && s.n > 3 && s.noise > 0 && down > 6*s.noise {
		if s.falls > 0 {
			gap := t - s.fellAt
			if s.between > 0 && gap > 8*s.between {
				s.falls, s.peak = 0, 0
			}
			s.between = gap
		}
		s.peak = math.Max(s.peak*0.98, prev)
		s.falls++
		s.fellAt = t
		s.n, s.low = 0, v
	}
	s.low = math.Min(s.low, v)
	if s.noise > 0 {
		diff = math.Min(diff, 3*s.noise)
	}
	if s.noise == 0 {
		s.noise = diff
	} else {
		s.noise += 0.1 * (diff - s.noise)
	}
}

// despike clips the second newest sample to its neighbours if it is far from both, so that one
// outlier cannot create a trend.
func (s *Series) despike() {
	if s.n < 4 {
		return
	}
	a, p, b := s.v[s.n-3], s.v[s.n-2], s.v[s.n-1]
	hi, lo := math.Max(a, b), math.Min(a, b)
	if slack := 6*s.noise + (hi - lo); p > hi+slack {
		s.v[s.n-2] = hi
	} else if p < lo-slack {
		s.v[s.n-2] = lo
	}
}

func (r *ring) add(t, v, width float64) {
	i := int64(t / width)
	if r.open && i == r.index {
		r.curLo, r.curHi = min(r.curLo, float32(v)), max(r.curHi, float32(v))
		return
	}
	if r.open {
		if r.n == buckets {
			copy(r.t[:], r.t[1:])
			copy(r.lo[:], r.lo[1:])
			copy(r.hi[:], r.hi[1:])
			r.n--
		}
		r.t[r.n], r.lo[r.n], r.hi[r.n] = r.curT, r.curLo, r.curHi
		r.n++
	}
	r.open, r.index, r.curT, r.curLo, r.curHi = true, i, float32(t), float32(v), float32(v)
}

// Trend describes the growth that a forecast is based on.
type Trend struct {
	Slope  float64       // per second
	Lasted time.Duration // duration of the trend, limited by the retained history
	Slows  bool          // the rise is slowing down
}

// Reach forecasts when the series will reach limit, and the probability that it does
// so within horizon. Both must be positive. It returns false if the limit is not
// expected within a few horizons. The time bounds assume that growth continues, while
// Probability also accounts for it stopping.
func (s *Series) Reach(limit float64, horizon time.Duration) (forestall.Forecast, Trend, bool) {
	h := horizon.Seconds()
	if s.n == 0 || !(limit > 0 && limit <= most) || !(h > 0) {
		return forestall.Forecast{}, Trend{}, false
	}
	if s.v[s.n-1] >= limit && (s.n == 1 || s.v[s.n-2] >= limit) {
		return forestall.Forecast{Horizon: forestall.Duration(horizon), Probability: 1}, Trend{}, true
	}
	floor := min(noiseFloor*limit, max(limit-s.v[s.n-1], leastHeadroom*limit)/20)
	var best passage
	bestP := -1.0
	if s.v[s.n-1]-s.low > 2*floor && s.n >= 4 && !s.isSawtooth(limit) && within(s.t[:s.n], s.v[:s.n], limit-s.v[s.n-1], h) {
		newest, uncut, w := segment(s.t[:s.n], s.v[:s.n], floor)
		best, bestP = mix(newest.passage(s.last, newest.at(s.last), limit), uncut.passage(s.last, uncut.at(s.last), limit), w, h)
	}
	for i := range s.coarse {
		// The peaks of a sawtooth rise with its floor. A ring without two of its drops sees the climb
		// of one tooth, and not the floor.
		r, roof := &s.coarse[i], s.v[s.n-1]
		if s.falls >= 2 && s.last-s.fellAt <= 2*s.between && float64(r.t[0]) < s.fellAt-s.between {
			roof = math.Max(roof, s.peak)
		}
		if p, q := r.passage(s.last, s.v[s.n-1], roof, limit, floor, h); q > bestP {
			best, bestP = p, q
		}
	}
	if !(bestP >= 0 && bestP <= 1 && best.b > 0) { // no forecast, or one lost to rounding
		return forestall.Forecast{}, Trend{}, false
	}
	f := forestall.Forecast{Horizon: forestall.Duration(horizon), Probability: bestP}
	f.Lower, f.Median, f.Upper = best.quantile(-1.2816), best.quantile(0), best.quantile(1.2816)
	return f, Trend{Slope: best.b, Lasted: seconds(best.d), Slows: best.kappa > 0}, true
}

// isSawtooth reports whether the series is below a peak from which it has repeatedly dropped.
// A peak near the limit does not count, because that drop may have been a failure.
func (s *Series) isSawtooth(limit float64) bool {
	return s.falls >= 2 && s.peak < 0.9*limit && s.v[s.n-1] <= s.peak+2*s.noise && s.last-s.fellAt <= 2*s.between
}

// ahead limits forecasts: none is made if, even at the window's steepest slope, the series
// needs more than this many horizons to reach its limit.
const ahead = 4

// within is a cheap pre-check that reports whether the series, at its steepest slope, would
// rise by distance within ahead*h seconds.
func within(t, v []float64, distance, h float64) bool {
	const span = 3
	for i := span; i < len(v); i++ {
		if (v[i]-v[i-span])*ahead*h >= distance*(t[i]-t[i-span]) {
			return true
		}
	}
	return false
}

// established is the number of buckets that a rise must span. With fewer, a curve cannot be
// distinguished from a line.
const established = 6

// mix returns the weighted probability of reaching the limit within h seconds under two fits:
// with a change point (weight w) and without one. It also returns the fit that contributes
// more.
func mix(cut, uncut passage, w, h float64) (passage, float64) {
	a, b := w*cut.probability(h), 0.0
	if w < 1 {
		b = (1 - w) * uncut.probability(h)
	}
	if b > a {
		cut = uncut
	}
	return cut, a + b
}

// passage extrapolates the ring's buckets to the limit. It returns the fit and the probability
// of reaching the limit within h seconds, which is negative if there is no forecast. The slope
// comes from the bucket minima, which garbage collection cannot reduce. The level comes from
// the bucket maxima, and is at least roof. A fit is rejected if the newest value is well below
// it.
func (r *ring) passage(now, newest, roof, limit, floor, h float64) (passage, float64) {
	n := int(r.n)
	if n < established || float64(r.curHi) <= float64(r.lo[0])+2*floor {
		return passage{}, -1
	}
	var t, v [buckets]float64
	for i := range n {
		t[i], v[i] = float64(r.t[i]), float64(r.lo[i])
	}
	top, second := r.curHi, float32(newest)
	for _, hi := range r.hi[n-4 : n] {
		second = max(second, min(hi, top))
		top = max(top, hi)
	}
	roof = math.Max(roof, float64(second)) // use the second highest value, to ignore a single spike
	if !within(t[:n], v[:n], limit-roof, h) {
		return passage{}, -1
	}
	one := func(l line) passage {
		if l.slope <= 0 || l.n < established || l.at(now)-math.Max(newest, float64(r.curLo)) > 3*l.noise {
			return passage{}
		}
		return l.passage(now, roof, limit)
	}
	cut, uncut, w := segment(t[:n], v[:n], floor)
	return mix(one(cut), one(uncut), w, h)
}

func seconds(s float64) time.Duration {
	if !(s < never.Seconds()) {
		return never
	}
	return time.Duration(math.Max(0, s) * float64(time.Second))
}
