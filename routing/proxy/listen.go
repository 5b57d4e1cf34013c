package proxy

import (
	"context"
	"errors"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/forestall/forestall"
)

// listen updates the listener to match the route's listen address. It opens the new listener
// before it closes the old one, and keeps one that already matches. After a failure it returns
// the time of the next retry, and otherwise zero.
func (rt *route) listen(ctx context.Context, now time.Time) time.Time {
	rt.mu.Lock()
	want, bound, again := rt.now.Listen.Address, rt.bound, rt.again
	if n := rt.now.Listen.Nodes; len(n) > 0 && !slices.Contains(n, rt.p.cfg.Node) {
		want = ""
	}
	if want == bound { // also clears the error of an address that is no longer wanted
		rt.err, rt.tries, rt.again = nil, 0, time.Time{}
	}
	rt.mu.Unlock()
	switch {
	case want == bound:
		return time.Time{}
	case now.Before(again), ctx.Err() != nil:
		return again
	}
	var l net.Listener
	var err error
	if want != "" {
		l, err = rt.p.listen(ctx, want)
	}
	if errors.Is(err, syscall.EADDRINUSE) && samePort(want, bound) {
		l, err = rt.rebind(ctx, want, bound)
	}
	if err != nil {
		return rt.fail(err, now)
	}
	if old := rt.swap(ctx, l, want); old != nil {
		old.Close()
	}
	return time.Time{}
}

func samePort(a, b string) bool {
	_, p, _ := net.SplitHostPort(a)
	_, q, _ := net.SplitHostPort(b)
	return p == q
}

// rebind closes the current listener before it opens the new one, as a change
// from 127.0.0.1:80 to 0.0.0.0:80 requires. If that fails, it reopens the old address.
func (rt *route) rebind(ctx context.Context, want, bound string) (net.Listener, error) {
	rt.closeListener()
	l, err := rt.p.listen(ctx, want)
	if err == nil {
		return l, nil
	}
	old, reopenErr := rt.p.listen(ctx, bound)
	if reopenErr == nil {
		rt.mu.Lock()
		rt.listener, rt.bound = old, bound
		rt.mu.Unlock()
		rt.p.conns.Go(func() { rt.accept(ctx, old) })
	}
	return nil, errors.Join(err, reopenErr)
}

// fail records the error from opening the listener, and returns the time of the next retry.
func (rt *route) fail(err error, now time.Time) time.Time {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.err == nil {
		rt.p.cfg.Log.Error("cannot listen on the route's address; retrying", "group", rt.now.Group, "err", err)
	}
	rt.err, rt.again = err, now.Add(relisten.Delay(rt.tries))
	rt.tries++
	return rt.again
}

// swap installs l and returns the listener to close: the previous one, or l itself if the
// router is shutting down.
func (rt *route) swap(ctx context.Context, l net.Listener, want string) net.Listener {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.err != nil {
		rt.p.cfg.Log.Info("listening on the route's address again", "group", rt.now.Group)
	}
	rt.err, rt.tries, rt.again = nil, 0, time.Time{}
	if ctx.Err() != nil {
		return l
	}
	old := rt.listener
	rt.listener, rt.bound = l, want
	if l != nil {
		rt.p.conns.Go(func() { rt.accept(ctx, l) })
	}
	return old
}

// accept accepts connections until l is closed.
func (rt *route) accept(ctx context.Context, l net.Listener) {
	rt.acceptors.Add(1)
	defer rt.acceptors.Add(-1)
	for wait := time.Duration(0); ; {
		c, err := l.Accept()
		switch {
		case err == nil:
			wait = 0
		case ctx.Err() != nil || errors.Is(err, net.ErrClosed):
			return
		default: // out of file descriptors, most likely
			wait = min(max(2*wait, 5*time.Millisecond), time.Second)
			rt.p.cfg.Log.Warn("failed to accept a connection", "group", rt.spec().Group, "err", err)
			select {
			case <-time.After(wait):
			case <-ctx.Done():
			}
			continue
		}
		if rt.p.open.Add(1) > int64(rt.p.cfg.MaxConns) {
			rt.p.open.Add(-1)
			rt.refuse(c, "limit")
			continue
		}
		protocol := rt.spec().Listen.Protocol
		if protocol != forestall.ProtocolHTTP {
			rt.requests.Add(1)
			rt.openClients.Add(1)
		}
		rt.p.spawn(func() {
			if protocol != forestall.ProtocolHTTP {
				defer rt.openClients.Add(-1)
			}
			switch protocol {
			case forestall.ProtocolPostgres:
				rt.servePostgres(ctx, c)
			case forestall.ProtocolHTTP:
				rt.httpHandler(ctx).serve(c)
			default:
				rt.relay(ctx, c, nil)
			}
			rt.p.open.Add(-1)
		})
	}
}

// httpHandler returns the route's HTTP server, which it creates on first use.
func (rt *route) httpHandler(ctx context.Context) *httpRoute {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.http == nil {
		rt.http = newHTTPRoute(ctx, rt)
	}
	return rt.http
}

// refuse counts and resets c, so that the client sees at once that it was not served.
func (rt *route) refuse(c net.Conn, reason string) {
	rt.p.refused.WithLabelValues(string(rt.group), reason).Inc()
	reset(c)
}

func reset(c net.Conn) {
	c = transport(c)
	if t, ok := c.(*net.TCPConn); ok {
		t.SetLinger(0)
	}
	c.Close()
}
