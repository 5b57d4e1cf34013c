package light

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// The benchmark's count of fenced primaries rests on this.
func TestLeaseCountsFromItsRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, stopped := time.Now(), make(chan time.Duration, 1)
		g := newGuard(func(context.Context, forestall.ResourceID) error { stopped <- time.Since(began); return nil })
		for range 3 {
			ticket, _ := g.Ticket(t.Context(), "db")
			time.Sleep(time.Second)
			if err := g.Grant(t.Context(), "db", ticket, "db-1", 2, 10*time.Second); err != nil {
				t.Fatal(err)
			}
		}
		if after := <-stopped; after != 12*time.Second || g.MayWrite(t.Context(), "db", "db-1", 2) {
			t.Errorf("stopped after %s, want 10 s after the last request", after)
		}
	})
}

func TestPeerGrantDelaysTheNextWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, ctx := newGuard(nil), t.Context()
		defer g.close()
		acquire := func() error {
			ticket, _ := g.Ticket(ctx, "db")
			return g.Grant(ctx, "db", ticket, "db-2", 3, time.Minute)
		}
		if err := g.Promise(ctx, "db", 2, time.Minute, 1); err != nil {
			t.Fatal(err)
		}
		left, _ := g.Withhold(ctx, "db", 2)
		if left < time.Minute || acquire() == nil || g.Promise(ctx, "db", 2, time.Minute, 2) == nil {
			t.Fatalf("a lease or another grant was allowed with %s left", left)
		}
		time.Sleep(left)
		if err := acquire(); err != nil {
			t.Error(err)
		}
	})
}
