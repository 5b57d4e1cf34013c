package proxy

import (
	"context"
	"net"
	"time"
)

// connect returns a connection to an endpoint chosen by weight, or the reason why there is
// none. Both are empty if the client has disconnected. For login, see attempt. An endpoint
// that refuses the connection is tried last for the next second; no data was sent to it, so
// the client does not notice. While no endpoint accepts connections, the client is queued.
func (rt *route) connect(ctx context.Context, login net.Conn) (l *link, reason string) {
	changed := rt.waker()
	if l := rt.attempt(ctx, login, rt.countFailure); l != nil {
		return l, ""
	}
	if callOf(ctx).exclude != nil { // a hedged request is not queued: the endpoint that it would wait for already has the request
		return nil, "no_endpoint"
	}
	hctx, done, reason := rt.queue(ctx)
	if reason != "" {
		return nil, reason
	}
	defer done()
	for {
		if login != nil && disconnected(login) {
			return nil, ""
		}
		if rt.inSlowStart() {
			if l := rt.attempt(hctx, login, nil); l != nil {
				return l, ""
			}
		}
		if l := rt.hold(hctx, login, changed); l != nil {
			return l, ""
		}
		if hctx.Err() != nil {
			return nil, "no_endpoint"
		}
		changed = rt.waker()
		if l := rt.attempt(hctx, login, nil); l != nil {
			return l, ""
		}
	}
}

// queue reserves a place in the route's queue until done is called. The returned context
// expires after listen.hold_for. If there is no room, reason says why.
func (rt *route) queue(ctx context.Context) (held context.Context, done func(), reason string) {
	spec := rt.spec().Listen
	if rt.waiting.Add(1) > int64(max(spec.HoldMax, 0)) {
		rt.waiting.Add(-1)
		if spec.HoldMax <= 0 {
			return nil, nil, "no_endpoint"
		}
		return nil, nil, "hold_full"
	}
	held, cancel := context.WithTimeout(ctx, spec.HoldFor.D())
	stop := context.AfterFunc(rt.lifetime, cancel)
	return held, func() { stop(); cancel(); rt.waiting.Add(-1) }, ""
}

// hold blocks a queued client until an endpoint may accept connections again. Only one queued
// client polls the endpoints, with exponential backoff, and wakes the others on success.
func (rt *route) hold(ctx context.Context, login net.Conn, changed <-chan struct{}) *link {
	select {
	case <-changed:
		return nil
	case <-ctx.Done():
		return nil
	case rt.poll <- struct{}{}:
	}
	defer func() { <-rt.poll }()
	for wait := firstPoll; ; wait = min(2*wait, lastPoll) {
		select {
		case <-changed:
			return nil
		case <-ctx.Done():
			return nil
		case <-time.After(wait):
		}
		if l := rt.attempt(ctx, login, nil); l != nil {
			rt.mu.Lock()
			rt.wakeQueued()
			rt.mu.Unlock()
			return l
		}
	}
}

// The shortest and longest interval between two polls for an available endpoint.
const (
	firstPoll = 10 * time.Millisecond
	lastPoll  = 100 * time.Millisecond
)

func (rt *route) waker() <-chan struct{} {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return rt.changed
}
