package wan

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
)

// Listener accepts the connections of one protocol. Closing it also closes them.
type Listener struct {
	name   string // the TLS server name that peers must send
	queue  chan net.Conn
	closed chan struct{}
	close  func()
}

// Listen returns the listener for a protocol, and replaces any earlier one.
func (n *Network) Listen(protocol string) *Listener { return n.listen(protocol, "") }

func (n *Network) listen(protocol, name string) *Listener {
	l := &Listener{name: name, queue: make(chan net.Conn), closed: make(chan struct{})}
	l.close = sync.OnceFunc(func() { close(l.closed) })
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.listeners == nil {
		n.listeners = map[string]*Listener{}
	}
	n.listeners[protocol] = l
	return l
}

// Accept implements net.Listener.
func (l *Listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.queue:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (l *Listener) Close() error { l.close(); return nil }

// Addr implements net.Listener.
func (*Listener) Addr() net.Addr { return address("wan") }

type address string

func (address) Network() string  { return "tcp" }
func (a address) String() string { return string(a) }

// conn is a WAN connection that is closed when its Listener is closed.
type conn struct {
	net.Conn
	datacenter string
	closed     chan struct{}
	close      func() error
}

func (c *conn) Close() error         { return c.close() }
func (c *conn) RemoteAddr() net.Addr { return peerAddress{c.Conn.RemoteAddr(), c.datacenter} }

func (l *Listener) own(inner *tls.Conn, datacenter string) *conn {
	c := &conn{Conn: inner, datacenter: datacenter, closed: make(chan struct{})}
	c.close = sync.OnceValue(func() error {
		defer close(c.closed)
		return inner.NetConn().Close() // a TLS close could wait for an unreachable peer
	})
	go func() {
		select {
		case <-l.closed:
			_ = c.Close()
		case <-c.closed:
		}
	}()
	return c
}

// connect dials a WAN connection that is closed when l is closed.
func (l *Listener) connect(n *Network, to target) (net.Conn, error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		select {
		case <-l.closed:
			cancel()
		case <-ctx.Done():
		}
	}()
	c, err := n.dial(ctx, to)
	if err != nil {
		return nil, err
	}
	return l.own(c, to.datacenter), nil
}
