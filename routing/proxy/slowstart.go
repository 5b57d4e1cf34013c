package proxy

import (
	"context"
	"slices"
	"time"
)

// slowStartPeriod is how long listen.start_rate limits an endpoint after it begins to receive
// traffic.
const slowStartPeriod = time.Minute

// slowStartInterval returns the minimum time between two connections to e, or 0 if there is no
// limit. The caller holds rt.mu.
func (rt *route) slowStartInterval(e *endpoint, now time.Time) time.Duration {
	if rate := rt.now.Listen.StartRate; rate > 0 && now.Sub(e.began) < slowStartPeriod {
		return time.Second / time.Duration(rate)
	}
	return 0
}

// inSlowStart reports whether any active endpoint is rate limited.
func (rt *route) inSlowStart() bool {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	now := time.Now()
	return slices.ContainsFunc(rt.endpoints, func(e *endpoint) bool { return e.active.Load() && rt.slowStartInterval(e, now) > 0 })
}

// admitNext admits the newest client in e's slow-start queue. The queue is LIFO, like
// loginLimiter's, because the oldest client is about to time out and would waste its turn.
func (rt *route) admitNext(e *endpoint) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	now := time.Now()
	if last := len(e.queue) - 1; last >= 0 && !e.turn.After(now) {
		close(e.queue[last])
		e.queue = e.queue[:last]
		e.turn = e.turn.Add(rt.slowStartInterval(e, now))
	}
	if e.timerSet = len(e.queue) > 0; e.timerSet {
		time.AfterFunc(e.turn.Sub(now), func() { rt.admitNext(e) })
	}
}

// await waits until slow start admits the client by closing turn. If ctx ends first, it
// removes the client from e's queue and returns false. A nil turn means that the client is
// already admitted.
func (rt *route) await(ctx context.Context, e *endpoint, turn chan struct{}) bool {
	if turn == nil {
		return true
	}
	select {
	case <-turn:
		return true
	case <-ctx.Done():
	}
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if i := slices.Index(e.queue, turn); i >= 0 {
		e.queue = slices.Delete(e.queue, i, i+1)
	}
	return false
}
