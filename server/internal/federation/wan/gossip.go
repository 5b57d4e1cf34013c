package wan

import (
	"encoding/binary"
	"io"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

const (
	packetQueue = 64 // per peer; further packets are dropped, as with UDP
	// packetIdle is how long an incoming packet connection may be silent.
	packetIdle = 5 * time.Minute
)

// Gossip returns a memberlist transport that uses TLS connections for packets too. The
// WAN pool therefore needs no further port, and only members can take part in it.
func (n *Network) Gossip() memberlist.NodeAwareTransport {
	t := &transport{
		network: n, streams: n.Listen(streamProtocol), packets: n.Listen(packetProtocol),
		received: make(chan *memberlist.Packet), queues: map[string]chan []byte{},
	}
	go func() {
		for c, err := t.packets.Accept(); err == nil; c, err = t.packets.Accept() {
			go t.receive(c)
		}
	}()
	return t
}

type transport struct {
	network          *Network
	streams, packets *Listener
	received         chan *memberlist.Packet

	mu     sync.Mutex // guards all below
	self   string
	queues map[string]chan []byte // by peer address
}

func (t *transport) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.self = net.JoinHostPort(ip, strconv.Itoa(port))
	return net.ParseIP(ip), port, nil
}

func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.received }
func (t *transport) StreamCh() <-chan net.Conn           { return t.streams.queue }

func (t *transport) Shutdown() error {
	t.streams.close()
	return t.packets.Close()
}

func (t *transport) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	return t.DialTimeout(to.Addr, timeout)
}

func (t *transport) DialTimeout(to string, _ time.Duration) (net.Conn, error) {
	return t.streams.connect(t.network, target{protocol: streamProtocol, address: to})
}

func (t *transport) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	return t.WriteTo(b, to.Addr)
}

func (t *transport) WriteTo(b []byte, to string) (time.Time, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	queue := t.queues[to]
	if queue == nil {
		queue = make(chan []byte, packetQueue)
		queue <- frame([]byte(t.self))
		t.queues[to] = queue
		go t.send(to, queue)
	}
	select {
	case queue <- frame(b):
	default:
	}
	return time.Now(), nil
}

// send writes the queued frames until the connection fails. The next packet starts another.
func (t *transport) send(to string, queue <-chan []byte) {
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(t.queues, to)
	}()
	c, err := t.packets.connect(t.network, target{protocol: packetProtocol, address: to})
	if err != nil {
		return
	}
	defer c.Close()
	for err == nil {
		select {
		case <-t.packets.closed:
			return
		case b := <-queue:
			if err = c.SetWriteDeadline(time.Now().Add(dialTimeout)); err == nil {
				_, err = c.Write(b)
			}
		}
	}
}

// receive reads the sender's address, and then packets.
func (t *transport) receive(c net.Conn) {
	defer c.Close()
	from, err := readFrame(c)
	for err == nil {
		var b []byte
		if b, err = readFrame(c); err == nil {
			select {
			case t.received <- &memberlist.Packet{Buf: b, From: address(from), Timestamp: time.Now()}:
			case <-t.packets.closed:
			}
		}
	}
}

func frame(b []byte) []byte {
	return append(binary.BigEndian.AppendUint16(nil, uint16(len(b))), b...)
}

func readFrame(c net.Conn) ([]byte, error) {
	var size uint16
	if err := c.SetReadDeadline(time.Now().Add(packetIdle)); err != nil {
		return nil, err
	}
	if err := binary.Read(c, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	b := make([]byte, size)
	_, err := io.ReadFull(c, b)
	return b, err
}
