package outlook

import "github.com/forestall/forestall/internal/series/history"

const (
	// lifetimesJudged is how many of the latest lifetimes of a process are considered.
	lifetimesJudged = 8
	// earlyEnd is the share of the time to the limit before which a lifetime was ended by something
	// else than the growth, or a move because of it.
	earlyEnd = 0.7
)

// outlastsRestarts returns the probability that the process runs until the limit is reached. It is
// below 1 if restarts have ended the same growth well before, as frequent deploys end a slow leak.
// It returns to 1 as the process outlives those before it, or as the limit comes close.
func (v view) outlastsRestarts(f Forecast) float64 {
	all := v.history.Restarts()
	if all = all[max(0, len(all)-lifetimesJudged-1):]; len(all) < 2 {
		return 1
	}
	began := all[len(all)-1]
	longer, longEnough := 1.0, 1.0
	for i, ended := range all[1:] {
		lifetime := ended - all[i]
		if lifetime <= v.now-began || v.dropAt(ended) < f.Slope*float64(lifetime)/2 {
			continue
		}
		if longer++; float64(lifetime) >= earlyEnd*float64(f.Expected-began) {
			longEnough++
		}
	}
	return longEnough / longer
}

// dropAt returns by how much the series fell around a time.
func (v view) dropAt(at int64) (drop float64) {
	var before float32
	for b := range v.history.Since(at - history.Hour) {
		if b.Start > at+history.Hour {
			break
		}
		if b.Start <= at {
			before = max(before, b.High)
		}
		if b.End > at {
			drop = max(drop, float64(before-b.Low))
		}
	}
	return drop
}
