package agent

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"github.com/forestall/forestall"
)

const (
	// dialTimeout is short, so that a host that has returned is found quickly.
	dialTimeout = 2 * time.Second
	// handshakeTimeout is long, because abandoning the handshakes with an overloaded
	// server and starting new ones would keep it overloaded.
	handshakeTimeout = 20 * time.Second
	// preconnectEvery is the mean interval at which missing connections are opened.
	preconnectEvery = 10 * time.Second
	// unusedAfter is how long a connection stays open when it is no longer needed.
	unusedAfter = time.Minute
)

// connect opens a TCP connection within dialTimeout.
func (d dialer) connect(ctx context.Context, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	if d == nil {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	}
	return d(ctx, address)
}

// proxied reports whether HTTPS_PROXY applies to address.
func proxied(address string) bool {
	proxy, err := http.ProxyFromEnvironment(&http.Request{URL: &url.URL{Scheme: "https", Host: address}})
	return proxy != nil || err != nil
}

// connections holds one connection to each server or peer. It is safe for concurrent use.
type connections[K comparable] struct {
	dial func(K) (*grpc.ClientConn, error) // must not block

	mu     sync.Mutex // guards the following
	all    map[K]connection
	closed bool
}

type connection struct {
	*grpc.ClientConn
	used time.Time
}

// to returns the connection to k, and marks it as used.
func (c *connections[K]) to(k K) (*grpc.ClientConn, error) { return c.get(k, true) }

func (c *connections[K]) get(k K, use bool) (_ *grpc.ClientConn, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, fmt.Errorf("the agent is shutting down: %w", forestall.ErrUnavailable)
	}
	conn, open := c.all[k]
	if !open {
		if conn.ClientConn, err = c.dial(k); err != nil {
			return nil, err
		}
	}
	if use {
		conn.used = time.Now()
	}
	if c.all == nil {
		c.all = map[K]connection{}
	}
	c.all[k] = conn
	return conn.ClientConn, nil
}

// ready reports whether the connection to k is established.
func (c *connections[K]) ready(k K) bool {
	conn, err := c.get(k, false)
	return err == nil && conn.GetState() == connectivity.Ready
}

// preconnect keeps the wanted connections open until ctx ends, so that a failure does not
// cause a burst of TLS handshakes. It closes the others when they are unused.
func (c *connections[K]) preconnect(ctx context.Context, wanted func() []K) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(preconnectEvery/2 + rand.N(preconnectEvery)):
		}
		keep := wanted()
		for _, k := range keep {
			if conn, err := c.get(k, false); err == nil && conn.GetState() == connectivity.Idle {
				conn.Connect()
				conn.WaitForStateChange(ctx, connectivity.Idle)
				conn.WaitForStateChange(ctx, connectivity.Connecting)
			}
		}
		c.drop(func(k K, conn connection) bool { // gRPC would redial a failed one every second
			return time.Since(conn.used) > unusedAfter && (!slices.Contains(keep, k) || conn.GetState() == connectivity.TransientFailure)
		})
	}
}

// drop closes the matching connections. Their next use opens new ones.
func (c *connections[K]) drop(matches func(K, connection) bool) {
	var dropped []connection
	c.mu.Lock()
	for k, conn := range c.all {
		if matches(k, conn) {
			dropped = append(dropped, conn)
			delete(c.all, k)
		}
	}
	c.mu.Unlock()
	for _, conn := range dropped { // can block for seconds, so without the lock
		_ = conn.Close() // fails only if it is closed already
	}
}

func (c *connections[K]) close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.drop(func(K, connection) bool { return true })
}
