package memnet

import (
	"net"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// Gossip is a memberlist transport on the simulated network. memberlist's own mock is
// unsuitable because a stopped peer blocks its senders.
type Gossip struct {
	host    *Host
	packets *PacketConn
	streams net.Listener
	in      chan *memberlist.Packet
	conns   chan net.Conn
	done    chan struct{}
	wg      sync.WaitGroup
	once    sync.Once
}

var _ memberlist.NodeAwareTransport = (*Gossip)(nil)

// Gossip opens port for memberlist. Shutdown, which memberlist calls, ends it.
func (h *Host) Gossip(port int) (*Gossip, error) {
	packets, err := h.ListenPacket(port)
	if err != nil {
		return nil, err
	}
	streams, err := h.Listen(packets.addr.Port)
	if err != nil {
		_ = packets.Close()
		return nil, err
	}
	g := &Gossip{
		host: h, packets: packets, streams: streams,
		in: make(chan *memberlist.Packet), conns: make(chan net.Conn), done: make(chan struct{}),
	}
	g.wg.Go(g.receive)
	g.wg.Go(g.accept)
	return g, nil
}

func (g *Gossip) receive() {
	buf := make([]byte, 65536)
	for {
		n, from, err := g.packets.ReadFrom(buf)
		if err != nil {
			return
		}
		p := &memberlist.Packet{Buf: append([]byte(nil), buf[:n]...), From: from, Timestamp: time.Now()}
		select {
		case g.in <- p:
		case <-g.done:
			return
		}
	}
}

func (g *Gossip) accept() {
	for {
		c, err := g.streams.Accept()
		if err != nil {
			return
		}
		select {
		case g.conns <- c:
		case <-g.done:
			_ = c.Close()
			return
		}
	}
}

// FinalAdvertiseAddr returns the host's IP address and the port.
func (g *Gossip) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return g.host.ip, g.packets.addr.Port, nil
}

// WriteTo sends a packet.
func (g *Gossip) WriteTo(b []byte, addr string) (time.Time, error) {
	host, port, err := g.host.net.find(addr)
	if err != nil {
		return time.Time{}, err
	}
	_, err = g.packets.WriteTo(b, Addr{host.name, port})
	return time.Now(), err
}

// WriteToAddress sends a packet.
func (g *Gossip) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	return g.WriteTo(b, a.Addr)
}

// PacketCh returns the channel of incoming packets.
func (g *Gossip) PacketCh() <-chan *memberlist.Packet { return g.in }

// DialTimeout opens a stream.
func (g *Gossip) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return g.host.Dial(addr, timeout)
}

// DialAddressTimeout opens a stream.
func (g *Gossip) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	return g.host.Dial(a.Addr, timeout)
}

// StreamCh returns the channel of incoming streams.
func (g *Gossip) StreamCh() <-chan net.Conn { return g.conns }

// Shutdown closes the port and waits for its goroutines.
func (g *Gossip) Shutdown() error {
	g.once.Do(func() {
		close(g.done)
		_ = g.packets.Close()
		_ = g.streams.Close()
	})
	g.wg.Wait()
	return nil
}
