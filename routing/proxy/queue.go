package proxy

import (
	"context"
	"net"
	"time"
)

// connect gives a link to an endpoint by weight, or the reason why there is
// none; no reason either: the client has left. login is as in attempt. One that does not accept is tried after the others for a second;
// nothing was sent to it, so the client cannot tell. While none accepts, the
// client is held.
func (rt *route) connect(ctx context.Context, login net.Conn) (l *link, reason string) {
	changed := rt.waker()
	if l := rt.attempt(ctx, login, rt.countFailure); l != nil {
		return l, ""
	}
	if callOf(ctx).but != nil { // the endpoint that it would wait for has the request
		return nil, "no_endpoint"
	}
	hctx, done, reason := rt.queue(ctx)
	if reason != "" {
		return nil, reason
	}
	defer done()
	for {
		if login != nil && left(login) {
			return nil, ""
		}
		if rt.paced() {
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

// queue has a client wait, if there is room, until the context ends or done is
// called; reason says why there is no room.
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
	stop := context.AfterFunc(callOf(ctx).ctx, cancel)
	return held, func() { stop(); cancel(); rt.waiting.Add(-1) }, ""
}

// hold waits until endpoints may accept again. One of the held connections
// finds out for all, by trying with growing pauses.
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
			rt.awake()
			rt.mu.Unlock()
			return l
		}
	}
}

// The pauses between two looks for an endpoint that accepts.
const (
	firstPoll = 10 * time.Millisecond
	lastPoll  = 100 * time.Millisecond
)

func (rt *route) waker() <-chan struct{} {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return rt.changed
}
