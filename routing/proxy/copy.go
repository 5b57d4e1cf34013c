package proxy

import (
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

// chunkSize is the size of one read. If a read fills the buffer, the data that is already
// queued is copied in the kernel with splice(2), which needs a third of the CPU.
const chunkSize = 16 << 10

var chunkPool = sync.Pool{New: func() any { return new([chunkSize]byte) }}

func getChunk() []byte  { return chunkPool.Get().(*[chunkSize]byte)[:] }
func putChunk(b []byte) { chunkPool.Put((*[chunkSize]byte)(b[:chunkSize])) }

// errFenced means that a response was withheld because the endpoint's epoch is no longer
// valid.
var errFenced = errors.New("the endpoint's epoch is no longer valid")

// fenced reports whether the epoch is no longer valid. A nil epochValid means that epochs are
// not checked.
func fenced(epochValid func() bool) bool { return epochValid != nil && !epochValid() }

// copyStream copies data until EOF, when it returns a nil error, or until an error.
// epochValid, if not nil, is called after each chunk has arrived and before it is forwarded,
// so only data sent during a valid epoch reaches the client. onChunk, if not nil, receives each
// chunk that is not spliced. The copied bytes are added to total as they pass.
func copyStream(to, from net.Conn, epochValid func() bool, onChunk func([]byte), total *atomic.Uint64) (n int64, err error) {
	s := source{Conn: from}
	if c, ok := from.(*net.TCPConn); ok {
		if s.raw, err = c.SyscallConn(); err != nil {
			return 0, err
		}
	}
	for {
		got, more, err := s.copyChunk(to, epochValid, onChunk)
		n += int64(got)
		total.Add(uint64(got))
		if err == nil && more > 0 {
			if fenced(epochValid) {
				return n, errFenced
			}
			var rest int64
			rest, err = io.CopyN(to, from, more)
			n += rest
			total.Add(uint64(rest))
		}
		switch {
		case err == io.EOF:
			return n, nil
		case err != nil:
			return n, err
		}
	}
}

// source is the connection that copyStream reads from.
type source struct {
	net.Conn
	raw syscall.RawConn // nil if the connection is not a kernel TCP socket
}

// copyChunk waits for data and forwards one chunk. more is the number of bytes still queued,
// if they are enough to be worth splicing.
func (s source) copyChunk(to io.Writer, epochValid func() bool, onChunk func([]byte)) (n int, more int64, err error) {
	buf, n, err := s.read()
	if buf == nil {
		return 0, 0, err
	}
	defer chunkPool.Put(buf)
	if err != nil {
		return 0, 0, err
	}
	if onChunk != nil {
		onChunk(buf[:n])
	}
	if fenced(epochValid) {
		return 0, 0, errFenced
	}
	if n == chunkSize && s.raw != nil {
		more = s.unread()
	}
	n, err = to.Write(buf[:n])
	return n, more, err
}

// read takes a buffer from the pool only when data has arrived, because most connections are
// idle most of the time.
func (s source) read() (buf *[chunkSize]byte, n int, err error) {
	if s.raw == nil {
		buf = chunkPool.Get().(*[chunkSize]byte)
		n, err = s.Read(buf[:])
		if n > 0 {
			err = nil // the next read returns the error again
		}
		return buf, n, err
	}
	var failed error
	err = s.raw.Read(func(fd uintptr) bool {
		buf = chunkPool.Get().(*[chunkSize]byte)
		for {
			n, failed = syscall.Read(int(fd), buf[:])
			switch failed {
			case syscall.EINTR:
				continue
			case syscall.EAGAIN:
				chunkPool.Put(buf)
				buf = nil
				return false
			}
			return true
		}
	})
	switch {
	case err != nil:
	case failed != nil:
		err = failed
	case n == 0:
		err = io.EOF
	}
	return buf, n, err
}

// unread returns the number of bytes in the socket's receive queue, or 0 if that is less than
// chunkSize.
func (s source) unread() (n int64) {
	s.raw.Control(func(fd uintptr) {
		if there, err := unix.IoctlGetInt(int(fd), unix.TIOCINQ); err == nil && there >= chunkSize {
			n = int64(there)
		}
	})
	return n
}
