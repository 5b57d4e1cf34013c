package watch

import (
	"context"
	"time"

	"github.com/forestall/forestall/agent/internal/pace"
	"github.com/forestall/forestall/drivers"
)

// rotateLogs keeps the resource's log files within their limit until ctx ends. It
// has its own goroutine so that a slow disk does not delay status checks.
func (w *Watcher) rotateLogs(ctx context.Context) {
	ticks := pace.New(w.cfg.Origin, time.Second)
	defer ticks.Stop()
	for failing := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-ticks.C:
			ticks.Rearm()
		}
		err := drivers.RotateLogs(w.cfg.Dir.Resource(w.id), w.assigned().Spec)
		if err != nil && !failing {
			w.cfg.Log.Warn("log rotation failed", "resource", w.id, "err", err)
		}
		failing = err != nil
	}
}
