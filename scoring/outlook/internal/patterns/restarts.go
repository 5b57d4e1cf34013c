package patterns

import "github.com/forestall/forestall/internal/series/history"

const (
	// lifetimesJudged is how many of the most recent intervals between process restarts are
	// considered.
	lifetimesJudged = 8
	// A restart that came before the share earlyEnd of the time needed to reach the limit is
	// assumed to be unrelated to the growth. A later one may have been a failure or a move that
	// the growth caused.
	earlyEnd = 0.7
)

// outlastsRestarts returns the probability that the process is not restarted before it reaches
// the limit. The result is below 1 if earlier restarts ended the same growth well before the
// limit, as frequent deploys end a slow leak. It returns to 1 as the process runs longer than
// its predecessors, or as the limit comes close.
func (v view) outlastsRestarts(f *Projection) float64 {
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
		if longer++; float64(lifetime) >= earlyEnd*float64(v.now+f.Expected-began) {
			longEnough++
		}
	}
	return longEnough / longer
}

// dropAt returns by how much usage fell around the given time.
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
