package evidence

import (
	"testing"

	"github.com/forestall/forestall/agent/collect"
)

func TestConnectionPoolLeakScoresHigherThanBriefSaturation(t *testing.T) {
	for name, c := range map[string]struct {
		seconds int // from 10 to 99 connections of 100
		moves   bool
	}{"leak": {480, true}, "stalled dependency": {40, false}} {
		got := feed(New(Config{}), "shop-1", 0, 300+c.seconds, func(second int) []collect.Sample {
			used := 10 + 89*max(0, second-300)/c.seconds
			return []collect.Sample{{Series: "pool.orders", Value: float64(used), Limit: 100, Unit: "count", Role: collect.RoleUsage, Doubt: 0.4}}
		})["pool.orders.forecast"]
		if got.Value == 0 || got.Value > 0.6 != c.moves {
			t.Errorf("%s: %.2f, %s", name, got.Value, got.Reason)
		}
	}
}
