// Package backoff implements capped exponential back-off with jitter. It does not
// limit the number of attempts; use a context for that.
package backoff

import (
	"context"
	"math/rand/v2"
	"time"
)

// Policy sets the retry delays. Min caps the first delay and Max caps all of them.
// Both must be positive, and Max must be at least Min.
type Policy struct {
	Min, Max time.Duration
}

// Delay returns the delay before retry n, counting from 0. It is drawn uniformly from
// the upper half of min(Max, Min*2^n), so that clients do not retry in step.
func (p Policy) Delay(n int) time.Duration {
	d := p.Min
	for ; n > 0 && d < p.Max; n-- {
		d *= 2
	}
	d = min(d, p.Max)
	return d - time.Duration(rand.Int64N(int64(d/2)+1))
}

// Wait sleeps for Delay(n). It returns ctx's error if ctx is done first.
func (p Policy) Wait(ctx context.Context, n int) error {
	t := time.NewTimer(p.Delay(n))
	defer t.Stop()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-t.C:
		return nil
	}
}
