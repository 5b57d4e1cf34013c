//go:build linux

package collect

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"
)

// TCP states, as numbered by the kernel.
const (
	tcpEstablished = unix.BPF_TCP_ESTABLISHED
	tcpCloseWait   = unix.BPF_TCP_CLOSE_WAIT
	tcpTimeWait    = unix.BPF_TCP_TIME_WAIT
	tcpClose       = unix.BPF_TCP_CLOSE
	tcpListen      = unix.BPF_TCP_LISTEN
)

// socket is a TCP socket of the agent's network namespace.
type socket struct {
	local, remote netip.AddrPort
	state         uint8
	expires       time.Duration // of its running timer
}

// diagRequest is a sock_diag(7) request with a filter on the local port.
type diagRequest struct {
	Header           unix.NlMsghdr
	Family, Protocol uint8
	_                [2]byte
	States           uint32
	_                [48]byte // struct inet_diag_sockid
	Attribute        unix.NlAttr
	Filter           [4]diagOperation
}

// diagOperation is struct inet_diag_bc_op. Yes and No are jumps in bytes: to the end of the
// filter to accept a socket, and 4 beyond it to reject one. An operand is stored in No.
type diagOperation struct {
	Code, Yes uint8
	No        uint16
}

// listSockets visits the TCP sockets whose local port is between low and high. The kernel skips
// the others, so a server's incoming connections cost little, unlike in /proc/net/tcp.
func listSockets(low, high uint16, visit func(socket)) error {
	const bytecode, portAtLeast, portAtMost = 1, 2, 3 // linux/inet_diag.h
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: 5}); err != nil {
		return err
	}
	req := diagRequest{
		Protocol: unix.IPPROTO_TCP, States: (1<<(unix.BPF_TCP_CLOSING+1) - 1) &^ (1 << tcpClose),
		Filter: [4]diagOperation{{portAtLeast, 8, 20}, {No: low}, {portAtMost, 8, 12}, {No: high}},
	}
	req.Header = unix.NlMsghdr{Len: uint32(binary.Size(req)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST | unix.NLM_F_DUMP}
	req.Attribute = unix.NlAttr{Len: uint16(unix.SizeofNlAttr + binary.Size(req.Filter)), Type: bytecode}
	buf := make([]byte, 32<<10)
	for _, req.Family = range []uint8{unix.AF_INET, unix.AF_INET6} {
		n, err := binary.Encode(buf, binary.NativeEndian, req)
		if err == nil {
			err = unix.Sendto(fd, buf[:n], 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK})
		}
		for done := false; err == nil && !done; {
			if n, err = unix.Read(fd, buf); err == nil {
				done, err = parseSockets(buf[:n], visit)
			} else if errors.Is(err, unix.EINTR) {
				err = nil
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// parseSockets visits the sockets in one datagram, and reports whether it ends the list.
func parseSockets(b []byte, visit func(socket)) (done bool, err error) {
	const messageSize = 72 // struct inet_diag_msg
	for len(b) >= unix.SizeofNlMsghdr {
		size, kind := int(binary.NativeEndian.Uint32(b)), binary.NativeEndian.Uint16(b[4:])
		if size < unix.SizeofNlMsghdr+4 || size > len(b) {
			return false, unix.EBADMSG
		}
		m := b[unix.SizeofNlMsghdr:size]
		if kind == unix.NLMSG_DONE || kind == unix.NLMSG_ERROR {
			if code := int32(binary.NativeEndian.Uint32(m)); code < 0 {
				return false, unix.Errno(-code)
			}
			return true, nil
		}
		if len(m) < messageSize {
			return false, unix.EBADMSG
		}
		endpoint := func(port, address int) netip.AddrPort {
			ip := netip.AddrFrom16([16]byte(m[address:])).Unmap()
			if m[0] == unix.AF_INET {
				ip = netip.AddrFrom4([4]byte(m[address:]))
			}
			return netip.AddrPortFrom(ip, binary.BigEndian.Uint16(m[port:]))
		}
		visit(socket{endpoint(4, 8), endpoint(6, 24), m[1], time.Duration(binary.NativeEndian.Uint32(m[52:])) * time.Millisecond})
		b = b[min(len(b), (size+3)&^3):]
	}
	return false, nil
}
