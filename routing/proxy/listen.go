package proxy

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"syscall"
	"time"
)

// listen updates the route's port to match its listen settings. It opens the new port before it
// leaves the old one, and keeps one that already matches. After a failure it returns the time of
// the next retry, and otherwise zero.
func (rt *route) listen(ctx context.Context, now time.Time) time.Time {
	rt.mu.Lock()
	spec, again, current := rt.now.Listen, rt.again, rt.portCurrent
	rt.portCurrent = true
	failing := rt.err != nil
	rt.mu.Unlock()
	if current && !failing {
		return time.Time{}
	}
	want, s := spec.Address, site{rt, new(spec)}
	if len(spec.Nodes) > 0 && !slices.Contains(spec.Nodes, rt.p.cfg.Node) {
		want = ""
	}
	here := s
	if rt.port != nil && rt.port.address != want { // the new names were not authorized for the old address
		here.listen = new(spec)
		old := rt.port.sites.Load().listenOf(rt)
		here.listen.Hosts, here.listen.Paths = old.Hosts, old.Paths
	}
	if rt.port != nil && want != "" && !rt.port.put(here) {
		rt.setPort(nil)
	}
	switch {
	case want == "":
		rt.setPort(nil)
	case rt.port != nil && rt.port.address == want:
	case now.Before(again), ctx.Err() != nil:
		return again
	default:
		err := rt.bind(ctx, want, s)
		if errors.Is(err, syscall.EADDRINUSE) && rt.port != nil && samePort(want, rt.port.address) {
			err = rt.rebind(ctx, want, s, here)
		}
		if err != nil {
			return rt.fail(err, now)
		}
	}
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if failing && want != "" {
		rt.p.cfg.Log.Info("listening on the route's address again", "group", rt.group)
	}
	rt.err, rt.tries, rt.again = nil, 0, time.Time{}
	return time.Time{}
}

// bind moves the route to the port at address, which it opens unless it can be shared.
func (rt *route) bind(ctx context.Context, address string, s site) (err error) {
	pt := rt.p.ports[address]
	if pt == nil || !pt.put(s) {
		if pt, err = rt.p.openPort(ctx, address, s); err != nil {
			return err
		}
	}
	rt.setPort(pt)
	return nil
}

// setPort records the route's new port, which may be nil, and leaves the previous one.
func (rt *route) setPort(pt *port) {
	rt.mu.Lock()
	old := rt.port
	rt.port = pt
	rt.mu.Unlock()
	if old != nil {
		old.remove(rt)
	}
}

// listenError returns why the route is not served, or only for some of its names. The caller
// holds rt.mu.
func (rt *route) listenError() error {
	if rt.err != nil || rt.port == nil {
		return rt.err
	}
	return cmp.Or(rt.port.sites.Load().conflict(site{rt, &rt.now.Listen}), rt.redirectError())
}

func samePort(a, b string) bool {
	_, p, _ := net.SplitHostPort(a)
	_, q, _ := net.SplitHostPort(b)
	return p == q
}

// rebind closes the current listener before it opens the new one, as a change
// from 127.0.0.1:80 to 0.0.0.0:80 requires. If that fails, it reopens the old address.
func (rt *route) rebind(ctx context.Context, want string, s, fallback site) error {
	previous := rt.port.address
	rt.setPort(nil)
	if err := rt.bind(ctx, want, s); err != nil {
		return errors.Join(err, rt.bind(ctx, previous, fallback))
	}
	return nil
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

// refuse counts and resets c, so that the client sees at once that it was not served.
func (rt *route) refuse(c net.Conn, reason string, began time.Time) {
	rt.countRefusal(reason)
	rt.connectionEnded(refused, began, c.RemoteAddr(), nil, 0)
	reset(c)
}

func (rt *route) countRefusal(label string) {
	if rt.p.refused.WithLabelValues(string(rt.group), label).Inc(); label == atLimit {
		rt.limited.Add(1)
	}
}

func reset(c net.Conn) {
	c = transport(c)
	if t, ok := c.(*net.TCPConn); ok {
		t.SetLinger(0)
	}
	c.Close()
}
