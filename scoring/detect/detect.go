// Package detect implements streaming anomaly detectors. They use constant memory and
// time per sample, do not allocate, and have no clock. Each reports its observation
// and whether it has enough data. Interpretation is left to the caller.
//
//	detector  state    per sample  method
//	Level     56 B     ~5 ns       robust location and scale, frozen and adaptive
//	Shift     32 B     ~3 ns       CUSUM of standardised values (Page 1954)
//	Rate      24 B     ~2 ns       Beta posterior of a ratio, with decay
//	Load      ~150 B   ~10 ns      request rate relative to its baseline
//	Vector    0.5 KiB  ~250 ns     multivariate anomalies (costs per metric)
//	History   64 B     ~120 ns     lifetime wear features (costs per metric)
package detect

import (
	"math"

	"gonum.org/v1/gonum/mathext"
)

// warm is the number of samples needed to establish a baseline.
const warm = 8

// Level tracks a series' location and scale with Huberised exponential averages (Huber
// 1964; Gelper, Fried and Croux 2010). It also freezes the values reached after
// warm-up as a baseline, so that slow drift remains detectable. The zero value is
// ready to use.
type Level struct {
	n                int
	loc, dev         float64
	baseLoc, baseDev float64
}

// Observe adds a sample, which must be finite.
func (l *Level) Observe(v float64) {
	l.n++
	d := v - l.loc
	switch {
	case l.n == 1:
		l.loc = v
		return
	case l.n > 3: // influence bounded at three scales
		d = math.Max(-3*l.floor(l.loc, l.dev), math.Min(3*l.floor(l.loc, l.dev), d))
	}
	a := math.Max(1/float64(l.n), 0.02)
	l.loc += a * d
	l.dev += math.Max(1/float64(l.n-1), 0.02) * (1.25*math.Abs(d) - l.dev)
	if l.n == warm {
		l.Rebase()
	}
}

// floor returns the deviation dev, but at least 2 % of the baseline loc, so that a constant
// series has a non-zero scale.
func (l *Level) floor(loc, dev float64) float64 {
	return math.Max(dev, math.Max(0.02*math.Abs(loc), 1e-9))
}

// Known reports that there is a baseline to compare with.
func (l *Level) Known() bool { return l.n >= warm }

// Unseen reports that nothing was observed yet.
func (l *Level) Unseen() bool { return l.n == 0 }

// Base returns the baseline location, or 0 until Known is true.
func (l *Level) Base() float64 { return l.baseLoc }

// Now returns the adaptive location.
func (l *Level) Now() float64 { return l.loc }

// Z returns the z-score of v relative to the baseline, or 0 until Known is true.
func (l *Level) Z(v float64) float64 {
	if !l.Known() {
		return 0
	}
	return (v - l.baseLoc) / l.floor(l.baseLoc, l.baseDev)
}

// Rebase makes the current estimates the baseline. Call it only for an external cause,
// such as a restart, a deployment or a lasting change in load.
func (l *Level) Rebase() { l.baseLoc, l.baseDev = l.loc, l.dev }

// Shift detects level shifts with a two-sided CUSUM of z-scores (Page 1954). Its slack
// of 0.75 is tuned for shifts of about 1.5 standard deviations, and its threshold is
// 6. The reported change point is the time at which the sum began to rise.
type Shift struct {
	up, down       float64
	upAt, downAt   float64
	raised, fallen bool
}

// Observe adds the z-score for time t, in seconds from any origin.
func (s *Shift) Observe(t, z float64) {
	const slack, alarm, cap = 0.75, 6, 60
	z = math.Max(-6, math.Min(6, z))
	if s.up == 0 {
		s.upAt = t
	}
	if s.down == 0 {
		s.downAt = t
	}
	s.up = math.Min(cap, math.Max(0, s.up+z-slack))
	s.down = math.Min(cap, math.Max(0, s.down-z-slack))
	s.raised = s.up > alarm || s.raised && s.up > 0
	s.fallen = s.down > alarm || s.fallen && s.down > 0
}

// Up reports a lasting rise, and the time at which it began.
func (s *Shift) Up() (since float64, yes bool) { return s.upAt, s.raised }

// Down reports a lasting fall, and the time at which it began.
func (s *Shift) Down() (since float64, yes bool) { return s.downAt, s.fallen }

// Rate estimates a failure ratio. Observations decay with a half-life of five seconds.
type Rate struct{ bad, all, at float64 }

// Observe adds bad failures out of all attempts at t seconds. bad must not be
// negative. If all is less than bad, it is raised to bad.
func (r *Rate) Observe(t, bad, all float64) {
	const most = 1e12 // larger counts per sample are invalid
	if !(bad >= 0 && bad <= most) || !(all >= 0 && all <= most) {
		return
	}
	if dt := t - r.at; dt > 0 {
		f := math.Exp2(-dt / 5)
		r.bad *= f
		r.all *= f
	}
	r.at = t
	r.bad += bad
	r.all += math.Max(all, bad)
}

// Share returns the estimated ratio and its one-sided 95 % lower bound, from the Beta
// posterior with Jeffreys' prior (Brown, Cai and DasGupta 2001). Three failures out of
// three thus give a higher bound than one out of one.
func (r *Rate) Share() (estimate, atLeast float64) {
	if r.all < 1e-6 || r.bad < 1e-3 {
		return 0, 0
	}
	estimate = r.bad / r.all
	if r.all > 1e4 { // the posterior is nearly normal here, and the exact inverse is slow
		return estimate, math.Max(0, estimate-1.645*math.Sqrt(estimate*(1-estimate)/r.all))
	}
	return estimate, math.Min(estimate, mathext.InvRegIncBeta(r.bad+0.5, math.Max(0, r.all-r.bad)+0.5, 0.05))
}
