package proxy

import (
	"context"
	"errors"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// keepAliveSeconds is both the idle time before TCP keep-alive probes and their interval.
const keepAliveSeconds = 15

// listenTCP sets the keep-alive options once on the listener. Accepted sockets inherit
// them, which saves four system calls per connection. Multipath TCP is off, because its
// fallback to TCP slows down every handshake.
func listenTCP(address string) (net.Listener, error) {
	config := net.ListenConfig{KeepAlive: -1, Control: func(_, _ string, c syscall.RawConn) error {
		var failed error
		err := c.Control(func(fd uintptr) {
			failed = errors.Join(
				unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1),
				unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, keepAliveSeconds),
				unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, keepAliveSeconds),
			)
		})
		return errors.Join(err, failed)
	}}
	config.SetMultipathTCP(false)
	return config.Listen(context.Background(), "tcp", address)
}

// hasQueuedConnection reports whether l is a socket with a connection that was not accepted yet.
func hasQueuedConnection(l net.Listener) bool {
	socket, ok := l.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return false
	}
	ready := 0
	err = raw.Control(func(fd uintptr) {
		ready, _ = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0) // -1 after an error
	})
	return err == nil && ready > 0
}

// maxIdleWorkers bounds the goroutines that wait for another connection.
const maxIdleWorkers = 64

// spawn runs f concurrently. It reuses the goroutine of an earlier connection if it can,
// because growing a new stack is a large part of the cost of a short connection.
func (p *Proxy) spawn(f func()) {
	select {
	case p.work <- f:
	default:
		p.conns.Go(func() {
			for next := f; next != nil; next = p.nextWork() {
				next()
			}
		})
	}
}

func (p *Proxy) nextWork() func() {
	defer p.idle.Add(-1)
	if p.idle.Add(1) > maxIdleWorkers {
		return nil
	}
	select {
	case f := <-p.work:
		return f
	case <-p.closed:
		return nil
	}
}
