package server

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"

	"github.com/forestall/forestall"
)

// peers keeps one connection to each server that calls are forwarded to.
type peers struct {
	credentials credentials.TransportCredentials
	dial        func(ctx context.Context, network, address string) (net.Conn, error)

	mu     sync.Mutex // guards all below
	conns  map[string]*grpc.ClientConn
	closed bool
}

func (p *peers) to(addr string) (*grpc.ClientConn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c, ok := p.conns[addr]; ok {
		return c, nil
	}
	if p.closed { // a call that had begun before
		return nil, fmt.Errorf("this server is shutting down: %w", forestall.ErrUnavailable)
	}
	redial := backoff.DefaultConfig
	redial.MaxDelay = 2 * time.Second // a server that was down for long may be the next leader
	opts := []grpc.DialOption{
		grpc.WithTransportCredentials(p.credentials),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: redial, MinConnectTimeout: 10 * time.Second}),
	}
	if p.dial != nil {
		opts = append(opts, grpc.WithContextDialer(func(ctx context.Context, a string) (net.Conn, error) { return p.dial(ctx, "tcp", a) }))
	}
	c, err := grpc.NewClient("passthrough:///"+addr, opts...)
	if err != nil {
		return nil, err
	}
	p.conns[addr] = c
	return c, nil
}

func (p *peers) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	for _, c := range p.conns {
		_ = c.Close()
	}
}
