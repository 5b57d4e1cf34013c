package proxy

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// After a failover, all clients connect at once to a server with two cores, where a login
// needs 40 ms of CPU. Each client times out after a second and retries.
func TestLoginLimiterPreventsCongestionCollapse(t *testing.T) {
	storm := func(enter func(context.Context) *loginSlot) time.Duration {
		const clients, cores, work, patience = 150, 2, 40 * time.Millisecond, time.Second
		began := time.Now()
		var busy atomic.Int64
		var all sync.WaitGroup
		for range clients {
			all.Go(func() {
				for time.Since(began) < 20*time.Second {
					ctx, cancel := context.WithTimeout(context.Background(), patience)
					turn := enter(ctx)
					if turn == nil {
						cancel()
						continue
					}
					// Logins share the cores, and keep using CPU after their client has timed out.
					busy.Add(1)
					for left := work; left > 0; {
						time.Sleep(time.Millisecond)
						left -= time.Millisecond * cores / time.Duration(max(cores, busy.Load()))
					}
					busy.Add(-1)
					turn.end(true)
					done := ctx.Err() == nil
					cancel()
					if done {
						return
					}
				}
			})
		}
		all.Wait()
		return time.Since(began)
	}
	synctest.Test(t, func(t *testing.T) {
		var g loginLimiter
		if took := storm(func(ctx context.Context) *loginSlot { return g.enter(ctx, nil) }); took > 5*time.Second {
			t.Errorf("it took %v; the work alone takes 3 s", took)
		}
	})
	synctest.Test(t, func(t *testing.T) { // control: the same load without a limiter must not finish
		if took := storm(func(context.Context) *loginSlot {
			return &loginSlot{g: &loginLimiter{busy: 1}, began: time.Now(), late: time.NewTimer(time.Hour)}
		}); took < 20*time.Second {
			t.Errorf("without a limiter it took %v", took)
		}
	})
}

func TestLoginLimitGrowsForDistantServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g loginLimiter
		began := time.Now()
		var all sync.WaitGroup
		for range 2000 {
			all.Go(func() {
				turn := g.enter(t.Context(), nil)
				time.Sleep(200 * time.Millisecond)
				turn.end(true)
			})
		}
		all.Wait()
		if took := time.Since(began); took > 5*time.Second { // a fixed limit of 8 would take 50 s
			t.Errorf("it took %v", took)
		}
	})
}

func TestHungLoginReleasesItsSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g loginLimiter
		for range minLogins {
			g.enter(t.Context(), nil)
		}
		began := time.Now()
		short, cancel := context.WithTimeout(t.Context(), loginSlotTimeout/2)
		defer cancel()
		if g.enter(short, nil) != nil {
			t.Error("admitted although all slots are taken")
		}
		g.enter(t.Context(), nil).end(true)
		if waited := time.Since(began); waited != loginSlotTimeout {
			t.Errorf("waited %v", waited)
		}
		synctest.Wait()
		if g.busy != 0 || len(g.queue) != 0 {
			t.Errorf("%d are busy, %d wait", g.busy, len(g.queue))
		}
	})
}
