package evidence

import (
	"math/rand/v2"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/forestall/forestall/api/forestall"
)

func TestReusedScoresEqualComputedScores(t *testing.T) {
	cached, computed, random := newStore(t), newStore(t), rand.New(rand.NewPCG(1, 1))
	idle := 0
	for second := 0; second < 3000; second += 1 + 6*(random.IntN(30)/29) { // sometimes all evidence expires
		now := at(second)
		var items []forestall.Evidence
		for _, e := range []forestall.Evidence{probe(now, 0), leak(now, 0)} {
			if random.IntN(10) == 0 {
				e.Value = random.Float64()
			}
			if random.IntN(3) > 0 {
				items = append(items, e)
			}
		}
		computed.resources["shop-1"].idle = idleScore{}
		for _, s := range []*Store{cached, computed} {
			report(s, "east-1", now, items...)
			s.Tick(shop, now)
		}
		if diff := cmp.Diff(computed.observeAndView(shop, now), cached.observeAndView(shop, now)); diff != "" {
			t.Fatalf("second %d: %s", second, diff)
		}
		idle += min(1, cached.resources["shop-1"].idle.items)
	}
	if idle < 1000 {
		t.Errorf("the resource was idle only %d times", idle)
	}
}
