package outlook

import (
	"slices"
	"testing"

	"github.com/forestall/forestall/internal/series/history"
)

func TestOnlyALastingOrRecurringRiseReachesALevel(t *testing.T) {
	const h = history.Hour
	for name, c := range map[string]struct {
		touches   []int64
		want      int64
		confirmed bool
	}{
		"never":                {nil, 0, true},
		"one spike":            {[]int64{5 * h, 6 * h}, 0, true},
		"it stays":             {[]int64{5 * h, 6 * h, 7 * h}, 5 * h, true},
		"a spike, then a job":  {[]int64{5 * h, 50 * h, 74 * h}, 50 * h, true},
		"shortly before today": {[]int64{90 * h}, 90 * h, false},
	} {
		if at, confirmed := firstReached(slices.Values(c.touches), 100*h); at != c.want || confirmed != c.confirmed {
			t.Errorf("%s: hour %d, confirmed %t", name, at/h, confirmed)
		}
	}
}
