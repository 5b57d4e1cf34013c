package http1

import (
	"io"
	"net"
	"testing"
)

func TestOnlyACloseBeforeTheRequestProvesThatItWasNotRead(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	for _, read := range []int64{0, 1, 7} {
		socket, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		server, err := l.Accept()
		c := NewConn(socket, socket, nil)
		if err != nil || !c.Idle() {
			t.Fatal("a new connection is not idle", err)
		}
		if read == 0 {
			_ = server.Close()
		}
		n, _ := io.WriteString(c, "request")
		_, _ = io.CopyN(io.Discard, server, read)
		_ = server.Close()
		if err := c.AwaitResponse(); err == nil || c.Idle() || c.ClosedBefore(int64(n)) != (read == 0) {
			t.Errorf("the server read %d bytes: %v, closed before: %t", read, err, c.ClosedBefore(int64(n)))
		}
		_ = c.Close()
	}
}
