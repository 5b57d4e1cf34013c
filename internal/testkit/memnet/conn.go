package memnet

import (
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"
)

// window bounds the bytes a stream holds in one direction; a writer beyond it
// blocks until the reader takes some or its deadline passes.
const window = 256 << 10

// conn is one end of a stream.
type conn struct {
	host          *Host
	local, remote Addr
	in, out       *half
}

func pipe(a, b *Host, la, lb Addr) (*conn, *conn) {
	ab := newHalf(a.net, a.name, b.name)
	ba := newHalf(a.net, b.name, a.name)
	ca := &conn{host: a, local: la, remote: lb, in: ba, out: ab}
	cb := &conn{host: b, local: lb, remote: la, in: ab, out: ba}
	for _, c := range []*conn{ca, cb} {
		c.host.mu.Lock()
		c.host.conns[c] = struct{}{}
		c.host.mu.Unlock()
	}
	return ca, cb
}

func (c *conn) Read(p []byte) (int, error) { return c.in.read(p) }

// Write sends p. If the peer has closed, data is silently lost until the close arrives
// here.
func (c *conn) Write(p []byte) (int, error) {
	n, err := c.out.write(p)
	if errors.Is(err, syscall.EPIPE) && !c.in.eofArrived() {
		return len(p), nil
	}
	return n, err
}

func (c *conn) LocalAddr() net.Addr  { return c.local }
func (c *conn) RemoteAddr() net.Addr { return c.remote }

// Close delivers pending data and then EOF. The peer's writes fail once the close
// arrives.
func (c *conn) Close() error { return c.close(io.EOF) }

// CloseWrite closes only the sending direction.
func (c *conn) CloseWrite() error { c.out.finish(io.EOF); return nil }

// abort closes with a reset.
func (c *conn) abort() { _ = c.close(syscall.ECONNRESET) }

func (c *conn) close(why error) error {
	c.host.mu.Lock()
	delete(c.host.conns, c)
	c.host.mu.Unlock()
	c.in.shutRead()
	c.out.finish(why)
	return nil
}

func (c *conn) SetDeadline(t time.Time) error {
	_ = c.SetReadDeadline(t)
	return c.SetWriteDeadline(t)
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.setDeadline(&c.in.readBy, t)
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.out.setDeadline(&c.out.writeBy, t)
	return nil
}

// half is one direction of a stream: a queue of segments, each due at a time.
type half struct {
	net      *Network
	from, to string

	mu       sync.Mutex // guards all below
	cond     *sync.Cond
	queue    []segment
	size     int       // bytes in queue
	last     time.Time // due time of the newest segment: order is kept
	finished bool      // the writer has closed
	shut     bool      // the reader has closed
	readBy   deadline
	writeBy  deadline
}

// segment is data in transit, or the end of the stream if err is set. A parked segment waits
// for its link to heal.
type segment struct {
	data   []byte
	err    error
	due    time.Time
	parked bool
}

type deadline struct {
	at    time.Time
	timer *time.Timer
}

func (d deadline) passed() bool { return !d.at.IsZero() && !time.Now().Before(d.at) }

func newHalf(n *Network, from, to string) *half {
	h := &half{net: n, from: from, to: to}
	h.cond = sync.NewCond(&h.mu)
	n.mu.Lock()
	n.streams[h] = struct{}{}
	n.mu.Unlock()
	return h
}

func (h *half) read(p []byte) (int, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for {
		switch {
		case h.shut:
			return 0, net.ErrClosed
		case h.readBy.passed():
			return 0, os.ErrDeadlineExceeded
		case len(h.queue) > 0 && !h.queue[0].parked && !time.Now().Before(h.queue[0].due):
			s := &h.queue[0]
			if s.err != nil {
				return 0, s.err // the end stays at the head
			}
			n := copy(p, s.data)
			if s.data = s.data[n:]; len(s.data) == 0 {
				h.queue = h.queue[1:]
			}
			h.size -= n
			h.cond.Broadcast()
			return n, nil
		}
		h.cond.Wait()
	}
}

// eofArrived reports whether the stream's end has reached the reader, or the reader has
// closed.
func (h *half) eofArrived() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.shut || slices.ContainsFunc(h.queue, func(s segment) bool {
		return s.err != nil && !s.parked && !time.Now().Before(s.due)
	})
}

func (h *half) write(p []byte) (int, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	sent := 0
	for sent < len(p) || len(p) == 0 {
		switch {
		case h.finished:
			return sent, net.ErrClosed
		case h.shut:
			return sent, syscall.EPIPE
		case h.writeBy.passed():
			return sent, os.ErrDeadlineExceeded
		case h.size < window:
			n := min(len(p)-sent, window-h.size)
			if n == 0 {
				return sent, nil
			}
			h.send(segment{data: append([]byte(nil), p[sent:sent+n]...)})
			sent += n
			continue
		}
		h.cond.Wait()
	}
	return sent, nil
}

// send queues s with its due time. Callers hold mu.
func (h *half) send(s segment) {
	h.schedule(&s)
	h.queue = append(h.queue, s)
	h.size += len(s.data)
	h.cond.Broadcast()
}

// schedule gives s its due time, or parks it. Callers hold mu.
func (h *half) schedule(s *segment) {
	delay, lost, cut := h.net.sampleLink(h.from, h.to)
	if lost {
		delay += retransmit
	}
	s.parked = cut
	s.due = time.Now().Add(delay)
	if s.due.Before(h.last) {
		s.due = h.last
	}
	if cut {
		return
	}
	h.last = s.due
	if wait := time.Until(s.due); wait > 0 {
		time.AfterFunc(wait, h.wake)
	}
}

func (h *half) wake() {
	h.mu.Lock()
	h.cond.Broadcast()
	h.mu.Unlock()
}

// relink parks or reschedules the queued segments after a change of the link.
func (h *half) relink() {
	h.mu.Lock()
	defer h.mu.Unlock()
	_, _, cut := h.net.sampleLink(h.from, h.to)
	for i := range h.queue {
		switch s := &h.queue[i]; {
		case cut && s.due.After(time.Now()):
			s.parked = true
		case !cut && s.parked:
			h.schedule(s)
		}
	}
	h.cond.Broadcast()
}

func (h *half) finish(why error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.finished {
		return
	}
	h.finished = true
	if why != io.EOF { // a reset discards unread data
		h.queue, h.size = nil, 0
	}
	h.send(segment{err: why})
	h.forget()
}

func (h *half) shutRead() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.shut = true
	h.queue, h.size = nil, 0
	h.cond.Broadcast()
	h.forget()
}

// forget drops h from the network once both ends have closed. Callers hold mu.
func (h *half) forget() {
	if h.finished && h.shut {
		n := h.net
		n.mu.Lock()
		delete(n.streams, h)
		n.mu.Unlock()
	}
}

func (h *half) setDeadline(d *deadline, t time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if d.timer != nil {
		d.timer.Stop()
	}
	d.at, d.timer = t, nil
	if wait := time.Until(t); !t.IsZero() && wait > 0 {
		d.timer = time.AfterFunc(wait, h.wake)
	}
	h.cond.Broadcast()
}
