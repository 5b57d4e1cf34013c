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

// stream are the connections of one server over a network in memory.
type stream struct {
	net.Listener
	host *memnet.Host

	mu   sync.Mutex // guards open
	open []net.Conn
}

func (w *stream) keep(c net.Conn, err error) (net.Conn, error) {
	if err == nil {
		w.mu.Lock()
		w.open = append(w.open, c)
		w.mu.Unlock()
	}
	return c, err
}

func (w *stream) Accept() (net.Conn, error) { return w.keep(w.Listener.Accept()) }

func (w *stream) Dial(a raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	return w.keep(w.host.Dial(string(a), timeout))
}

func (w *stream) Close() error {
	err := w.Listener.Close()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.open {
		err = errors.Join(err, c.Close())
	}
	return err
}
