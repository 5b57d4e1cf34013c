package gossip

import (
	"log/slog"
	"net"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/memberlist"
)

// busyTransport receives traffic while it shuts down. Like memberlist.NetTransport,
// it returns from Shutdown only after that traffic has been consumed.
type busyTransport struct {
	memberlist.NodeAwareTransport
	packets chan *memberlist.Packet
	streams chan net.Conn
	conn    net.Conn
}

func (b busyTransport) PacketCh() <-chan *memberlist.Packet { return b.packets }
func (b busyTransport) StreamCh() <-chan net.Conn           { return b.streams }

func (b busyTransport) Shutdown() error {
	b.packets <- &memberlist.Packet{From: b.conn.RemoteAddr()}
	b.streams <- b.conn
	return nil
}

func TestShutdownDiscardsTrafficInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		local, remote := net.Pipe()
		inner := busyTransport{packets: make(chan *memberlist.Packet), streams: make(chan net.Conn), conn: local}
		if err := screen(inner, slog.New(slog.DiscardHandler)).Shutdown(); err != nil {
			t.Fatal(err)
		}
		if _, err := remote.Write([]byte{0}); err == nil {
			t.Error("the incoming connection was left open")
		}
	})
}
