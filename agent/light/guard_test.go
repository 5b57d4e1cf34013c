package light

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/agent/guardian"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/forestall"
)

// The benchmark's count of fenced primaries rests on this.
func TestOnlyTheServersExtendALease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, stopped := time.Now(), make(chan time.Duration, 1)
		g := newGuard(func(context.Context, forestall.ResourceID) error { stopped <- time.Since(began); return nil })
		renew := g.timed(func(context.Context, forestall.GroupID, forestall.ResourceID, uint64, uint64, bool) (lease.Answer, error) {
			time.Sleep(time.Second)
			return lease.Answer{Granted: true, TTL: 10 * time.Second}, nil
		})
		for range 3 {
			if _, err := renew(t.Context(), "db", "db-1", 2, 0, true); err != nil {
				t.Fatal(err)
			}
		}
		if err := g.Grant(t.Context(), "db", guardian.Ticket{}, "db-1", 2, time.Hour); err != nil { // as after peer grants
			t.Fatal(err)
		}
		if after := <-stopped; after != 12*time.Second || g.MayWrite(t.Context(), "db", "db-1", 2) {
			t.Errorf("stopped after %s, want 10 s after the last request", after)
		}
	})
}
