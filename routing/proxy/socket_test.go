package proxy

import (
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/internal/net/listeners"
)

func TestAcceptedSocketsInheritKeepAlive(t *testing.T) {
	l, err := listeners.TCP("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	c, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	f, err := c.(*net.TCPConn).File()
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	on, _ := unix.GetsockoptInt(int(f.Fd()), unix.SOL_SOCKET, unix.SO_KEEPALIVE)
	idle, _ := unix.GetsockoptInt(int(f.Fd()), unix.IPPROTO_TCP, unix.TCP_KEEPIDLE)
	if on != 1 || idle != listeners.KeepAliveSeconds {
		t.Errorf("keep-alive %d after %d s", on, idle)
	}
}
