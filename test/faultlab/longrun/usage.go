// Package longrun generates weeks of disk, memory and connection usage, with and without a slow
// fault, and replays them through an agent's detectors, the scoring model and the planner.
package longrun

import (
	"math"
	"math/rand/v2"
	"sort"
)

// Times are hours since a Monday at 00:00 UTC. Values are percent of the limit.
const (
	day  = 24.0
	week = 7 * day
	// longest bounds every run.
	longest = 12 * week
)

// A Pattern is one way in which a healthy resource uses a disk, its memory or its connections.
type Pattern struct {
	Name, Series string
	HeldOut      bool
	make         func(dice) usage
}

// usage is one random instance of a Pattern.
type usage struct {
	at    func(h float64) float64
	noise float64 // standard deviation of a sample
	// collectAt is the usage at which a garbage collector runs, and period is the time between
	// its runs. If they are set, the field at returns only the live data.
	collectAt, period float64
	// deploys holds the times at which a deploy restarts the process, which resets a leak.
	deploys []float64
}

type dice struct{ *rand.Rand }

func (d dice) between(low, high float64) float64 { return low + (high-low)*d.Float64() }

// times returns a sequence of events whose distances lie between two bounds.
func (d dice) times(shortest, longestGap float64) (all []float64) {
	for h := -d.between(0, shortest); h < longest; h += d.between(shortest, longestGap) {
		all = append(all, h)
	}
	return all
}

// draws returns a function that maps each integer to a fixed random value between low and
// high.
func (d dice) draws(low, high float64) func(n float64) float64 {
	seed := d.Uint64()
	return func(n float64) float64 {
		return low + (high-low)*float64(rand.NewPCG(seed, uint64(int64(math.Floor(n)))*0x9e3779b97f4a7c15).Uint64()>>11)/(1<<53)
	}
}

// wander returns a smooth random curve between -size and size, which turns about every period.
func (d dice) wander(size, period float64) func(h float64) float64 {
	knot := d.draws(-size, size)
	return func(h float64) float64 {
		n, part := math.Modf(h / period)
		return knot(n) + (knot(n+1)-knot(n))*part*part*(3-2*part)
	}
}

// job returns the space that a scheduled job takes. It writes for fill hours, and deletes its file
// after keep hours. Its start and size vary from run to run.
func (d dice) job(period, start, size, fill, keep float64) func(h float64) float64 {
	late, scale := d.draws(0, 0.25), d.draws(0.95, 1.05)
	return func(h float64) float64 {
		n := math.Floor((h - start) / period)
		if age := h - start - n*period - late(n); age > 0 && age < fill+keep {
			return size * scale(n) * min(1, age/fill)
		}
		return 0
	}
}

// latest returns the index of the last event until h, and the time since.
func latest(events []float64, h float64) (n int, age float64) {
	n = max(0, sort.SearchFloat64s(events, math.Nextafter(h, math.Inf(1)))-1)
	return n, h - events[n]
}

func ramp(x float64) float64 { return max(0, min(1, x)) }

func phase(h, period float64) float64 { return h/period - math.Floor(h/period) }

func workday(h float64) bool { return phase(h, week) < 5.0/7 }

// Patterns lists the healthy patterns. Those that are held out were not used for tuning.
var Patterns = append([]Pattern{
	{Name: "steady disk", Series: "disk.used", make: func(d dice) usage {
		base, drift, growth := d.between(30, 75), d.wander(0.5, 9), d.between(0, 0.15)/day
		return usage{noise: 0.01, at: func(h float64) float64 { return base + drift(h) + growth*h }}
	}},
	{Name: "daily log rotation", Series: "disk.used", make: func(d dice) usage {
		base, size, scale := d.between(40, 68), d.between(5, 20), d.draws(0.8, 1.1)
		return usage{noise: 0.01, at: func(h float64) float64 { return base + size*scale((h-6)/day)*phase(h-6, day) }}
	}},
	{Name: "weekly log rotation", Series: "disk.used", make: func(d dice) usage {
		base, size, scale := d.between(40, 60), d.between(10, 28), d.draws(0.85, 1.1)
		return usage{noise: 0.01, at: func(h float64) float64 { return base + size*scale(h/week)*phase(h, week) }}
	}},
	{Name: "nightly dump", Series: "disk.used", make: func(d dice) usage {
		base, dump := d.between(45, 57), d.job(day, 2, d.between(20, 33), d.between(0.1, 1), 1)
		return usage{noise: 0.02, at: func(h float64) float64 { return base + dump(h) }}
	}},
	{Name: "weekly backup", Series: "disk.used", make: func(d dice) usage {
		base, full, incremental := d.between(40, 55), d.job(week, 5*day+1, d.between(25, 35), d.between(0.5, 3), 4), d.job(day, 22, 4, 0.2, 1)
		return usage{noise: 0.02, at: func(h float64) float64 { return base + full(h) + incremental(h) }}
	}},
	{Name: "retention limit", Series: "disk.used", make: func(d dice) usage {
		base, size, kept := d.between(10, 30), d.between(35, 55), d.between(7, 15)*day
		return usage{noise: 0.02, at: func(h float64) float64 { return base + size*ramp(h/kept) + 1.5*phase(h, 2) }}
	}},
	{Name: "random imports", Series: "disk.used", make: func(d dice) usage {
		base, starts, size, fill := d.between(35, 55), d.times(8, 60), d.draws(5, 30), d.draws(0.1, 2)
		return usage{noise: 0.02, at: func(h float64) float64 {
			if n, age := latest(starts, h); age < fill(float64(n))+1 {
				return base + size(float64(n))*ramp(age/fill(float64(n)))
			}
			return base
		}}
	}},
	{Name: "daily memory cycle", Series: "memory.used", make: func(d dice) usage {
		base, swing, drift := d.between(45, 65), d.between(5, 18), d.wander(2, 3)
		return usage{noise: 0.3, at: func(h float64) float64 { return base + swing*math.Sin(2*math.Pi*(h-8)/day) + drift(h) }}
	}},
	{Name: "cache that refills after deploys", Series: "memory.used", make: func(d dice) usage {
		base, size, lag, deploys := d.between(15, 30), d.between(30, 55), d.between(0.5, 8), d.times(day, 4*day)
		return usage{noise: 0.1, deploys: deploys, at: func(h float64) float64 {
			_, age := latest(deploys, h)
			return base - size*math.Expm1(-age/lag)
		}}
	}},
	{Name: "leak that deploys reset", Series: "memory.used", make: func(d dice) usage {
		base, rate, deploys := d.between(25, 40), d.between(0.3, 0.6), d.times(16, 3*day)
		return usage{noise: 0.1, deploys: deploys, at: func(h float64) float64 {
			_, age := latest(deploys, h)
			return base + rate*age
		}}
	}},
	{Name: "collected heap", Series: "memory.heap", make: func(d dice) usage {
		live, drift := d.between(25, 55), d.wander(2, 2)
		return usage{noise: 0.1, collectAt: d.between(75, 97), period: d.between(0.1, 1), at: func(h float64) float64 { return live + drift(h) }}
	}},
	{Name: "office hours", Series: "connections.used", make: func(d dice) usage {
		base, size, scale, drift := d.between(10, 20), d.between(45, 62), d.draws(0.85, 1.05), d.wander(2, 0.5)
		return usage{noise: 1, at: func(h float64) float64 {
			if hour := day * phase(h, day); workday(h) {
				return base + drift(h) + size*scale(h/day)*ramp((hour-8)/0.75)*ramp((19-hour)/2)
			}
			return base + drift(h)
		}}
	}},
	{Name: "image clean-up at 85 %", Series: "disk.used", make: func(d dice) usage {
		pulls, size := d.times(2, 20), d.draws(0.3, 2)
		levels := []float64{d.between(70, 84)}
		for n := range pulls {
			level := levels[n] + size(float64(n))
			if level > 85 {
				level = 70
			}
			levels = append(levels, level)
		}
		return usage{noise: 0.01, at: func(h float64) float64 { n, _ := latest(pulls, h); return levels[n] }}
	}},
}, heldOutPatterns...)
