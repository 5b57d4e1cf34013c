package main

import (
	"math"
	"math/rand/v2"
)

var (
	faultShapes     = []string{"linear", "accelerating", "bursts", "ripple", "slowing"}
	lookAlikeShapes = []string{"warm-up", "plateau", "sawtooth", "step", "wave", "episode"}
	loadShapes      = []string{"idle", "constant", "wave", "surges", "pauses"}
)

// newShape returns the pressure, as a share of the headroom, at time x in units of the
// run's time scale. Faults reach 1 at about x = 1. Look-alikes peak at 0.25 to 0.9,
// or at most 0.7 if nothing distinguishes them from a fault until they stop.
func newShape(name string, r *rand.Rand) func(x float64) float64 {
	highest := 0.9
	if name == "plateau" || name == "sawtooth" {
		highest = 0.7
	}
	peak := 0.25 + (highest-0.25)*r.Float64()
	var level, next float64
	return map[string]func(float64) float64{
		"linear":       func(x float64) float64 { return x },
		"accelerating": func(x float64) float64 { return math.Expm1(2*x) / math.Expm1(2) },
		"slowing":      func(x float64) float64 { return math.Expm1(-x) / math.Expm1(-1) },
		"ripple":       func(x float64) float64 { return 0.9*x + 0.1*math.Mod(9*x, 1) },
		"bursts": func(x float64) float64 {
			if x >= next {
				level, next = x, x+0.02+0.12*r.Float64()
			}
			return level
		},
		"warm-up":  func(x float64) float64 { return -peak * math.Expm1(-3*x) },
		"plateau":  func(x float64) float64 { return min(x, peak) },
		"sawtooth": func(x float64) float64 { return math.Mod(x, peak) },
		"step":     func(x float64) float64 { return min(10*x, peak) },
		"wave":     func(x float64) float64 { return peak * (1 - math.Cos(2*math.Pi*x)) / 2 },
		"episode":  func(x float64) float64 { return peak * max(0, min(1, 20*x, 20*(0.25-x))) },
	}[name]
}

// requests returns how many client requests to send in the given second.
func requests(shape string, second int) int {
	switch {
	case shape == "idle":
		return 0
	case shape == "wave":
		return int(2.5 + 1.5*math.Sin(float64(second)/60))
	case shape == "busy", shape == "surges" && second%300 > 270:
		return 8
	}
	return 2
}
