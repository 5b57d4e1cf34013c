//go:build linux

package collect

import "strings"

const (
	warmUpSamples  = 300 // the longest warm-up
	settledSamples = 4   // minimum number of samples without growth that end a warm-up
	// Growth slows down during a warm-up, so the pauses in it get longer. To end the warm-up, a
	// pause must also last at least the duration of the growth divided by settledRatio.
	settledRatio = 8
)

// warmUp marks usage growth after a process starts as expected, because caches and pools are
// filling. The warm-up of a series ends when the series first stops growing or passes half of
// its limit.
type warmUp struct {
	samples int
	series  map[string]initialGrowth
}

type initialGrowth struct {
	high  float64
	flat  int
	ended bool
}

func (w *warmUp) mark(samples []Sample) {
	if w.samples++; w.samples > warmUpSamples {
		w.series = nil
		return
	}
	if w.series == nil {
		w.series = map[string]initialGrowth{}
	}
	for i := range samples {
		s := &samples[i]
		kind, _, _ := strings.Cut(s.Series, ".")
		g := w.series[s.Series]
		if s.Role != RoleUsage || s.Limit == 0 || g.ended || kind != "memory" && kind != "files" && kind != "threads" {
			continue
		}
		switch {
		case s.Value > s.Limit/2:
			g.ended = true
		case s.Value > g.high+0.002*s.Limit:
			g = initialGrowth{high: s.Value}
		default:
			g.flat++
			g.ended = g.flat >= max(settledSamples, (w.samples-g.flat)/settledRatio)
		}
		if w.series[s.Series] = g; !g.ended {
			s.Doubt = expected
		}
	}
}
