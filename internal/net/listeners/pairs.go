package listeners

import (
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

const maxPacket = 128 << 10

// Pair is a client's connection, and the one to the resource that it is relayed to.
type Pair struct {
	Group, Resource string
	Client, Backend *net.TCPConn
}

// Send shares both connections over a packet socket.
func (p Pair) Send(to *net.UnixConn) error {
	return send(to, p.Group+" "+p.Resource, nil, p.Client, p.Backend)
}

// ReceivePairs calls adopt for each pair that arrives, and other for each packet without one, until the sender
// has closed the socket.
func ReceivePairs(from *net.UnixConn, adopt func(Pair), other func(packet string)) {
	for text := make([]byte, maxPacket); ; {
		label, conns, err := receive(from, text, net.FileConn)
		if label == "" {
			return
		}
		if len(conns) == 0 {
			other(label)
			continue
		}
		var p Pair
		if p.Group, p.Resource, _ = strings.Cut(label, " "); err == nil && len(conns) == 2 {
			p.Client, _ = conns[0].(*net.TCPConn)
			p.Backend, _ = conns[1].(*net.TCPConn)
		}
		if p.Client != nil && p.Backend != nil {
			adopt(p)
			continue
		}
		for _, c := range conns { // the process lacks file descriptors
			_ = c.Close()
		}
	}
}

// send writes one packet with a label, the descriptors fds, and those of sockets.
func send(to *net.UnixConn, label string, fds []int, sockets ...syscall.Conn) error {
	if len(sockets) == 0 {
		_, _, err := to.WriteMsgUnix([]byte(label), unix.UnixRights(fds...), nil)
		return err
	}
	raw, err := sockets[0].SyscallConn()
	if err != nil {
		return err
	}
	closed := raw.Control(func(fd uintptr) { err = send(to, label, append(fds, int(fd)), sockets[1:]...) })
	return errors.Join(closed, err)
}

// receive reads one packet into text, and opens its sockets. The label is empty if there is no packet.
func receive[S io.Closer](from *net.UnixConn, text []byte, open func(*os.File) (S, error)) (label string, sockets []S, err error) {
	rights := make([]byte, unix.CmsgSpace(8))
	n, size, _, _, err := from.ReadMsgUnix(text, rights)
	if err != nil {
		return "", nil, err
	}
	messages, err := unix.ParseSocketControlMessage(rights[:size])
	var fds []int
	if len(messages) > 0 {
		fds, err = unix.ParseUnixRights(&messages[0])
	}
	for _, fd := range fds {
		f := os.NewFile(uintptr(fd), "socket")
		s, failed := open(f)
		if err = errors.Join(err, failed, f.Close()); failed == nil {
			sockets = append(sockets, s)
		}
	}
	return string(text[:n]), sockets, err
}
