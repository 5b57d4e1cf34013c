package memnet

import (
	"context"
	"fmt"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// backlog bounds connections not yet accepted; when full, a dial is refused.
const backlog = 128

// Host is one machine. All methods may be called concurrently.
type Host struct {
	net  *Network
	name string
	ip   net.IP

	mu        sync.Mutex // guards all below
	listeners map[int]*listener
	packets   map[int]*PacketConn
	conns     map[*conn]struct{}
	nextPort  int
	dead      bool // replaced by Reborn
}

// Name returns the host's name.
func (h *Host) Name() string { return h.name }

// IP returns the host's IP address.
func (h *Host) IP() net.IP { return h.ip }

// Listen opens a stream listener; port 0 takes a free one.
func (h *Host) Listen(port int) (net.Listener, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	port = h.port(port)
	if _, taken := h.listeners[port]; taken {
		return nil, fmt.Errorf("memnet: listen on %s: %w", Addr{h.name, port}, syscall.EADDRINUSE)
	}
	l := &listener{host: h, addr: Addr{h.name, port}, queue: make(chan *conn, backlog), closed: make(chan struct{})}
	h.listeners[port] = l
	return l, nil
}

func (h *Host) port(want int) int {
	if want == 0 {
		h.nextPort++
		return h.nextPort
	}
	return want
}

// Dial connects within timeout; 0 means no timeout.
func (h *Host) Dial(addr string, timeout time.Duration) (net.Conn, error) {
	ctx := context.Background()
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	return h.DialContext(ctx, "mem", addr)
}

// DialContext has the signature of net.Dialer's. A cut link is dialled until
// ctx ends; a host without a listener refuses after one round trip.
func (h *Host) DialContext(ctx context.Context, _, addr string) (net.Conn, error) {
	to, port, err := h.net.find(addr)
	if err != nil {
		return nil, err
	}
	// Simulate the SYN and the SYN-ACK. A lost one is retransmitted after a second, as in TCP.
	for _, leg := range [][2]string{{h.name, to.name}, {to.name, h.name}} {
		for {
			delay, lost, cut := h.net.sampleLink(leg[0], leg[1])
			if lost || cut {
				delay = time.Second
			}
			if err := sleep(ctx, delay); err != nil {
				return nil, fmt.Errorf("memnet: dial %s from %s: %w", addr, h.name, os.ErrDeadlineExceeded)
			}
			if !lost && !cut {
				break
			}
		}
	}
	h.mu.Lock()
	h.nextPort++
	local := Addr{h.name, h.nextPort}
	h.mu.Unlock()
	here, there := pipe(h, to, local, Addr{to.name, port})
	if h.isReplaced() { // checked after pipe, so that a later crash closes the connection
		here.abort()
		there.abort()
		return nil, fmt.Errorf("memnet: dial %s from %s, which has restarted: %w", addr, h.name, syscall.ENETDOWN)
	}
	to.mu.Lock()
	l := to.listeners[port]
	if l != nil {
		select {
		case l.queue <- there:
		default:
			l = nil
		}
	}
	to.mu.Unlock()
	if l == nil {
		here.abort()
		there.abort()
		return nil, fmt.Errorf("memnet: dial %s from %s: %w", addr, h.name, syscall.ECONNREFUSED)
	}
	return here, nil
}

// sleep waits for d. It returns an error if ctx is done, even if d is 0.
func sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return ctx.Err()
	}
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-t.C:
		return nil
	}
}

// Crash simulates a killed process. It closes all the host's sockets, and peers see a
// reset. New sockets may be opened immediately.
func (h *Host) Crash() {
	h.mu.Lock()
	listeners, packets, conns := h.listeners, h.packets, h.conns
	h.listeners, h.packets, h.conns = map[int]*listener{}, map[int]*PacketConn{}, map[*conn]struct{}{}
	h.mu.Unlock()
	for _, l := range listeners {
		_ = l.Close()
	}
	for _, p := range packets {
		_ = p.Close()
	}
	for c := range conns {
		c.abort()
	}
}

// Reborn returns a new Host for a restart after a crash. The old Host is disconnected,
// which isolates any goroutines that still use it.
func (h *Host) Reborn() *Host {
	h.mu.Lock()
	h.dead = true
	next := h.net.host(h.name, h.ip)
	next.nextPort = h.nextPort
	h.mu.Unlock()
	h.net.mu.Lock()
	h.net.hosts[h.name], h.net.hosts[h.ip.String()] = next, next
	h.net.mu.Unlock()
	h.Crash()
	return next
}

// isReplaced reports whether Reborn has replaced h.
func (h *Host) isReplaced() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.dead
}

type listener struct {
	host   *Host
	addr   Addr
	queue  chan *conn
	closed chan struct{}
	once   sync.Once
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case <-l.closed:
		return nil, net.ErrClosed
	default:
	}
	select {
	case c := <-l.queue:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	l.once.Do(func() {
		l.host.mu.Lock()
		if l.host.listeners[l.addr.Port] == l {
			delete(l.host.listeners, l.addr.Port)
		}
		l.host.mu.Unlock()
		close(l.closed)
		for {
			select {
			case c := <-l.queue:
				c.abort()
			default:
				return
			}
		}
	})
	return nil
}

func (l *listener) Addr() net.Addr { return l.addr }
