package proxy

import (
	"context"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"
)

const (
	// idleCheck is how often a shared connection is closed unless it has been used.
	idleCheck = time.Minute
	// streamWindow bounds the data that is buffered for one stream in each direction.
	streamWindow = 512 << 10
	// sharedWindow is the flow-control window that every HTTP/2 connection has (RFC 9113, 6.9.2). The
	// request bodies on a connection fit in it together, so one that the backend does not read blocks no other.
	sharedWindow = 65535
	// maxUnused limits the connections to an endpoint that remain after a burst of uploads.
	maxUnused = 64
)

// pool holds the HTTP/2 connections to one endpoint. The zero value is empty. No pings are sent, because
// gRPC servers close the connection of a client that pings often.
type pool struct {
	mu    sync.Mutex // also guards the fields of its connections
	conns map[poolKey][]*sharedConn
}

// sharedConn is an HTTP/2 connection to an endpoint. Outside its pool, it ends with its last request.
type sharedConn struct {
	*http.ClientConn
	pool         *pool
	key          poolKey
	open         int // requests
	window       int // reserved by them
	pooled, used bool
	idle         *time.Timer // nil until it is pooled
	unwatch      func() bool // stops waiting for the end of key.client; may be nil
}

func newHTTP2Conn(ctx context.Context, c net.Conn, address string) (*http.ClientConn, error) {
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true) // c has any TLS
	t := &http.Transport{
		DialContext: func(context.Context, string, string) (net.Conn, error) { return newBatchConn(c), nil },
		Protocols:   &protocols, DisableCompression: true, HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: streamWindow},
	}
	return t.NewClientConn(ctx, "http", address)
}

// window returns how much of a connection's flow-control window the request may occupy.
func (r *request) window() int {
	if data, whole := r.upload.whole(); whole {
		return min(len(data), sharedWindow)
	}
	if r.ContentLength < 0 {
		return sharedWindow
	}
	return int(min(r.ContentLength, sharedWindow))
}

// reserve returns a connection with room for another stream and its window, or nil.
func (p *pool) reserve(key poolKey, window int) *sharedConn {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := p.conns[key]
	for i, c := range all {
		if c.window+window <= sharedWindow && c.Available() > 0 && c.Reserve() == nil { // Reserve alone ignores a GOAWAY
			c.open, c.window, c.used = c.open+1, c.window+window, true
			all[0], all[i] = c, all[0]
			return c
		}
	}
	return nil
}

// startHTTP2 begins to use HTTP/2 on the new connection of l.
func startHTTP2(ctx context.Context, l *link, r *request) error {
	c, err := newHTTP2Conn(ctx, l.Conn, l.address)
	if err != nil {
		_ = l.Close()
		return err
	}
	l.window = r.window()
	l.http2 = &sharedConn{ClientConn: c, pool: &l.e.pool, key: r.poolKey(l), open: 1, window: l.window}
	return nil
}

// share offers c to other requests while e takes traffic. It follows the first response, by which the
// server's limit on streams is known.
func (c *sharedConn) share(r *request, e *endpoint) {
	p := c.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.idle != nil || !e.active.Load() || r.rt.lifetime.Err() != nil {
		return
	}
	if p.conns == nil {
		p.conns = map[poolKey][]*sharedConn{}
	}
	p.conns[c.key], c.pooled, c.idle = append(p.conns[c.key], c), true, time.AfterFunc(idleCheck, c.expire)
	if c.key.proxyProtocol != "" { // no other client can use it
		c.unwatch = context.AfterFunc(r.conn.lifetime, func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.remove(c)
		})
	}
}

func (c *sharedConn) expire() {
	c.pool.mu.Lock()
	defer c.pool.mu.Unlock()
	if c.pooled && (c.used || c.open > 0) {
		c.used = false
		c.idle.Reset(idleCheck)
	} else {
		c.pool.remove(c)
	}
}

// remove closes c as soon as its requests have ended. The caller holds p.mu.
func (p *pool) remove(c *sharedConn) {
	if !c.pooled {
		return
	}
	if p.conns[c.key] = slices.DeleteFunc(p.conns[c.key], func(other *sharedConn) bool { return other == c }); len(p.conns[c.key]) == 0 {
		delete(p.conns, c.key)
	}
	c.unshare()
}

func (c *sharedConn) unshare() {
	c.pooled = false
	if c.idle.Stop(); c.unwatch != nil {
		c.unwatch()
	}
	c.closeIfDone()
}

// release ends one request.
func (c *sharedConn) release(window int) {
	c.pool.mu.Lock()
	defer c.pool.mu.Unlock()
	if c.open, c.window = c.open-1, c.window-window; c.pooled && c.open == 0 && c.pool.hasSpare(c.key) {
		c.pool.remove(c)
	} else {
		c.closeIfDone()
	}
}

// hasSpare reports whether more than maxUnused connections carry no request. The caller holds p.mu.
func (p *pool) hasSpare(key poolKey) bool {
	unused := 0
	for _, c := range p.conns[key] {
		if c.open == 0 {
			unused++
		}
	}
	return unused > maxUnused
}

func (c *sharedConn) closeIfDone() {
	if c.open == 0 && !c.pooled {
		go func() { _ = c.Close() }() // the caller holds locks
	}
}

// retire closes each connection as soon as its requests have ended.
func (p *pool) retire() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, all := range p.conns {
		for _, c := range all {
			c.unshare()
		}
	}
	p.conns = nil
}
