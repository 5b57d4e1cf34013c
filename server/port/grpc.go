package port

import (
	"crypto/tls"
	"net"
	"net/http"
	"time"

	"google.golang.org/grpc"
)

// grpcDrain is how long calls on gRPC-only connections may finish during shutdown.
const grpcDrain = 250 * time.Millisecond

// serveGRPC runs gRPC's own transport for the connections that are passed to accept.
// stop closes them, and must be called.
func (p *Port) serveGRPC(rpc *grpc.Server) (accept func(*http.Server, *tls.Conn, http.Handler), stop func()) {
	conns := &streamLayer{addr: p.Addr(), queue: make(chan net.Conn, maxConns), done: make(chan struct{}), open: map[net.Conn]struct{}{}}
	go func() { _ = rpc.Serve(conns) }() // fails when conns is closed
	accept = func(_ *http.Server, c *tls.Conn, _ http.Handler) {
		if len(c.ConnectionState().PeerCertificates) == 0 { // it would bypass limitAnonymous
			p.refused.WithLabelValues("stranger").Inc()
			return
		}
		if conn := (&raftConn{Conn: c, closed: make(chan struct{}), layer: conns}); conns.offer(conn) {
			<-conn.closed // net/http closes the connection when this function returns
		}
	}
	return accept, func() { _ = conns.Close() }
}

// ConnectionState gives gRPC access to the client's certificate.
func (c *raftConn) ConnectionState() tls.ConnectionState {
	if t, ok := c.Conn.(*tls.Conn); ok {
		return t.ConnectionState()
	}
	return tls.ConnectionState{}
}
