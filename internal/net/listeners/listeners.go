// Package listeners opens the router's listening sockets, and passes them and its relayed connections to
// another process. Clients wait in a socket's queue for as long as any process has it open.
package listeners

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// KeepAliveSeconds is both the idle time before TCP keep-alive probes and their interval.
const KeepAliveSeconds = 15

// TCP sets the keep-alive options once on the listener. Accepted sockets inherit
// them, which saves four system calls per connection. Multipath TCP is off, because its
// fallback to TCP slows down every handshake.
func TCP(address string) (net.Listener, error) {
	config := net.ListenConfig{KeepAlive: -1, Control: func(_, _ string, c syscall.RawConn) error {
		var failed error
		err := c.Control(func(fd uintptr) {
			failed = errors.Join(
				unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1),
				unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, KeepAliveSeconds),
				unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, KeepAliveSeconds),
			)
		})
		return errors.Join(err, failed)
	}}
	config.SetMultipathTCP(false)
	return config.Listen(context.Background(), "tcp", address)
}

// Set holds the listeners of a process by their requested address. The zero value is empty.
type Set struct {
	mu  sync.Mutex
	all map[string]*entry
}

type entry struct {
	*net.TCPListener
	unused bool // it was received, and Listen has not returned it
}

func (e *entry) isOpen() bool {
	raw, err := e.SyscallConn()
	return err == nil && raw.Control(func(uintptr) {}) == nil
}

func (s *Set) put(address string, l *net.TCPListener, unused bool) {
	if s.all == nil {
		s.all = map[string]*entry{}
	}
	s.all[address] = &entry{l, unused}
}

// Listen returns the received listener for address, or else a new one.
func (s *Set) Listen(address string) (net.Listener, error) {
	if l, err := s.Received(address); err == nil {
		return l, nil
	}
	l, err := TCP(address)
	if err == nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.put(address, l.(*net.TCPListener), false)
	}
	return l, err
}

// Received is like Listen, but opens no listener.
func (s *Set) Received(address string) (net.Listener, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.all[address]
	if e == nil || !e.unused {
		return nil, fmt.Errorf("no listener on %s was handed over", address)
	}
	e.unused = false
	return e.TCPListener, nil
}

// CloseUnused closes the received listeners that are not in use.
func (s *Set) CloseUnused() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for address, e := range s.all {
		if e.unused {
			_ = e.Close()
			delete(s.all, address)
		}
	}
}

// Empty reports whether all listeners are closed.
func (s *Set) Empty() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.all {
		if e.isOpen() {
			return false
		}
	}
	return true
}

// Send shares the open listeners over a packet socket: one packet with the address and descriptor of each,
// and then one without a descriptor.
func (s *Set) Send(to *net.UnixConn) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for address, e := range s.all {
		if err := send(to, address, nil, e); err != nil && e.isOpen() {
			return err
		}
	}
	_, err = to.Write([]byte{'\n'})
	return err
}

// Receive adds the listeners that another process sends.
func (s *Set) Receive(from *net.UnixConn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for text := make([]byte, maxPacket); ; {
		address, all, err := receive(from, text, net.FileListener)
		if err != nil || len(all) == 0 {
			return err
		}
		if l, ok := all[0].(*net.TCPListener); ok {
			s.put(address, l, true)
		}
	}
}
