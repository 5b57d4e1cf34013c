//go:build linux

package collect

import (
	"bytes"
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// file is a file below /proc or /sys that stays open: a reading costs one
// pread and no allocation, where open, read and close cost three calls, a path
// walk and a new kernel object.
type file struct{ fd int }

func openFile(path string) (*file, error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	return &file{fd: fd}, nil
}

// read fills buf from the start of the file and returns the data. It returns nil if f is nil
// or the read fails, as it does for an exited process.
func (f *file) read(buf []byte) []byte {
	if f == nil {
		return nil
	}
	total := 0
	for total < len(buf) {
		n, err := unix.Pread(f.fd, buf[total:], int64(total))
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return nil
		}
		total += n
		// The kernel returns a short file in one read. Longer files with many records come in
		// pieces of about a page.
		if n < 2048 {
			break
		}
	}
	return buf[:total]
}

func (f *file) close() {
	if f != nil {
		unix.Close(f.fd)
	}
}

// numbers parses the unsigned decimal numbers in the first line of b into dst, and returns
// their count. Any non-digit is a separator.
func numbers(b []byte, dst []uint64) int {
	n, in := 0, false
	for _, c := range b {
		switch {
		case c >= '0' && c <= '9':
			if !in {
				if n == len(dst) {
					return n
				}
				in, dst[n] = true, 0
				n++
			}
			dst[n-1] = dst[n-1]*10 + uint64(c-'0')
		case c == '\n':
			return n
		default:
			in = false
		}
	}
	return n
}

// number returns the first number after key, on key's line.
func number(b []byte, key string) (uint64, bool) {
	i := bytes.Index(b, []byte(key)) // does not allocate: the bytes do not escape
	if i < 0 {
		return 0, false
	}
	var v [1]uint64
	n := numbers(b[i+len(key):], v[:])
	return v[0], n == 1
}

// line cuts b after its first newline.
func line(b []byte) (head, rest []byte) {
	if i := bytes.IndexByte(b, '\n'); i >= 0 {
		return b[:i], b[i+1:]
	}
	return b, nil
}

// counter computes the increase of a monotonic counter.
type counter struct {
	last uint64
	at   time.Time
}

// rise returns the increase of v and the elapsed seconds since the last call. It returns false
// on the first call and after a counter reset.
func (c *counter) rise(v uint64, at time.Time) (by, seconds float64, ok bool) {
	before := *c
	c.last, c.at = v, at
	if seconds = at.Sub(before.at).Seconds(); before.at.IsZero() || v < before.last || seconds <= 0 {
		return 0, 0, false
	}
	return float64(v - before.last), seconds, true
}

// rate returns the increase per second.
func (c *counter) rate(v uint64, at time.Time) (perSecond float64, ok bool) {
	by, seconds, ok := c.rise(v, at)
	if !ok {
		return 0, false
	}
	return by / seconds, true
}
