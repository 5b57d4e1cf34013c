package proxy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"syscall"
	"time"
)

// relay connects client to an endpoint, sends the already read bytes in first, and copies data
// in both directions until both have ended.
func (rt *route) relay(ctx context.Context, client net.Conn, first []byte) {
	began := time.Now()
	l, reason := rt.connect(ctx, nil)
	if l == nil {
		rt.refuse(client, reason, began)
		return
	}
	rt.relayOver(ctx, client, l, first, began)
}

func (rt *route) relayOver(ctx context.Context, client net.Conn, l *link, first []byte, began time.Time) {
	e, c := l.e, &conn{client: client, link: l}
	if rt.p.cfg.Authority != nil {
		c.epochValid = func() bool { return rt.mayForward(l.epoch) }
	}
	l.meter = rt.newMeter(l)
	if c.meter = newRelayMeter(l.meter, l.resent); c.canDetach() {
		l.detach = c.detach
	}
	l.drop = func(why string) { // closing the sockets ends both copy loops, which relay waits for
		if c.meter.onDrop(why); why == "failed" { // a truncated response must not look complete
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
		c.meter.onRequest(first)
		l.Write(first)
		e.bytes.Add(uint64(len(first)))
	}
	var got int64
	var closedEarly bool
	back := make(chan struct{})
	rt.p.spawn(func() { // ends with the connection; back is waited for below
		defer close(back)
		var err error
		got, err = c.relayResponses()
		closedEarly = got == 0 && cutShort(c.clientState.Load(), err)
	})
	sent := int64(len(first)) + c.relayRequests()
	<-back
	defer rt.leave(l)
	passed := c.passOn(rt.group)
	if c.close(); passed {
		return
	}
	from := fmt.Stringer(client.RemoteAddr())
	if o := originOf(ctx); o.Source.IsValid() {
		from = o.Source
	}
	rt.connectionEnded(c.meter.onClose(closedEarly && sent > 0), began, from, l, got)
}

// cutShort reports whether the endpoint closed the connection, as opposed to the client.
// asking is the value of conn.clientState. err is the error that ended the response, or nil
// for EOF.
func cutShort(asking int32, err error) bool {
	return asking == 0 && err == nil || asking != 1 && errors.Is(err, syscall.ECONNRESET)
}

// leave unregisters connection l from its endpoint.
func (rt *route) leave(l *link) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if _, open := l.e.links[l]; open && l.cut {
		l.e.cut++
	}
	delete(l.e.links, l)
	if len(l.e.links) == 0 {
		rt.forgetRemoved()
	}
}

// forgetRemoved forgets the endpoints outside the route that are no longer in use. The caller holds rt.mu.
func (rt *route) forgetRemoved() {
	if n := len(rt.now.Endpoints); n < len(rt.endpoints) {
		rt.endpoints = slices.DeleteFunc(rt.endpoints, func(x *endpoint) bool {
			return len(x.links) == 0 && x != rt.standby && !slices.Contains(rt.endpoints[:n], x)
		})
	}
}

// join registers l with its endpoint. It returns false if the router is shutting down.
func (rt *route) join(ctx context.Context, l *link) bool {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if ctx.Err() != nil || rt.lifetime.Err() != nil {
		return false
	}
	if len(l.e.links) == 0 && !slices.Contains(rt.endpoints, l.e) { // the endpoint left the route during the dial
		rt.endpoints = append(rt.endpoints, l.e)
	}
	if _, in := l.e.links[l]; !in && !l.resent {
		l.e.total.Add(1)
	}
	l.e.links[l] = struct{}{}
	return true
}

// lateResponseWait is how long an endpoint may still respond after it has stopped reading, as
// a web server does when it rejects a large body halfway.
const lateResponseWait = time.Second

// relayRequests forwards the client's data and then half-closes the link.
func (c *conn) relayRequests() int64 {
	n, err := copyStream(c.link.Conn, c.client, nil, c.meter.onRequest, &c.e.bytes)
	if c.detached(err) {
		return n
	}
	if c.meter.onClientEnd(); err == nil { // store it before the half-close, after which the endpoint may close at once
		c.clientState.Store(1)
	} else { // either the client or the endpoint has disconnected
		c.clientState.Store(2)
		c.SetReadDeadline(time.Now().Add(lateResponseWait))
	}
	closeWrite(c.link.Conn)
	return n
}

// relayResponses forwards the endpoint's data. After an error it resets the client's
// connection, so that a truncated response does not look complete.
func (c *conn) relayResponses() (int64, error) {
	n, err := copyStream(c.client, c.link.Conn, c.epochValid, c.meter.onResponse, &c.e.bytes)
	if c.detached(err) {
		return n, err
	}
	if err != nil {
		reset(c.client)
		reset(c.link.Conn)
		return n, err
	}
	if c.clientState.Load() != 1 { // otherwise both directions have ended, and relay closes the connection
		closeWrite(c.client)
	}
	return n, nil
}

// closeWrite half-closes c, or closes it if it does not support that.
func closeWrite(c net.Conn) {
	if h, ok := c.(interface{ CloseWrite() error }); ok {
		h.CloseWrite()
		return
	}
	c.Close()
}
