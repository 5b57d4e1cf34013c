package longrun

import "math"

// The usage patterns and growth curves in this file are held-out test data and must not be
// used for tuning. If they lead to a change in the forecaster, move them to the tuning set and
// write new ones.

var heldOutPatterns = []Pattern{
	{Name: "snapshots kept for a week", Series: "disk.used", HeldOut: true, make: func(d dice) usage {
		base, size := d.between(25, 40), d.draws(2, 7)
		return usage{noise: 0.02, at: func(h float64) float64 {
			v := base
			for made := day*math.Floor(h/day) + 3; made > h-week-1; made -= day {
				v += size(made/day) * ramp((h-made)/0.25)
			}
			return v
		}}
	}},
	{Name: "compaction every 6 hours", Series: "disk.used", HeldOut: true, make: func(d dice) usage {
		base, merge := d.between(45, 62), d.job(6, 5, d.between(8, 18), 0.4, 0.05)
		return usage{noise: 0.05, at: func(h float64) float64 { return base + 4*phase(h, 6) + merge(h) }}
	}},
	{Name: "dump on workdays, kept for two", Series: "disk.used", HeldOut: true, make: func(d dice) usage {
		base, size := d.between(35, 50), d.between(12, 18)
		return usage{noise: 0.02, at: func(h float64) float64 {
			v := base
			for made := day*math.Floor(h/day) + 1; made > h-2*day-0.75; made -= day {
				if workday(made) {
					v += size * ramp((h-made)/0.5)
				}
			}
			return v
		}}
	}},
	{Name: "queue that drains at night", Series: "disk.used", HeldOut: true, make: func(d dice) usage {
		base, size := d.between(30, 50), d.draws(10, 35)
		return usage{noise: 0.1, at: func(h float64) float64 {
			hour := day * phase(h, day)
			return base + size(h/day)*ramp((hour-7)/11)*ramp((23.5-hour)/3)
		}}
	}},
	{Name: "workers that are recycled", Series: "memory.used", HeldOut: true, make: func(d dice) usage {
		base, size, period, drift := d.between(35, 50), d.between(5, 10), d.between(3, 9), d.wander(3, 12)
		return usage{noise: 0.2, deploys: d.times(3*day, 9*day), at: func(h float64) float64 {
			return base + drift(h) + size*(phase(h, period)+phase(h, 1.31*period)+phase(h, 1.73*period))
		}}
	}},
	{Name: "erratic load", Series: "memory.used", HeldOut: true, make: func(d dice) usage {
		base, slow, medium, fast := d.between(45, 60), d.wander(12, 30), d.wander(9, 4), d.wander(5, 0.3)
		return usage{noise: 0.5, at: func(h float64) float64 { return base + slow(h) + medium(h) + fast(h) }}
	}},
}

var heldOutGrowths = []Growth{
	{Name: "quadratic", HeldOut: true, make: func(_ dice, onset, hours float64) func(float64) float64 {
		return func(h float64) float64 { return math.Pow(max(0, h-onset)/hours, 2) }
	}},
	{Name: "slowing", HeldOut: true, make: func(_ dice, onset, hours float64) func(float64) float64 {
		return func(h float64) float64 { return math.Pow(max(0, h-onset)/hours, 0.6) }
	}},
	{Name: "twenty steps", HeldOut: true, make: func(_ dice, onset, hours float64) func(float64) float64 {
		return func(h float64) float64 {
			n, part := math.Modf(20 * max(0, h-onset) / hours)
			return (n + ramp(10*part)) / 20
		}
	}},
	{Name: "changing rate", HeldOut: true, make: func(d dice, onset, hours float64) func(float64) float64 {
		rate := d.draws(0.1, 1.9)
		return accumulate(onset, hours, func(h float64) float64 { return rate(5 * (h - onset) / hours) })
	}},
}
