package memnet

import (
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// inbox bounds the packets a socket holds; more are dropped and counted.
const inbox = 1024

// PacketConn is a packet socket (net.PacketConn).
type PacketConn struct {
	host    *Host
	addr    Addr
	queue   chan packet
	closed  chan struct{}
	once    sync.Once
	dropped atomic.Uint64

	mu     sync.Mutex // guards readBy
	readBy time.Time
}

type packet struct {
	data []byte
	from Addr
}

// ListenPacket opens a packet socket; port 0 takes a free one.
func (h *Host) ListenPacket(port int) (*PacketConn, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	port = h.port(port)
	if _, taken := h.packets[port]; taken {
		return nil, fmt.Errorf("memnet: listen for packets on %s: %w", Addr{h.name, port}, syscall.EADDRINUSE)
	}
	p := &PacketConn{host: h, addr: Addr{h.name, port}, queue: make(chan packet, inbox), closed: make(chan struct{})}
	h.packets[port] = p
	return p, nil
}

// Dropped counts packets that found the queue full.
func (p *PacketConn) Dropped() uint64 { return p.dropped.Load() }

// ReadFrom waits for a packet.
func (p *PacketConn) ReadFrom(b []byte) (int, net.Addr, error) {
	p.mu.Lock()
	by := p.readBy
	p.mu.Unlock()
	var late <-chan time.Time
	if !by.IsZero() {
		t := time.NewTimer(time.Until(by))
		defer t.Stop()
		late = t.C
	}
	select {
	case <-p.closed:
		return 0, nil, net.ErrClosed
	case <-late:
		return 0, nil, os.ErrDeadlineExceeded
	case m := <-p.queue:
		return copy(b, m.data), m.from, nil
	}
}

// WriteTo sends a packet. Packet loss is not reported as an error.
func (p *PacketConn) WriteTo(b []byte, to net.Addr) (int, error) {
	select {
	case <-p.closed:
		return 0, net.ErrClosed
	default:
	}
	dest, port, err := p.host.net.find(to.String())
	if err != nil {
		return 0, err
	}
	if p.host.isReplaced() {
		return len(b), nil
	}
	m := packet{data: append([]byte(nil), b...), from: p.addr}
	p.host.net.sendPacket(p.host.name, dest, port, m)
	if p.host.net.duplicates(p.host.name, dest.name) {
		p.host.net.sendPacket(p.host.name, dest, port, m)
	}
	return len(b), nil
}

// sendPacket delivers one packet to its port, unless the link drops it.
func (n *Network) sendPacket(from string, to *Host, port int, m packet) {
	switch delay, lost, cut := n.sampleLink(from, to.name); {
	case lost || cut:
	case delay <= 0:
		to.deliver(port, m)
	default:
		time.AfterFunc(delay, func() { to.deliver(port, m) })
	}
}

func (h *Host) deliver(port int, m packet) {
	h.mu.Lock()
	p := h.packets[port]
	h.mu.Unlock()
	if p == nil {
		return
	}
	select {
	case p.queue <- m:
	default:
		p.dropped.Add(1)
	}
}

// Close frees the port.
func (p *PacketConn) Close() error {
	p.once.Do(func() {
		p.host.mu.Lock()
		if p.host.packets[p.addr.Port] == p {
			delete(p.host.packets, p.addr.Port)
		}
		p.host.mu.Unlock()
		close(p.closed)
	})
	return nil
}

// LocalAddr is the socket's own address.
func (p *PacketConn) LocalAddr() net.Addr { return p.addr }

// SetDeadline is SetReadDeadline: writes never wait.
func (p *PacketConn) SetDeadline(t time.Time) error { return p.SetReadDeadline(t) }

// SetReadDeadline sets the deadline for future reads.
func (p *PacketConn) SetReadDeadline(t time.Time) error {
	p.mu.Lock()
	p.readBy = t
	p.mu.Unlock()
	return nil
}

// SetWriteDeadline does nothing: writes never wait.
func (*PacketConn) SetWriteDeadline(time.Time) error { return nil }
