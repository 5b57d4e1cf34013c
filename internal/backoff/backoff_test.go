package backoff

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"
)

func TestDelayGrowsUpToMax(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p := Policy{Min: time.Duration(rapid.Int64Range(1, 1e9).Draw(t, "min"))}
		p.Max = p.Min * time.Duration(rapid.Int64Range(1, 1000).Draw(t, "factor"))
		n := rapid.IntRange(0, 1000).Draw(t, "n")
		most := p.Max
		if n < 20 {
			most = min(p.Max, p.Min<<n)
		}
		if d := p.Delay(n); d > most || d < most/2 {
			t.Fatalf("Delay(%d) = %v, want between %v and %v", n, d, most/2, most)
		}
	})
}

func TestWaitEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := (Policy{Min: time.Minute, Max: time.Hour}).Wait(ctx, 3); err != context.DeadlineExceeded {
			t.Errorf("got %v", err)
		}
		if err := (Policy{Min: time.Minute, Max: time.Minute}).Wait(t.Context(), 0); err != nil {
			t.Errorf("got %v", err)
		}
	})
}
