package collect

import "strings"

const (
	warmUpSamples  = 300 // the longest warm-up
	settledSamples = 4   // samples without growth that end it
)

// warmUp marks the growth that begins with a process, as its caches and pools fill. The
// warm-up of a series ends when it first stops growing or passes half of its limit.
type warmUp struct {
	samples int
	series  map[string]initialGrowth
}

type initialGrowth struct {
	high float64
	flat int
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
		if s.Role != RoleUsage || s.Limit == 0 || g.flat >= settledSamples || kind != "memory" && kind != "files" && kind != "threads" {
			continue
		}
		switch {
		case s.Value > s.Limit/2:
			g.flat = settledSamples
		case s.Value > g.high+0.002*s.Limit:
			g = initialGrowth{high: s.Value}
		default:
			g.flat++
		}
		if w.series[s.Series] = g; g.flat < settledSamples {
			s.Doubt = expected
		}
	}
}
