package link

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TCP doubles its retransmission delay, so a network stall can silence a connection for twice its
// own duration. A lease cannot wait that long. A connection that loses packets is therefore
// replaced, with attempts at a fixed interval. A server that is merely slow still acknowledges
// packets, and keeps its connections.
const redialEvery = 250 * time.Millisecond

// socket is the current TCP connection of a gRPC connection.
type socket struct {
	dial    Dialer
	current atomic.Pointer[net.TCPConn]
	needed  atomic.Bool // a call has begun since the last dial ended
}

// connect dials address. It makes further attempts only for a connection that calls need.
func (s *socket) connect(ctx context.Context, address string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer s.needed.Store(false)
	type result struct {
		conn net.Conn
		err  error
	}
	first := make(chan result)
	attempt := func() {
		conn, err := s.dial.Connect(ctx, address)
		select {
		case first <- result{conn, err}:
		case <-ctx.Done():
			if err == nil {
				_ = conn.Close() // it was never used
			}
		}
	}
	go attempt()
	for {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case r := <-first:
			tcp, _ := r.conn.(*net.TCPConn)
			s.current.Store(tcp)
			return r.conn, r.err
		case <-time.After(redialEvery):
			if s.needed.Load() {
				go attempt()
			}
		}
	}
}

// intercept closes a stalled connection after a call has timed out. The next call opens a new one.
func (s *socket) intercept(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	s.needed.Store(true)
	err := invoke(ctx, method, req, reply, cc, opts...)
	if tcp := s.current.Load(); tcp != nil && status.Code(err) == codes.DeadlineExceeded && stalled(tcp) {
		_ = tcp.SetLinger(0) // discards the unsent requests; both calls fail only if it is closed already
		_ = tcp.Close()
	}
	return err
}
