package proxy

import (
	"context"
	"slices"
	"time"
)

// starting is for how long after it began to work an endpoint gets no more than
// listen.start_rate.
const starting = time.Minute

// pace is the time between two connections to e; 0: there is no limit. rt.mu is held.
func (rt *route) pace(e *endpoint, now time.Time) time.Duration {
	if rate := rt.now.Listen.StartRate; rate > 0 && now.Sub(e.began) < starting {
		return time.Second / time.Duration(rate)
	}
	return 0
}

// paced reports whether an endpoint with a weight has a limit.
func (rt *route) paced() bool {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	now := time.Now()
	return slices.ContainsFunc(rt.endpoints, func(e *endpoint) bool { return e.takes.Load() && rt.pace(e, now) > 0 })
}

// call gives who came last the turn that has come, as gate does: who came first is about
// to give up, and would take it from all others.
func (rt *route) call(e *endpoint) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	now := time.Now()
	if last := len(e.queue) - 1; last >= 0 && !e.turn.After(now) {
		close(e.queue[last])
		e.queue = e.queue[:last]
		e.turn = e.turn.Add(rt.pace(e, now))
	}
	if e.calls = len(e.queue) > 0; e.calls {
		time.AfterFunc(e.turn.Sub(now), func() { rt.call(e) })
	}
}

// await waits for a turn, if it is not nil, and reports whether that came.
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
