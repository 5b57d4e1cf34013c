package outlook

import (
	"iter"

	"github.com/forestall/forestall/internal/series/history"
)

// A series has reached a level if it is there again between confirmFrom and confirmUntil later. Any
// noisy series will some day have a larger spike than ever, but that has no date, and no move averts it.
const confirmFrom, confirmUntil = 2 * history.Hour, 26 * history.Hour

// firstReached returns when a series reached a level, or 0. touches yields the times at which it was at the
// level, in order and up to end. The result is not confirmed if the time after end may yet disprove it.
func firstReached(touches iter.Seq[int64], end int64) (at int64, confirmed bool) {
	for touch := range touches {
		switch {
		case at == 0 || touch > at+confirmUntil:
			at = touch
		case touch >= at+confirmFrom:
			return at, true
		}
	}
	if at == 0 || end > at+confirmUntil {
		return 0, true
	}
	return at, false
}
