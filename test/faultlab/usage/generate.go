package usage

import (
	"math"
	"math/rand/v2"

	"github.com/forestall/forestall/scoring/outlook"
)

// Real series are few, short and mostly healthy. Generated ones add what they lack: scheduled jobs,
// clean-ups, and leaks of every speed. Each is a random sum of the behaviours below. Times are hours.
const (
	day  = 24.0
	week = 7 * day
)

// generator adds behaviours to a series of evenly spaced values, in percent of a typical limit.
type generator struct {
	*rand.Rand
	step   float64
	values []float64
	events []event
}

// event is a leak or a shift that begins without warning. Examples are taken during the given hours after it.
type event struct {
	from, hours float64
	examples    int
}

func (g *generator) hours() float64                    { return g.step * float64(len(g.values)) }
func (g *generator) chance(p float64) bool             { return g.Float64() < p }
func (g *generator) between(low, high float64) float64 { return low + (high-low)*g.Float64() }

// magnitude draws a value whose logarithm is uniform.
func (g *generator) magnitude(low, high float64) float64 {
	return low * math.Pow(high/low, g.Float64())
}

// sizes returns a source of positive values around 1, which vary little or much.
func (g *generator) sizes() func() float64 {
	spread := g.magnitude(0.02, 1.2)
	if spread < 0.8 && g.chance(0.6) {
		return func() float64 { return 1 + spread*g.between(-1, 1) }
	}
	return func() float64 { return math.Exp(spread*g.NormFloat64() - spread*spread/2) }
}

// add adds f from one hour until another. f gets the hours since the first.
func (g *generator) add(from, until float64, f func(age float64) float64) {
	for i := max(0, int(math.Ceil(from/g.step))); i < len(g.values) && float64(i)*g.step < until; i++ {
		g.values[i] += f(float64(i)*g.step - from)
	}
}

func (g *generator) addAll(f func(hour float64) float64) { g.add(0, math.Inf(1), f) }

func ramp(x float64) float64 { return max(0, min(1, x)) }

// schedule returns the mean time between the runs of a job, and a source of the time until the next.
func (g *generator) schedule() (period float64, next func() float64) {
	switch period = max(4*g.step, g.magnitude(0.4, 4*day)); g.IntN(10) {
	case 0, 1, 2, 3:
		period = day
	case 4:
		period = week
	case 5:
	case 6, 7:
		spread := g.between(0.1, 0.8)
		return period, func() float64 { return period * (1 + spread*g.between(-1, 1)) }
	default:
		return period, func() float64 { return period * g.ExpFloat64() }
	}
	return period, func() float64 { return period }
}

func (g *generator) noise(size float64) {
	skewed := g.chance(0.3)
	g.addAll(func(float64) float64 {
		if skewed {
			return size * g.ExpFloat64()
		}
		return size * g.NormFloat64()
	})
}

// spikes adds rare bursts of a few minutes, whose sizes have a heavy tail.
func (g *generator) spikes() {
	gap, size, spread := g.magnitude(2, 5*day), g.magnitude(0.5, 15), g.between(0.3, 1.2)
	for at := gap * g.ExpFloat64(); at < g.hours(); at += gap * g.ExpFloat64() {
		height, lasts := min(80, size*math.Exp(spread*g.NormFloat64())), g.magnitude(0.05, 0.6)
		rises := lasts * g.Float64()
		g.add(at, at+lasts, func(age float64) float64 { return height * ramp(age/rises) })
	}
}

// wander adds a random curve that returns to its mean.
func (g *generator) wander(size float64) {
	period := max(2*g.step, g.magnitude(0.3, 10*day))
	if g.chance(0.5) { // smooth and bounded
		from, to, n := 0.0, 0.0, -1.0
		g.addAll(func(h float64) float64 {
			whole, part := math.Modf(h / period)
			if whole != n {
				from, to, n = to, 2*size*g.between(-1, 1), whole
			}
			return from + (to-from)*part*part*(3-2*part)
		})
		return
	}
	x, keep := size*g.NormFloat64(), math.Exp(-g.step/period)
	g.addAll(func(float64) float64 {
		x = keep*x + size*math.Sqrt(1-keep*keep)*g.NormFloat64()
		return x
	})
}

// load returns a daily curve between 0 and about 1, which may be lower at weekends.
func (g *generator) load() func(hour float64) float64 {
	return g.days(g.magnitude(0.5, 8), min(1, g.between(0, 2)), g.between(0, week))
}

// days returns a daily curve, which is a sine wave at a sharpness of 0.5. The week begins at hour -shift.
func (g *generator) days(sharp, weekend, shift float64) func(hour float64) float64 {
	spread := g.magnitude(0.01, 0.3)
	size, today := 1.0, -1.0
	return func(h float64) float64 {
		n, part := math.Modf((h + shift) / day)
		if n != today {
			if size, today = 1+spread*g.between(-1, 1), n; math.Mod(n, 7) >= 5 {
				size *= weekend
			}
		}
		return size * ramp(0.5-sharp*math.Cos(2*math.Pi*part))
	}
}

// visitors makes most of the usage proportional to the load, which may be lower all weekend, grow, or
// jump to another level.
func (g *generator) visitors() {
	weekend, shift := min(1, g.between(0.4, 1.3)), g.between(0, week)
	load, night, fixed := g.days(g.magnitude(0.4, 1.2), 1, shift-g.between(0, 4)), g.between(0.1, 0.7), g.magnitude(0.005, 0.5)
	rate, jump, at := 0.0, 1.0, g.between(0, g.hours())
	if g.chance(0.5) {
		rate = g.magnitude(0.2, 1.5) / max(3*week, g.hours())
	} else if g.chance(0.7) {
		jump, g.events = g.magnitude(1.2, 4), append(g.events, event{at, 3 * day, 8})
	}
	for i := range g.values {
		h := float64(i) * g.step
		size := (1 + rate*h) * (1 + (jump-1)*ramp((h-at)/g.step))
		if math.Mod(h+shift, week) >= 5*day {
			size *= weekend
		}
		g.values[i] *= fixed + size*(night+(1-night)*load(h))
	}
}

// jobs adds jobs that take space for a while, such as dumps, compactions and bursts.
func (g *generator) jobs() {
	period, next := g.schedule()
	size, sizes, late := g.magnitude(1.5, 40), g.sizes(), min(period/10, g.between(0, 0.5))
	fill, keep, growth := g.magnitude(0.03, max(0.1, period/5)), g.magnitude(0.03, max(0.1, period/4)), 0.0
	if period > day {
		keep += 2 * g.Float64() * period / day
	}
	if g.chance(0.12) {
		keep, size = period*g.between(1, 7), size/4
	}
	if g.chance(0.3) {
		growth = g.magnitude(0.004, 0.15) / day
	}
	varies, first := g.chance(0.3), -8*period
	if g.chance(0.2) {
		first = g.between(0, g.hours())
	}
	for at := first + g.between(0, period); at < g.hours(); at += next() {
		from, height, fill := at+late*g.Float64(), size*sizes()*(1+growth*max(0, at)), fill
		if varies {
			fill *= g.magnitude(0.3, 3)
		}
		g.add(from, from+fill+keep, func(age float64) float64 { return height * ramp(age/fill) })
	}
}

// growth returns a source of the increments of a growth at a mean rate per hour. The growth is steady,
// follows the load, changes its rate, or comes in lumps. scale is about how long it lasts.
func (g *generator) growth(rate, scale float64) func(hour float64) float64 {
	each := rate * g.step
	switch g.IntN(10) {
	case 0, 1:
		return func(float64) float64 { return each }
	case 2:
		load, base := g.load(), g.between(0, 0.8)
		return func(h float64) float64 { return each * (base + 2*(1-base)*load(h)) }
	case 3, 4:
		sizes, hold, factor, until := g.sizes(), scale*g.magnitude(0.02, 0.5), 1.0, 0.0
		return func(h float64) float64 {
			if h >= until {
				factor, until = sizes(), h+hold*g.ExpFloat64()
			}
			return each * factor
		}
	}
	period, regular, sizes := max(g.step, scale*g.magnitude(0.01, 0.18)), g.chance(0.3), g.sizes()
	next, left, speed := -1.0, 0.0, g.magnitude(5, 100)*each
	return func(h float64) float64 {
		if next < 0 {
			next = h + period*g.Float64()
		}
		for h >= next {
			if left += rate * period * sizes(); regular {
				next += period
			} else {
				next += period * g.ExpFloat64()
			}
		}
		used := min(left, speed)
		left -= used
		return used
	}
}

// resets adds growth that is undone on a schedule, as by log rotation or deploys, or at a fixed level,
// as by a clean-up. The resets may stop.
func (g *generator) resets() {
	period, next := g.schedule()
	size, stop := g.magnitude(2, 45), math.Inf(1)
	if g.chance(0.15) {
		stop = g.between(0, g.hours())
	}
	grow, atLevel, sizes := g.growth(size/period, 3*period), g.chance(0.35), g.sizes()
	levelsOff := 0.0
	if !atLevel && g.chance(0.3) { // a cache that fills up
		levelsOff = period * g.magnitude(0.02, 0.6)
	}
	x, due, factor, varies := 0.0, period*g.Float64(), 1.0, g.chance(0.5)
	if atLevel && g.chance(0.5) {
		x = -size * g.between(0, 5)
	}
	lowest := x
	g.addAll(func(h float64) float64 {
		if levelsOff > 0 {
			x += (factor*size - x) * -math.Expm1(-g.step/levelsOff)
		} else {
			x += factor * grow(h)
		}
		switch {
		case h >= stop && x < size+60:
		case atLevel && x >= size:
			x = size * g.between(0, 0.3)
		case !atLevel && h >= due:
			if x, due = 0, max(h, due+next()); varies {
				factor = sizes()
			}
		}
		return x - lowest
	})
}

// leak adds growth that begins at some hour, and later stops or is undone.
func (g *generator) leak() {
	lasts := g.magnitude(max(0.75, 12*g.step), g.hours())
	from := g.between(-lasts/4, g.hours()-lasts/4)
	size, pace := g.magnitude(10, 120), func(float64) float64 { return 1 } // of the share of the time that has passed
	if g.chance(0.3) {
		bend := g.magnitude(0.55, 2.5)
		pace = func(share float64) float64 { return bend * math.Pow(share, bend-1) }
	} else if g.chance(0.1) {
		k := g.between(1, 3.5)
		pace = func(share float64) float64 { return k * math.Exp(k*min(share, 1.6)) / math.Expm1(k) }
	}
	grow, x := g.growth(size/lasts, lasts*g.magnitude(0.3, 1)), 0.0
	warmUp, end, seen := g.chance(0.12), math.Inf(1), lasts
	if size > 15 && g.chance(0.8) { // a large leak rarely stops before a limit stops it
		lasts *= 4
	}
	if g.chance(0.5) {
		end = from + lasts + 0.75 + lasts*g.magnitude(0.01, 3)
	}
	g.add(from, end, func(age float64) float64 {
		switch {
		case warmUp:
			return -size / 2 * math.Expm1(-4*age/seen)
		case age < lasts:
			x += grow(from+age) * pace((age+g.step)/seen)
		}
		return x
	})
	g.events = append(g.events, event{from, seen, 9})
}

// steps adds the files that people copy and delete: rare steps of very different sizes, in clusters.
func (g *generator) steps() {
	gap, size, spread := g.magnitude(4, 8*day), g.magnitude(0.1, 3), g.between(0.7, 1.8)
	deleted, clustered := g.between(0, 0.6), g.between(0, 0.75)
	changes := make([]float64, len(g.values))
	for at := gap * g.ExpFloat64(); at < g.hours(); {
		height := min(30, size*math.Exp(spread*g.NormFloat64()))
		n := 1 + int(g.magnitude(0.03, 1+height)*g.ExpFloat64()/g.step)
		first := int(at / g.step)
		for i := first; i < min(first+n, len(changes)); i++ {
			changes[i] += height / float64(n)
		}
		if end := first + n + int(g.magnitude(0.1, 2*week)/g.step); end < len(changes) && g.chance(deleted) {
			changes[end] -= height
		}
		if g.chance(clustered) {
			at += g.magnitude(0.1, 12)
		} else {
			at += gap * g.ExpFloat64()
		}
	}
	x := 0.0
	for i, d := range changes {
		x += d
		g.values[i] += x
	}
}

// shifts adds a few lasting changes of the level, as by an import, or by a cache that warms up.
func (g *generator) shifts() {
	for range 1 + g.IntN(3) {
		from, size, lag := g.between(0, g.hours()), g.magnitude(3, 80), g.step*g.magnitude(1, 200)
		g.add(from, math.Inf(1), func(age float64) float64 { return -size * math.Expm1(-age/lag) })
		g.events = append(g.events, event{from, 5 * lag, 2})
	}
}

// garbage fills the space up to a level again and again, as in a heap between collections, or as a
// nightly job does that takes whatever memory it may.
func (g *generator) garbage() {
	level, period := g.values[0]+g.between(15, 75), max(2.3*g.step, g.magnitude(0.1, 2))
	nightly, from := g.chance(0.4), g.between(0, 20)
	if nightly {
		g.wander(g.between(1, 8))
	}
	for i, v := range g.values {
		h := float64(i) * g.step
		_, part := math.Modf(h / period)
		if since := math.Mod(h, day) - from; nightly {
			part = ramp(min(since, period-since) / g.step)
		}
		g.values[i] += max(0, level-v) * part
	}
}

// compactions adds frequent jobs at irregular times, on a base that grows steadily.
func (g *generator) compactions() {
	gap, size, varies := max(6*g.step, g.magnitude(1, 30)), g.magnitude(5, 40), g.magnitude(0.03, 0.6)
	fill, rate := max(g.step, gap*g.magnitude(0.03, 0.2)), g.magnitude(5, 60)/g.hours()
	for at := g.between(0, gap); at < g.hours(); at += gap * g.between(0.45, 1.55) {
		height := size * (1 + varies*g.between(-1, 1))
		g.add(at, at+fill+g.step, func(age float64) float64 { return height * ramp(age/fill) })
	}
	g.addAll(func(h float64) float64 { return rate * h })
}

// backups adds a regular job that gets less and less room, because it or its base grows.
func (g *generator) backups() {
	period, size, varies := day, g.magnitude(8, 60), g.magnitude(0.002, 0.1)
	fill, keep := g.magnitude(0.05, 2), g.step+g.magnitude(0.2, 3)
	if g.hours() > 3*week && g.chance(0.5) {
		period, keep = week, keep+2
	}
	var rates [3]float64 // of the job and of the base; the third stands for steps
	rates[g.IntN(len(rates))] = g.magnitude(10, 80) / g.hours()
	for at := g.between(0, period); at < g.hours(); at += period {
		height := (size + rates[0]*at) * (1 + varies*g.between(-1, 1))
		g.add(at, at+fill+keep, func(age float64) float64 { return height * ramp(age/fill) })
	}
	g.addAll(func(h float64) float64 { return rates[1] * h })
	for at := period * g.between(2, 8); rates[2] > 0 && at < g.hours() && len(g.events) < 5; at += period * g.between(2, 8) {
		height, takes := size*g.between(0.1, 0.9), g.magnitude(0.05, 4)
		g.add(at, math.Inf(1), func(age float64) float64 { return height * ramp(age/takes) })
		g.events = append(g.events, event{at, period, 4})
	}
}

// tendencies has the probability of each behaviour, by kind.
var tendencies = map[outlook.Kind]struct{ noise, wander, load, jobs, spikes, resets, steps, trend, garbage float64 }{
	outlook.Disk:   {noise: 0.08, wander: 0.2, load: 0.1, jobs: 0.45, spikes: 0.2, resets: 0.35, steps: 0.45, trend: 0.45},
	outlook.Memory: {noise: 1, wander: 0.55, load: 0.35, jobs: 0.25, spikes: 0.6, resets: 0.4, steps: 0.1, trend: 0.2, garbage: 0.25},
	outlook.Count:  {noise: 2, wander: 0.6, load: 0.7, jobs: 0.25, spikes: 0.6, resets: 0.15, steps: 0.05, trend: 0.15},
}

// generate returns a random series and its events.
func generate(kind outlook.Kind, r *rand.Rand) (s Series, _ []event) {
	g := &generator{Rand: r}
	form := [...]struct{ minutes, shortest, longest float64 }{{1, 1, 4}, {2, 3, 16}, {5, 6, 20}, {5, 8, 30}, {10, 15, 60}, {60, 60, 500}}[r.IntN(6)]
	g.step = form.minutes / 60
	g.values = make([]float64, int(g.between(form.shortest, form.longest)*day/g.step))
	t, base := tendencies[kind], g.magnitude(8, 150)
	g.addAll(func(float64) float64 { return base })
	leaks := 0.6
	if g.chance(0.03 + t.load/3) {
		g.visitors()
		t.wander, t.load, t.jobs, t.resets, t.garbage, leaks = t.wander/3, 0, t.jobs/3, t.resets/4, 0, 0.3
	}
	if g.chance(0.4) { // many series have only one or two behaviours
		t.wander, t.load, t.spikes, t.resets, t.steps, t.trend, leaks = t.wander/3, t.load/2, t.spikes/4, t.resets/2, t.steps/4, t.trend/2, 0.35
		if g.chance(0.8 * t.jobs) {
			g.backups()
			t.jobs = 0.1
		} else if g.chance(t.jobs / 2) {
			g.compactions()
			t.jobs = 0.1
		}
	}
	if g.chance(0.25) {
		g.shifts()
	}
	if g.chance(t.wander) {
		g.wander(g.magnitude(0.1, 2+6*t.noise))
	}
	if g.chance(t.load) {
		load, size := g.load(), g.magnitude(2, 60)
		g.addAll(func(h float64) float64 { return size * load(h) })
	}
	for _, b := range []struct {
		p   float64
		add func()
	}{{t.jobs, g.jobs}, {t.jobs / 4, g.jobs}, {t.spikes, g.spikes}, {t.resets, g.resets}, {t.steps, g.steps}} {
		if g.chance(b.p) {
			b.add()
		}
	}
	if g.chance(t.trend) {
		grow, x := g.growth(g.magnitude(0.02, 3)/day, g.hours()/2), 0.0
		drift, factor := g.magnitude(0.01, 0.3)*math.Sqrt(g.step/week), 1.0 // no rate stays the same for months
		g.addAll(func(h float64) float64 {
			factor *= math.Exp(drift * g.NormFloat64())
			x += factor * grow(h)
			return x
		})
	}
	for p := leaks; g.chance(p); p /= 3 {
		g.leak()
	}
	if g.chance(t.garbage) {
		g.garbage()
	}
	g.noise(t.noise * g.magnitude(0.02, 1))
	s = Series{Times: make([]int64, len(g.values)), Values: g.values}
	start := int64(1e9) + r.Int64N(1e6)
	for i := range s.Times {
		s.Times[i] = start + int64(i)*int64(60*form.minutes)
	}
	return s, g.events
}
