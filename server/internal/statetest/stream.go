package statetest

import (
	"errors"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/forestall/forestall/internal/testkit/memnet"
)

// Stream returns a Raft transport that accepts from l and dials from host.
func Stream(l net.Listener, host *memnet.Host) raft.StreamLayer {
	return &stream{Listener: l, host: host}
}

// stream is one server's Raft transport over an in-memory network.
type stream struct {
	net.Listener
	host *memnet.Host

	mu   sync.Mutex // guards open
	open []net.Conn
}

func (s *stream) track(c net.Conn, err error) (net.Conn, error) {
	if err == nil {
		s.mu.Lock()
		s.open = append(s.open, c)
		s.mu.Unlock()
	}
	return c, err
}

func (s *stream) Accept() (net.Conn, error) { return s.track(s.Listener.Accept()) }

func (s *stream) Dial(a raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	return s.track(s.host.Dial(string(a), timeout))
}

func (s *stream) Close() error {
	err := s.Listener.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.open {
		err = errors.Join(err, c.Close())
	}
	return err
}
