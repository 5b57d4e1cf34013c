package patterns

import (
	"slices"

	"github.com/forestall/forestall/internal/series/history"
)

// burstHeight returns the height of the largest peak on top of a trend of the lows, if similar ones
// recur at no fixed time, as compactions do. Otherwise it returns 0.
func (v view) burstHeight(t trend, rises func() Rises) float64 {
	const (
		repeats = 3
		similar = 0.75 // share of the largest peak's height
	)
	if t.pattern() != Lows || t.size < history.Hour {
		return 0
	}
	swings := t.swings(len(t.blocks))
	slices.Sort(swings)
	height := swings[len(swings)-1]
	if height < standsOut*v.limit || swings[len(swings)-repeats] < similar*height || scheduled(rises()) {
		return 0
	}
	return height
}
