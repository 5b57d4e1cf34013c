package proxy

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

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
