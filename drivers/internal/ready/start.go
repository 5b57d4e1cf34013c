package ready

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// SurvivalTime is how long a program without probes must keep running to count as started.
const SurvivalTime = 3 * time.Second

// NotReady returns the error of a wait for readiness that the end of ctx has interrupted.
func NotReady(ctx context.Context, began time.Time, why string) error {
	remedy := ""
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		remedy = "; if it needs longer, raise start_timeout"
	}
	return fmt.Errorf("not ready after %v%s (%s): %w", time.Since(began).Round(100*time.Millisecond), remedy, why, ctx.Err())
}
