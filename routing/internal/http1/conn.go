// Package http1 reads and writes HTTP/1 messages for the router. net/http parses them and finds their
// ends. This package adds what its server and transport would do, without their goroutines and buffers.
package http1

import (
	"bufio"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const bufferSize = 16 << 10

var readers = sync.Pool{New: func() any { return bufio.NewReaderSize(nil, bufferSize) }}

// Conn is a connection that carries HTTP/1 messages. An unencrypted one has no buffer while it waits.
// Only one goroutine at a time may read from it, or from the body of its message.
type Conn struct {
	net.Conn
	socket syscall.RawConn // nil in a simulated network
	plain  bool            // the messages are read directly from socket
	poll   func(fd uintptr) bool

	in     bufio.Reader  // a body refers to it, so only its contents are exchanged
	lender *bufio.Reader // the pool's entry whose buffer is in use, or nil
	unread []byte        // precedes the data of Conn
	err    error         // ends all reads; the kernel reports a reset only once
	fd     int           // not negative during a read that must not block

	inHead     bool
	headLeft   int           // bytes that the current head may still have
	headWithin time.Duration // limits the wait for the rest of the head; 0 once the deadline is set
	inResponse bool          // a response has begun
}

// NewConn returns a Conn that reads unread and then c. socket is the connection below any TLS.
func NewConn(c, socket net.Conn, unread []byte) *Conn {
	n := &Conn{Conn: c, unread: unread, fd: -1}
	if tcp, ok := socket.(*net.TCPConn); ok {
		n.socket, _ = tcp.SyscallConn() // fails only for a nil connection
	}
	if n.plain, n.poll = n.socket != nil && c == socket, n.tryRead; !n.plain {
		n.in = *bufio.NewReaderSize((*source)(n), bufferSize/2)
	}
	return n
}

// source fills the buffer of a Conn.
type source Conn

func (s *source) Read(b []byte) (n int, err error) {
	switch {
	case len(s.unread) > 0:
		n = copy(b, s.unread)
		if s.unread = s.unread[n:]; len(s.unread) == 0 {
			s.unread = nil
		}
	case s.err != nil:
		return 0, s.err
	case s.inHead && s.headLeft <= 0:
		err = errHeadTooLarge
	case s.fd >= 0:
		n, err = readNow(s.fd, b)
	default:
		if s.inHead && s.headWithin > 0 {
			_ = s.SetReadDeadline(time.Now().Add(s.headWithin)) // the read reports a closed connection
			s.headWithin = 0
		}
		if s.inResponse && s.socket != nil {
			_ = s.socket.Control(acknowledge)
		}
		n, err = s.Conn.Read(b)
	}
	if s.headLeft -= n; !errors.Is(err, syscall.EAGAIN) {
		s.err = err
	}
	return n, err
}

func readNow(fd int, b []byte) (int, error) {
	for {
		switch n, err := syscall.Read(fd, b); {
		case errors.Is(err, syscall.EINTR):
		case err != nil:
			return 0, err
		case n == 0:
			return 0, io.EOF
		default:
			return n, nil
		}
	}
}

// acknowledge sends a delayed ACK now. A server with Nagle's algorithm would otherwise hold back the
// rest of its response for 40 ms.
func acknowledge(fd uintptr) {
	_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 1) // only an optimization
}

func (c *Conn) borrow() {
	if c.plain && c.lender == nil {
		c.lender = readers.Get().(*bufio.Reader)
		c.in = *c.lender
		c.in.Reset((*source)(c))
	}
}

// Release gives up an empty buffer until the next call of Await.
func (c *Conn) Release() {
	if c.lender != nil && c.in.Buffered() == 0 {
		readers.Put(c.lender)
		c.in, c.lender = bufio.Reader{}, nil
	}
}

// tryRead fills the buffer, and returns false if that would block.
func (c *Conn) tryRead(fd uintptr) bool {
	c.borrow()
	c.fd = int(fd)
	_, err := c.in.Peek(1)
	if c.fd = -1; !errors.Is(err, syscall.EAGAIN) {
		return true
	}
	if c.Release(); c.inResponse {
		acknowledge(fd)
	}
	return false
}

// Await waits for data. Later reads return its error again.
func (c *Conn) Await() error {
	if c.plain && c.in.Buffered() == 0 {
		if err := c.socket.Read(c.poll); err != nil {
			c.err = err
		}
		c.borrow()
	}
	_, err := c.in.Peek(1)
	return err
}

// Buffered returns the number of bytes that can be read without waiting.
func (c *Conn) Buffered() int { return c.in.Buffered() }

// Next returns the next bytes after a protocol switch. They are valid until the next read.
func (c *Conn) Next() ([]byte, error) {
	if err := c.Await(); err != nil {
		return nil, err
	}
	b, _ := c.in.Peek(c.in.Buffered())
	_, err := c.in.Discard(len(b))
	return b, err
}

// Idle reports whether the peer has neither closed the connection nor sent anything since its last
// message. If not, the connection is unusable.
func (c *Conn) Idle() bool {
	idle := c.err == nil && c.in.Buffered() == 0
	var first [1]byte
	if idle && !c.plain { // TLS may hold data that has left the socket
		err := c.SetReadDeadline(time.Unix(1, 0))
		if err == nil {
			_, err = c.Read(first[:])
		}
		idle = errors.Is(err, os.ErrDeadlineExceeded) && c.SetReadDeadline(time.Time{}) == nil
	}
	if !idle || c.socket == nil {
		return idle
	}
	return c.socket.Control(func(fd uintptr) {
		_, err := readNow(int(fd), first[:])
		idle = errors.Is(err, syscall.EAGAIN)
	}) == nil && idle
}

// ClosedBefore reports whether the peer closed the connection before any of the last n bytes reached it.
// Its FIN acknowledges everything that had arrived, which a reset does not.
func (c *Conn) ClosedBefore(n int64) bool {
	unacknowledged := 0
	return errors.Is(c.err, io.EOF) && c.socket != nil && c.socket.Control(func(fd uintptr) {
		unacknowledged, _ = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ) // 0 after an error
	}) == nil && int64(unacknowledged) >= n
}
