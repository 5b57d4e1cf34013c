package proxy

import (
	"context"
	"crypto/tls"
	"net"
	"strings"
	"time"
)

// http2Start is how an HTTP/2 client begins.
const http2Start = "PRI * HTTP/2.0"

// startsHTTP2 reads from c until it knows whether the client uses unencrypted HTTP/2. What it reads stays unread.
func startsHTTP2(ctx context.Context, c *prefixed) (bool, error) {
	socket := c.Conn // the caller may replace it
	defer context.AfterFunc(ctx, func() { _ = socket.Close() })()
	chunk := buffers{}.Get()
	defer buffers{}.Put(chunk)
	err := c.SetReadDeadline(time.Now().Add(headerTimeout))
	for err == nil && len(c.unread) < len(http2Start) && strings.HasPrefix(http2Start, string(c.unread)) {
		var n int
		n, err = c.Conn.Read(chunk)
		c.unread = append(c.unread, chunk[:n]...)
	}
	if err != nil {
		return false, err
	}
	return strings.HasPrefix(string(c.unread), http2Start), c.SetReadDeadline(time.Time{})
}

// negotiatesHTTP2 runs the handshake of c. After an error, the HTTP/1 server responds and closes c.
func negotiatesHTTP2(ctx context.Context, c *tls.Conn) bool {
	ctx, cancel := context.WithTimeout(ctx, headerTimeout)
	defer cancel()
	return c.HandshakeContext(ctx) == nil && c.ConnectionState().NegotiatedProtocol == "h2"
}

// serveHTTP passes a client to the server for its version of HTTP. Without TLS termination, a client that
// does not begin with HTTP/2 is relayed if relayOthers is set.
func (pt *port) serveHTTP(ctx context.Context, c net.Conn, start preface, terminatesTLS, relayOthers bool) {
	start.encrypted = terminatesTLS
	v := &httpClientConn{prefixed: prefixed{c, start.unread}, start: start}
	v.lifetime, v.end = context.WithCancel(context.Background())
	client, multiplexed, err := net.Conn(v), false, error(nil)
	if terminatesTLS {
		secure := terminate(v, pt.certificate, "h2", "http/1.1")
		client, multiplexed = secure, negotiatesHTTP2(ctx, secure)
	} else {
		multiplexed, err = startsHTTP2(ctx, &v.prefixed)
	}
	switch {
	case err != nil:
		_ = c.Close()
	case multiplexed:
		v.Conn = newBatchConn(c)
		pt.http2().serve(client, v.lifetime.Done())
	case relayOthers:
		start.unread = v.unread
		pt.relay(ctx, c, start)
	default:
		pt.http().serve(client, v.lifetime.Done())
	}
}
