package detect

import "math"

// Elevated is the ratio of load to baseline from which load may explain a rise in
// another metric.
const Elevated = 1.25

// SignalLoad is the signal whose Measure is the load relative to its baseline. Its
// Value is always 0, because load is not a fault.
const SignalLoad = "requests.load"

// Load compares the request rate with a baseline that is frozen after warm-up. The
// baseline moves once a new rate has been steady for two minutes. It moves immediately
// if the rate reaches four times its previous maximum, which indicates that an idle
// resource became active.
type Load struct {
	level         Level
	recent        [5]float64
	n             int
	slow          float64 // average over about a minute, to test whether the rate is steady
	raisedAt      float64
	steadySince   float64
	raised, moved bool
	endedAt       float64
}

// Observe adds the request rate per second, including errors, at t seconds. It reports
// whether the baseline moved, in which case the caller should reset other baselines
// too.
func (l *Load) Observe(t, rate float64) (moved bool) {
	if l.n < len(l.recent) {
		l.recent[l.n] = rate
	} else {
		copy(l.recent[:], l.recent[1:])
		l.recent[len(l.recent)-1] = rate
	}
	l.n = min(l.n+1, len(l.recent)) // stays full
	if !l.level.Known() {
		l.level.Observe(rate)
		l.slow, l.steadySince = l.level.Now(), t
		return false
	}
	now := l.now()
	l.slow += 1.0 / 60 * (now - l.slow)
	l.level.loc = l.slow
	if math.Abs(now-l.slow) > 0.1*l.slow {
		l.steadySince = t
	}
	r := l.Ratio()
	switch {
	case l.n == len(l.recent) && r > 4:
		*l = Load{}
		return true
	case t-l.steadySince > 120 && math.Abs(r-1) > 0.1:
		changed := r >= Elevated || r <= 1/Elevated
		l.level.Rebase()
		l.raised = false
		return changed
	case !l.raised && r >= Elevated && l.level.Z(now) > 2:
		l.raised, l.raisedAt = true, t
	case l.raised && r < (1+Elevated)/2:
		l.raised, l.endedAt, l.moved = false, t, true
	}
	return false
}

// now returns the current request rate: the mean of the newest samples, without the highest
// and the lowest.
func (l *Load) now() float64 {
	lo, hi, sum := math.Inf(1), math.Inf(-1), 0.0
	for _, v := range l.recent[:l.n] {
		lo, hi, sum = math.Min(lo, v), math.Max(hi, v), sum+v
	}
	if l.n < 3 {
		return sum / math.Max(1, float64(l.n))
	}
	return (sum - lo - hi) / float64(l.n-2)
}

// Now returns the current rate per second.
func (l *Load) Now() float64 { return l.now() }

// Usual returns the baseline rate, or 0 during warm-up.
func (l *Load) Usual() float64 { return l.level.Base() }

// Ratio returns Now / Usual, or 1 if there is no usable baseline.
func (l *Load) Ratio() float64 {
	if !l.level.Known() {
		return 1
	}
	// Adding 1 damps the ratio below one request per second, where it is only noise.
	return (l.now() + 1) / (l.level.Base() + 1)
}

// Explains reports whether load accounts for a rise that began at since. The load must
// have been elevated within the last ten seconds, which lets queues drain, and the
// rise must not precede it by more than five seconds.
func (l *Load) Explains(t, since float64) bool {
	switch {
	case l.raised:
		return since >= l.raisedAt-5
	case l.moved && t-l.endedAt <= 10:
		return since >= l.raisedAt-5
	default:
		return false
	}
}
