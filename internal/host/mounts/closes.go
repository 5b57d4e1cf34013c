//go:build linux

package mounts

import (
	"encoding/binary"
	"os"

	"golang.org/x/sys/unix"
)

// Closes reports which processes have closed a file that was open for writing. Polling /proc would
// miss files that are open only briefly. It uses fanotify(7), which needs CAP_SYS_ADMIN and Linux 5.1.
// Events identify files without opening them, so they neither touch a disk nor keep it mounted.
type Closes struct{ file *os.File }

// NewCloses returns a Closes. If fanotify is unavailable, Watch fails.
func NewCloses() *Closes {
	fd, err := unix.FanotifyInit(unix.FAN_CLASS_NOTIF|unix.FAN_REPORT_FID|unix.FAN_CLOEXEC, unix.O_RDONLY)
	if err != nil {
		return &Closes{}
	}
	// The mode changes afterward, so that the runtime does not poll the file and wake for each event.
	c := &Closes{os.NewFile(uintptr(fd), "fanotify")}
	if unix.SetNonblock(fd, true) != nil {
		c.Close()
	}
	return c
}

// Close stops watching.
func (c *Closes) Close() { c.file.Close() }

// Watch adds the file system that holds path, until it is unmounted. It reports whether that was
// possible. It can block on a hung disk.
func (c *Closes) Watch(path string) (ok bool) {
	c.control(func(fd int) {
		ok = unix.FanotifyMark(fd, unix.FAN_MARK_ADD|unix.FAN_MARK_FILESYSTEM, unix.FAN_CLOSE_WRITE, unix.AT_FDCWD, path) == nil
	})
	return ok
}

// control calls f, unless c is unavailable or closed.
func (c *Closes) control(f func(fd int)) {
	if raw, err := c.file.SyscallConn(); err == nil {
		raw.Control(func(fd uintptr) { f(int(fd)) })
	}
}

// Drain visits the events since the last call. It does not block. The kernel drops events beyond
// 16,384, and a frequent writer is then found by a later call.
func (c *Closes) Drain(buf []byte, visit func(pid int, fs unix.Fsid)) {
	const (
		maxBytes = 1 << 20
		// Offsets in struct fanotify_event_metadata, and the fanotify_event_info_fid after it.
		pidAt, fsidAt, end = 20, 28, 36
	)
	c.control(func(fd int) {
		for total := 0; total < maxBytes; {
			n, _ := unix.Read(fd, buf) // EAGAIN if there are no events
			if n <= 0 {
				return
			}
			total += n
			for b := buf[:n]; len(b) >= end; {
				word := func(at int) int32 { return int32(binary.NativeEndian.Uint32(b[at:])) }
				if word(0) >= end { // an overflow event is shorter
					visit(int(word(pidAt)), unix.Fsid{Val: [2]int32{word(fsidAt), word(fsidAt + 4)}})
				}
				b = b[word(0):]
			}
		}
	})
}
