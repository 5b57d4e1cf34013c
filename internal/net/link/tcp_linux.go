package link

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// stalledAfter is the number of consecutive retransmissions that mark a connection as stalled.
const stalledAfter = 2

// limitRetransmissions makes the kernel close a connection whose data is not acknowledged. Keepalive
// probes are sent only while there is none in flight.
func limitRetransmissions(_, _ string, c syscall.RawConn) error {
	return c.Control(func(fd uintptr) {
		// Some sandboxes lack the option. The keepalive pings of gRPC then find the loss.
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(deadAfter.Milliseconds()))
	})
}

func stalled(tcp *net.TCPConn) (is bool) {
	raw, err := tcp.SyscallConn()
	if err == nil {
		err = raw.Control(func(fd uintptr) {
			info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
			is = err == nil && info.Retransmits >= stalledAfter
		})
	}
	return err == nil && is
}
