package proxy

import (
	"errors"
	"io"
	"net"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// gulp is how much is read at once. Who says more than that in one go says a lot: the
// rest is passed on within the kernel, by splice(2), for a third of the CPU.
const gulp = 16 << 10

var gulps = sync.Pool{New: func() any { return new([gulp]byte) }}

// errFenced is why an answer is not given: its epoch stands no more.
var errFenced = errors.New("the endpoint's epoch is no longer valid")

// pass says to one what the other says, until that has said all (nil) or breaks off.
// stands, if it is not nil, is asked before anything is passed on and after that came:
// what an endpoint said while it stood is true. look, likewise, gets the first words.
func pass(to, from net.Conn, stands func() bool, look func([]byte)) (n int64, err error) {
	s := source{Conn: from}
	if c, ok := from.(*net.TCPConn); ok {
		if s.raw, err = c.SyscallConn(); err != nil {
			return 0, err
		}
	}
	for {
		got, more, err := s.gulp(to, stands, look)
		n += int64(got)
		if err == nil && more > 0 {
			if stands != nil && !stands() {
				return n, errFenced
			}
			var rest int64
			rest, err = io.CopyN(to, from, more)
			n += rest
		}
		switch {
		case err == io.EOF:
			return n, nil
		case err != nil:
			return n, err
		}
		look = nil
	}
}

// source is a connection that is read from.
type source struct {
	net.Conn
	raw syscall.RawConn // nil: it is no socket of the kernel's
}

// gulp passes on what is there, once something is; more is how much there is besides,
// where that is worth another way.
func (s source) gulp(to io.Writer, stands func() bool, look func([]byte)) (n int, more int64, err error) {
	buf, n, err := s.read()
	if buf == nil {
		return 0, 0, err
	}
	defer gulps.Put(buf)
	if err != nil {
		return 0, 0, err
	}
	if look != nil {
		look(buf[:n])
	}
	if stands != nil && !stands() {
		return 0, 0, errFenced
	}
	if n == gulp && s.raw != nil {
		more = s.unread()
	}
	n, err = to.Write(buf[:n])
	return n, more, err
}

// read takes a buffer only when there is something to read: most connections are silent
// most of the time.
func (s source) read() (buf *[gulp]byte, n int, err error) {
	if s.raw == nil {
		buf = gulps.Get().(*[gulp]byte)
		n, err = s.Read(buf[:])
		if n > 0 {
			err = nil // it comes again
		}
		return buf, n, err
	}
	var failed error
	err = s.raw.Read(func(fd uintptr) bool {
		buf = gulps.Get().(*[gulp]byte)
		for {
			n, failed = syscall.Read(int(fd), buf[:])
			switch failed {
			case syscall.EINTR:
				continue
			case syscall.EAGAIN:
				gulps.Put(buf)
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

// unread is how much has come and was not read.
func (s source) unread() (n int64) {
	s.raw.Control(func(fd uintptr) { //nolint:errcheck // then there is nothing
		if there, err := unix.IoctlGetInt(int(fd), unix.TIOCINQ); err == nil && there >= gulp {
			n = int64(there)
		}
	})
	return n
}
