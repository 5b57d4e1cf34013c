package proxy

import (
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall/routing/internal/http1"
)

const (
	// idleFor is how long an unused HTTP/1 connection is kept. It is below a second, the shortest keep-alive
	// timeout that servers have, so that the router closes first. It also frees a server's worker soon.
	idleFor = 900 * time.Millisecond
	// maxConnAge lets new workers of an instance, and a new address of its host name, get traffic.
	maxConnAge = time.Minute
	// distrustFor is how long requests that cannot be repeated get new connections, after an endpoint has closed
	// one without notice. It may do that again just when such a request arrives.
	distrustFor = 24 * time.Hour
	// A server that handles one connection at a time would serve no other, and no probe, while the router keeps
	// one. So connections carry only trialUses requests until a new one has got a response beside an idle one. If
	// the idle one expires first, none is kept for a pause, which begins at firstPause and grows.
	trialUses  = 4
	firstPause = 15 * time.Second
)

// backendConn is an HTTP/1 connection to an endpoint.
type backendConn struct {
	*http1.Conn
	rt               *route
	key              poolKey
	halt             func() // closes it
	opened, lastUsed time.Time
	uses             int
}

// idlePool holds the unused HTTP/1 connections to one endpoint. The zero value is empty and closed.
type idlePool struct {
	mu       sync.Mutex
	conns    []*backendConn // oldest first
	sweeper  *time.Timer    // nil unless a sweep is due
	open     bool           // it takes connections
	closedAt time.Time      // see distrustFor
	noticeAt time.Time      // see noteNotice

	// See trialUses.
	concurrent bool
	waiting    int // new connections without a response
	pause      time.Duration
	pausedAt   time.Time
}

// newBackendConn begins to use HTTP/1 on the new connection of l.
func newBackendConn(l *link, r *request) *backendConn {
	conn := l.Conn
	socket := conn
	if e, ok := conn.(*encrypted); ok {
		socket = e.tls.NetConn()
	}
	return &backendConn{Conn: http1.NewConn(conn, socket, nil), rt: r.rt, key: r.poolKey(l), halt: func() { _ = conn.Close() }, opened: time.Now()}
}

// take returns the connection that was used last, or nil.
func (p *idlePool) take(key poolKey, repeatable bool) *backendConn {
	for repeatable || p.trusted() {
		c := p.pop(key)
		if c == nil || c.Idle() {
			return c
		}
		c.halt()
		p.noteClosed()
	}
	return nil
}

// trusted reports whether requests that cannot be repeated may reuse a connection.
func (p *idlePool) trusted() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Since(p.closedAt) >= distrustFor
}

func (p *idlePool) pop(key poolKey) *backendConn {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, c := range slices.Backward(p.conns) {
		if c.key == key && now.Sub(c.lastUsed) < idleFor && (p.concurrent || c.uses < trialUses) {
			p.conns = slices.Delete(p.conns, i, i+1)
			c.rt.p.idleConns.Return(&c.rt.idleConns)
			return c
		}
	}
	return nil
}

// await waits for the first byte of the next response on c.
func (p *idlePool) await(c *backendConn) error {
	if c.uses > 0 {
		return c.AwaitResponse()
	}
	p.mu.Lock()
	p.waiting++
	p.mu.Unlock()
	err := c.AwaitResponse()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiting, p.concurrent = p.waiting-1, p.concurrent || err == nil && len(p.conns) > 0
	return err
}

// noteClosed records that the endpoint has closed a connection without notice.
func (p *idlePool) noteClosed() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closedAt = time.Now()
}

// noteNotice records that the endpoint has ended a reused connection with "Connection: close". A worker that
// exits does that, and then closes its idle connections. So none of the present ones is used again.
func (p *idlePool) noteNotice() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.noticeAt = time.Now()
	p.closeUnusedSince(p.noticeAt)
}

// put keeps c for another request, or returns false.
func (p *idlePool) put(c *backendConn) bool {
	c.Release()
	p.mu.Lock()
	defer p.mu.Unlock()
	c.lastUsed, c.uses = time.Now(), c.uses+1
	outdated := c.lastUsed.Sub(c.opened) > maxConnAge || c.opened.Before(p.noticeAt)
	if !p.open || c.lastUsed.Sub(p.pausedAt) < p.pause || outdated || c.Buffered() > 0 || !c.rt.p.idleConns.Take(&c.rt.idleConns) {
		return false
	}
	if p.conns = append(p.conns, c); p.sweeper == nil {
		p.sweeper = time.AfterFunc(idleFor, p.sweep)
	}
	return true
}

func (p *idlePool) sweep() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.concurrent && p.waiting > 0 && len(p.conns) > 0 && time.Since(p.conns[0].lastUsed) >= idleFor {
		p.pausedAt, p.pause = time.Now(), min(max(firstPause, 4*p.pause), distrustFor)
		p.closeUnusedSince(p.pausedAt)
	}
	if p.closeUnusedSince(time.Now().Add(-idleFor)); len(p.conns) == 0 {
		p.sweeper = nil
	} else {
		p.sweeper.Reset(max(idleFor-time.Since(p.conns[0].lastUsed), firstPoll))
	}
}

func (p *idlePool) closeUnusedSince(t time.Time) {
	p.conns = slices.DeleteFunc(p.conns, func(c *backendConn) bool {
		if c.lastUsed.After(t) {
			return false
		}
		c.halt()
		c.rt.p.idleConns.Return(&c.rt.idleConns)
		return true
	})
}

// setOpen sets whether the pool keeps connections.
func (p *idlePool) setOpen(open bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.open = open; !open {
		p.closeUnusedSince(time.Now())
	}
}
