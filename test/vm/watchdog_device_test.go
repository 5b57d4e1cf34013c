//go:build smoke

package vm

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Operations and header sizes of the FUSE protocol.
const (
	fuseGetAttr, fuseOpen, fuseWrite, fuseRelease, fuseInit, fuseInterrupt, fuseIoctl = 3, 14, 16, 18, 26, 36, 39

	fuseRequestHeader, fuseResponseHeader = 40, 16
)

// emulatedWatchdog is a FUSE file that behaves like a Linux watchdog device with magic close.
type emulatedWatchdog struct {
	path  string
	timer *time.Timer // fires when the device would reset its host

	seconds uint32
	handle  uint32 // of the latest open
	mayStop bool
}

func newEmulatedWatchdog(t *testing.T) *emulatedWatchdog {
	w := &emulatedWatchdog{path: filepath.Join(t.TempDir(), "emulated"), timer: time.NewTimer(time.Hour), seconds: 60}
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err == nil {
		err = os.WriteFile(w.path, nil, 0o600)
	}
	if err == nil {
		err = unix.Mount("watchdog", w.path, "fuse", 0, fmt.Sprintf("fd=%d,rootmode=100000,user_id=0,group_id=0", fd))
	}
	if err != nil {
		t.Fatalf("mount the emulated watchdog: %v", err)
	}
	t.Cleanup(func() { _ = unix.Unmount(w.path, unix.MNT_FORCE|unix.MNT_DETACH) })
	go w.serve(fd)
	return w
}

// serve handles requests until the file is unmounted.
func (w *emulatedWatchdog) serve(fd int) {
	defer unix.Close(fd)
	for in := make([]byte, 1<<16); ; {
		n, err := unix.Read(fd, in)
		switch {
		case err == unix.EINTR, err == nil && word(in, 1) == fuseInterrupt:
			continue
		case err != nil:
			return
		}
		body, errno := w.respond(word(in, 1), in[fuseRequestHeader:n])
		header := []uint32{uint32(fuseResponseHeader + 4*len(body)), -uint32(errno), word(in, 2), word(in, 3)}
		out, _ := binary.Append(nil, binary.LittleEndian, append(header, body...))
		_, _ = unix.Write(fd, out) // fails if the caller was killed
	}
}

func word(b []byte, i int) uint32 { return binary.LittleEndian.Uint32(b[4*i:]) }

func (w *emulatedWatchdog) feed() { w.timer.Reset(time.Duration(w.seconds) * time.Second) }

// respond returns the response's struct from linux/fuse.h, as 32-bit words.
func (w *emulatedWatchdog) respond(operation uint32, in []byte) ([]uint32, unix.Errno) {
	switch operation {
	case fuseInit:
		return []uint32{7, 22, 5: 4096}, 0 // version, and largest write
	case fuseGetAttr:
		return []uint32{4: 1, 19: unix.S_IFREG | 0o600, 20: 1, 25: 0}, 0 // inode, mode and links
	case fuseOpen:
		w.handle, w.mayStop = w.handle+1, false
		w.feed()
		return []uint32{w.handle, 0, 1, 0}, 0 // with direct I/O
	case fuseWrite:
		w.mayStop = bytes.ContainsRune(in[40:], 'V')
		w.feed()
		return []uint32{word(in, 4), 0}, 0
	case fuseRelease:
		if w.feed(); w.mayStop && word(in, 0) == w.handle {
			w.timer.Stop()
		}
		return nil, 0
	case fuseIoctl:
		switch word(in, 3) {
		case unix.WDIOC_GETSUPPORT:
			return []uint32{4: unix.WDIOF_MAGICCLOSE | unix.WDIOF_SETTIMEOUT, 13: 0}, 0
		case unix.WDIOC_SETTIMEOUT:
			w.seconds = (word(in, 8) + 3) / 4 * 4 // some hardware rounds up
			w.feed()
			fallthrough
		case unix.WDIOC_GETTIMEOUT:
			return []uint32{4: w.seconds}, 0
		}
	}
	return nil, unix.ENOSYS
}
