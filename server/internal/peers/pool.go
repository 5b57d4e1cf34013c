// Package peers connects a server to the other servers of its datacenter, and names
// servers and agents in gossip.
package peers

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/link"
)

// DialFunc opens a network connection.
type DialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// Pool keeps one connection to each server that calls are forwarded to.
type Pool struct {
	credentials credentials.TransportCredentials
	dial        DialFunc

	mu     sync.Mutex // guards all below
	conns  map[string]*grpc.ClientConn
	shared []*shared
	closed bool
}

// NewPool returns an empty pool. A nil dial selects TCP.
func NewPool(credentials credentials.TransportCredentials, dial DialFunc) *Pool {
	return &Pool{credentials: credentials, dial: dial, conns: map[string]*grpc.ClientConn{}}
}

// Fresh returns an empty pool with the same dialer as p.
func (p *Pool) Fresh(credentials credentials.TransportCredentials) *Pool {
	return NewPool(credentials, p.dial)
}

// Dial opens a plain connection.
func (p *Pool) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	if p.dial == nil {
		return link.DialContext(ctx, network, address)
	}
	return p.dial(ctx, network, address)
}

// Conn returns the connection to the server at addr.
func (p *Pool) Conn(addr string) (*grpc.ClientConn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c, ok := p.conns[addr]; ok {
		return c, nil
	}
	c, err := p.open(addr)
	if err == nil {
		p.conns[addr] = c
	}
	return c, err
}

// streamsPerConn is below the number of streams that a server accepts on one connection.
const streamsPerConn = 100

// shared is a connection for long-lived streams.
type shared struct {
	*grpc.ClientConn
	addr    string
	streams int
}

// Stream returns a connection for one long-lived stream to the server at addr, so that such streams
// never delay a forwarded lease renewal. The caller must call release when the stream has ended.
func (p *Pool) Stream(addr string) (_ *grpc.ClientConn, release func(), _ error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.IndexFunc(p.shared, func(s *shared) bool { return s.addr == addr && s.streams < streamsPerConn })
	if i < 0 {
		c, err := p.open(addr)
		if err != nil {
			return nil, nil, err
		}
		i, p.shared = len(p.shared), append(p.shared, &shared{ClientConn: c, addr: addr})
	}
	s := p.shared[i]
	s.streams++
	return s.ClientConn, func() {
		p.mu.Lock()
		s.streams--
		unused := s.streams == 0
		p.shared = slices.DeleteFunc(p.shared, func(s *shared) bool { return s.streams == 0 })
		p.mu.Unlock()
		if unused {
			_ = s.Close() // fails only if it is closed already
		}
	}, nil
}

// open returns a new connection. The caller must hold mu.
func (p *Pool) open(addr string) (*grpc.ClientConn, error) {
	if p.closed { // the call began before the shutdown
		return nil, fmt.Errorf("this server is shutting down: %w", forestall.ErrUnavailable)
	}
	// HTTPS_PROXY is for receivers and single sign-on. Raft needs a direct path anyway.
	return link.Open(addr, p.credentials, link.Direct(p.Dial), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(convert.MaxResponse)))
}

// Close closes all connections, and makes later calls of Conn fail.
func (p *Pool) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	for _, c := range p.conns {
		_ = c.Close()
	}
}
