package proxy

import (
	"context"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall/internal/net/proxyproto"
)

const (
	// idleCheck is how often a shared connection is closed unless it has been used.
	idleCheck = time.Minute
	// streamWindow bounds the data that is buffered for one stream in each direction.
	streamWindow = 512 << 10
)

// pool holds the HTTP/2 connections to one endpoint. The zero value is empty. No pings are sent, because
// gRPC servers close the connection of a client that pings often.
type pool struct {
	mu    sync.Mutex // also guards the fields of its connections
	conns map[poolKey][]*sharedConn
}

// poolKey is what the requests on one connection must have in common.
type poolKey struct {
	address, tls, ca, proxyProtocol string
	client                          proxyproto.Header // only with proxyProtocol
}

// sharedConn is an HTTP/2 connection to an endpoint. Outside its pool, it ends with its last request.
type sharedConn struct {
	*http.ClientConn
	pool         *pool
	key          poolKey
	open         int // requests
	pooled, used bool
	idle         *time.Timer // nil until it is pooled
	unwatch      func() bool // stops waiting for the end of key.client; may be nil
}

func http2Transport(dial func(ctx context.Context, network, address string) (net.Conn, error)) *http.Transport {
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true) // dial adds any TLS
	return &http.Transport{DialContext: dial, Protocols: &protocols, DisableCompression: true, HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: streamWindow}}
}

func (rt *route) poolKey(ctx context.Context, address string) poolKey {
	l := rt.spec().Listen
	key := poolKey{address: address, tls: l.BackendTLS, ca: l.BackendCAFile, proxyProtocol: l.ProxyProtocol}
	if l.ProxyProtocol != "" {
		key.client = originOf(ctx).Header
	}
	return key
}

// reuse returns a link over one of the open HTTP/2 connections to e, or nil if none has room.
func (rt *route) reuse(ctx context.Context, e *endpoint) *link {
	address, epoch := rt.addressAndEpoch(e)
	key := rt.poolKey(ctx, address)
	e.pool.mu.Lock()
	defer e.pool.mu.Unlock()
	for _, c := range e.pool.conns[key] {
		if c.Available() > 0 && c.Reserve() == nil { // Reserve alone ignores a GOAWAY
			c.open, c.used = c.open+1, true
			callOf(ctx).at.Store(e)
			return &link{e: e, address: address, epoch: epoch, dialled: -1, shared: c}
		}
	}
	return nil
}

// startHTTP2 begins to use HTTP/2 on the new connection of l.
func (rt *route) startHTTP2(ctx context.Context, l *link) error {
	c, err := http2Transport(func(context.Context, string, string) (net.Conn, error) { return newBatchConn(l.Conn), nil }).NewClientConn(ctx, "http", l.address)
	if err != nil {
		_ = l.Close()
		return err
	}
	l.shared = &sharedConn{ClientConn: c, pool: &l.e.pool, key: rt.poolKey(ctx, l.address), open: 1}
	return nil
}

// share offers c to other requests while wanted is true. It follows the first response, by which the
// server's limit on streams is known.
func (c *sharedConn) share(ctx context.Context, wanted func() bool) {
	p := c.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.idle != nil || !wanted() {
		return
	}
	if p.conns == nil {
		p.conns = map[poolKey][]*sharedConn{}
	}
	p.conns[c.key], c.pooled, c.idle = append(p.conns[c.key], c), true, time.AfterFunc(idleCheck, c.expire)
	if c.key.proxyProtocol != "" { // no other client can use it
		c.unwatch = context.AfterFunc(clientConnOf(ctx).lifetime, func() {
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
func (c *sharedConn) release() {
	c.pool.mu.Lock()
	defer c.pool.mu.Unlock()
	c.open--
	c.closeIfDone()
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
