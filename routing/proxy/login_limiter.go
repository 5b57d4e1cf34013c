package proxy

import (
	"context"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"
)

// loginLimiter limits the concurrent logins at one server. Logins are expensive for a
// database, and after a failover all clients connect at once. Without a limit, every login
// could time out and be retried.
//
// The limit adapts as in TCP Vegas (Brakmo, O'Malley, Peterson, SIGCOMM 1994). It grows while
// logins take little longer than the fastest one, and shrinks when they take several times as
// long. As in BBR, it is reset every minute, because the fastest time may be outdated. The
// queue is LIFO, because the oldest client is the most likely to time out (Maurer, Fail at
// Scale, ACM Queue 2015, "adaptive LIFO"). See docs/adr/0042.
type loginLimiter struct {
	mu    sync.Mutex // guards the fields below
	busy  int        // logins in progress
	limit int
	best  time.Duration // the fastest login since the last reset
	since time.Time
	queue []chan struct{} // each is closed when its client is admitted
}

const (
	minLogins = 4 // concurrent logins
	maxLogins = 256
	// loginSlotTimeout is the longest time that a login holds a slot, so that hung logins cannot
	// block all others.
	loginSlotTimeout        = 500 * time.Millisecond
	disconnectCheckInterval = time.Second // how often a queued client is checked for a disconnect
)

// loginSlot is the permission for one login. It is held until end is called or it times out.
type loginSlot struct {
	g     *loginLimiter
	began time.Time
	once  sync.Once
	late  *time.Timer
}

// enter waits for a slot. It returns nil if ctx ends first, or if the client connection login,
// which may be nil, is closed.
func (g *loginLimiter) enter(ctx context.Context, login net.Conn) *loginSlot {
	g.mu.Lock()
	if now := time.Now(); now.Sub(g.since) > time.Minute {
		g.limit, g.best, g.since = minLogins, 0, now
	}
	if g.busy < g.limit && len(g.queue) == 0 {
		g.busy++
		g.mu.Unlock()
		return g.begin()
	}
	mine := make(chan struct{})
	g.queue = append(g.queue, mine)
	g.mu.Unlock()
	look := time.NewTicker(disconnectCheckInterval)
	defer look.Stop()
	for here := true; here; {
		select {
		case <-mine:
			return g.begin()
		case <-ctx.Done():
			here = false
		case <-look.C: // in a LIFO queue an old client may never be admitted, so drop it once it has disconnected
			here = login == nil || !disconnected(login)
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if i := slices.Index(g.queue, mine); i >= 0 {
		g.queue = slices.Delete(g.queue, i, i+1)
	} else { // it was admitted at the same moment
		g.busy--
		g.admitQueued()
	}
	return nil
}

func (g *loginLimiter) begin() *loginSlot {
	t := &loginSlot{g: g, began: time.Now()}
	t.late = time.AfterFunc(loginSlotTimeout, func() { t.release(true) })
	return t
}

// end releases the slot. completed reports that the login finished, with or without an error,
// so that its duration is a valid sample. end may be called repeatedly, and on nil.
func (t *loginSlot) end(completed bool) {
	if t == nil {
		return
	}
	t.late.Stop()
	t.release(completed)
}

// release frees the slot once. It does not use t.late, which can fire before it is assigned.
func (t *loginSlot) release(completed bool) {
	t.once.Do(func() {
		t.g.mu.Lock()
		defer t.g.mu.Unlock()
		if completed {
			t.g.adjustLimit(time.Since(t.began))
		}
		t.g.busy--
		t.g.admitQueued()
	})
}

// adjustLimit updates the limit from the duration of one login. The caller holds g.mu.
func (g *loginLimiter) adjustLimit(took time.Duration) {
	if g.best == 0 || took < g.best {
		g.best = took
	}
	switch {
	case took > 4*g.best:
		g.limit = max(minLogins, g.limit-1-g.limit/8)
	case took <= g.best*3/2 && g.busy >= g.limit: // grow only if the limit was reached
		g.limit = min(maxLogins, g.limit+1)
	}
}

// admitQueued admits queued clients up to the limit. The caller holds g.mu.
func (g *loginLimiter) admitQueued() {
	for g.busy < g.limit && len(g.queue) > 0 {
		last := len(g.queue) - 1
		close(g.queue[last])
		g.queue = g.queue[:last]
		g.busy++
	}
}

// disconnected reports whether a waiting client has closed its connection, so that its login
// can be skipped.
func disconnected(client net.Conn) bool {
	c, ok := transport(client).(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return true
	}
	gone := false
	err = raw.Read(func(fd uintptr) bool {
		n, _, err := syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
		gone = n == 0 && err == nil || err != nil && err != syscall.EAGAIN && err != syscall.EINTR
		return true
	})
	return gone || err != nil
}
