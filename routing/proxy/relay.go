package proxy

import (
	"context"
	"errors"
	"net"
	"slices"
	"syscall"
	"time"
)

// carry connects client to an endpoint, says first, and copies both ways until
// both have said all.
func (rt *route) carry(ctx context.Context, client net.Conn, first []byte) {
	l, reason := rt.connect(ctx, nil)
	if l == nil {
		rt.refuse(client, reason)
		return
	}
	e, c := l.e, &conn{client: client, link: l}
	if rt.p.cfg.Authority != nil {
		c.stands = func() bool { return rt.stands(l.epoch) }
	}
	c.meter = e.seen.meter(rt.adapts.Load(), l.dialled, time.Now())
	l.drop = func(why string) { // the copying goroutines, which are waited for, see it
		if why == "failed" { // a truncated response must not look complete
			reset(client)
			reset(l.Conn)
		}
		c.close()
	}
	if !rt.join(ctx, l) {
		c.close()
		return
	}
	if len(first) > 0 {
		l.Write(first) //nolint:errcheck // where that fails, the copying does too
	}
	var got int64
	var cut bool
	back := make(chan struct{})
	rt.p.spawn(func() { // ends with the connection; back is waited for below
		defer close(back)
		var err error
		got, err = c.answer()
		cut = got == 0 && cutShort(c.asking.Load(), err)
	})
	sent := c.ask()
	<-back
	c.close()
	e.bytes.Add(uint64(sent + got))
	if cut && sent > 0 {
		e.failed.Add(1)
	}
	c.meter.end(cut && sent > 0)
	rt.leave(l)
}

// cutShort tells an endpoint that closed without an answer from a client that
// went away, by conn.asking; err is how the answer ended, nil for a proper end.
func cutShort(asking int32, err error) bool {
	return asking == 0 && err == nil || asking != 1 && errors.Is(err, syscall.ECONNRESET)
}

// leave takes l from its endpoint, and that out of the list when it was the
// last one of an endpoint that has left the route.
func (rt *route) leave(l *link) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	delete(l.e.links, l)
	if n := len(rt.now.Endpoints); len(l.e.links) == 0 && n < len(rt.endpoints) {
		rt.endpoints = slices.DeleteFunc(rt.endpoints, func(x *endpoint) bool {
			return len(x.links) == 0 && !slices.Contains(rt.endpoints[:n], x)
		})
	}
}

// join enters l with its endpoint, unless the router is shutting down.
func (rt *route) join(ctx context.Context, l *link) bool {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if ctx.Err() != nil {
		return false
	}
	if len(l.e.links) == 0 && !slices.Contains(rt.endpoints, l.e) { // it left the route while we connected
		rt.endpoints = append(rt.endpoints, l.e)
	}
	if _, in := l.e.links[l]; !in {
		l.e.links[l] = struct{}{}
		l.e.total.Add(1)
	}
	return true
}

// lateAnswer is how long an endpoint that takes no more may still answer, as a
// web server does that refuses a large body half-way.
const lateAnswer = time.Second

// ask passes on what the client says, then tells the endpoint that no more comes.
func (c *conn) ask() int64 {
	n, err := pass(c.link.Conn, c.client, nil, c.meter.ask)
	if err == nil { // noted before the endpoint is told, which may then close at once
		c.asking.Store(1)
	} else { // one of the two is gone; we cannot know which
		c.asking.Store(2)
		c.SetReadDeadline(time.Now().Add(lateAnswer)) //nolint:errcheck // closed: answer sees it at once
	}
	finish(c.link.Conn)
	return n
}

// answer passes on what the endpoint says. Where it breaks off, the client gets a
// reset: half an answer must not look like a whole one.
func (c *conn) answer() (int64, error) {
	n, err := pass(c.client, c.link.Conn, c.stands, c.meter.answer)
	if err != nil {
		reset(c.client)
		reset(c.link.Conn)
		return n, err
	}
	if c.asking.Load() != 1 { // else both have said all, and the connection is closed now
		finish(c.client)
	}
	return n, nil
}

// finish closes c for writing; wholly, where it cannot be half-closed.
func finish(c net.Conn) {
	if h, ok := c.(interface{ CloseWrite() error }); ok {
		h.CloseWrite() //nolint:errcheck // it is closed already, then
		return
	}
	c.Close() //nolint:errcheck // closing is all that is wanted
}
