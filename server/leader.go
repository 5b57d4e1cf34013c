package server

import (
	"context"
	"time"

	"github.com/forestall/forestall/server/reconcile"
)

// loop runs reconcile passes. Hard faults and finished tasks wake it between ticks.
func (s *Server) loop(ctx context.Context, passes *reconcile.Loop, lift uint64) error {
	tick := time.NewTicker(reconcile.TickEvery)
	defer tick.Stop()
	for ctx.Err() == nil {
		if s.node.State().Cluster().Lift != lift {
			return errRecovered
		}
		now := time.Now()
		more := passes.Pass(ctx, now)
		s.metrics.round.Observe(time.Since(now).Seconds())
		if more {
			continue
		}
		select {
		case <-ctx.Done():
		case <-tick.C:
			passes.Tick()
		case <-s.node.Woken():
		}
	}
	return nil
}
