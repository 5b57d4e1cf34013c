package network

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

// Capture holds the frames that the interfaces of the test's own network namespace have received.
type Capture struct {
	socket *os.File

	mu     sync.Mutex
	frames [][]byte
}

// StartCapture captures until the test ends. The test must run in a network namespace of its own.
func StartCapture(tb testing.TB) *Capture {
	const allProtocols = unix.ETH_P_ALL << 8 // in network byte order
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, allProtocols)
	if err == nil {
		err = errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 1<<29),
			unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1))
	}
	if err != nil {
		tb.Fatalf("start a capture: %v", err)
	}
	c := &Capture{socket: os.NewFile(uintptr(fd), "capture")}
	tb.Cleanup(func() {
		if stats, err := unix.GetsockoptTpacketStats(fd, unix.SOL_PACKET, unix.PACKET_STATISTICS); err != nil || stats.Drops > 0 {
			tb.Errorf("the capture is incomplete: %+v, %v", stats, err)
		}
		_ = c.socket.Close()
	})
	go func() {
		for buffer := make([]byte, 1<<17); ; {
			n, err := c.socket.Read(buffer)
			if err != nil {
				return
			}
			c.mu.Lock()
			c.frames = append(c.frames, bytes.Clone(buffer[:n]))
			c.mu.Unlock()
		}
	}()
	return c
}

// Find describes the first frame that contains text, or returns "". It assumes TCP or UDP over IPv4.
func (c *Capture) Find(text string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, f := range c.frames {
		if len(f) > 38 && bytes.Contains(f, []byte(text)) {
			return fmt.Sprintf("from %d port %d to %d port %d", f[26:30], int(f[34])<<8|int(f[35]), f[30:34], int(f[36])<<8|int(f[37]))
		}
	}
	return ""
}
