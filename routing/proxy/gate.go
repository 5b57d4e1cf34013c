package proxy

import (
	"context"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"
)

// gate lets logins at one server begin. To a database a login is dear, and after a
// failover all clients come at once: what all of them begin together, none may end
// before its caller gives up, who then begins anew. How many may is found out as in
// TCP Vegas (Brakmo, O'Malley, Peterson, SIGCOMM 1994): more as long as a login
// takes hardly longer than the shortest, fewer when it takes a multiple; and each
// minute from the beginning, as BBR does, because the shortest may not be true any
// more. Who came last is next: who came first is about to give up (Maurer, Fail at
// Scale, ACM Queue 2015, "adaptive LIFO"). docs/adr/0042.
type gate struct {
	mu    sync.Mutex // guards all below
	busy  int        // that have begun, and not ended
	limit int
	best  time.Duration // the shortest login since
	since time.Time
	queue []chan struct{} // closed when it is that one's turn
}

const (
	leastLogins = 4 // at once
	mostLogins  = 256
	// loginFor is how long a login counts at most: a server that hangs in some
	// must not keep out all others.
	loginFor = 500 * time.Millisecond
	lookFor  = time.Second // whether who waits has left
)

// turn is the right to log in, until it is ended.
type turn struct {
	g     *gate
	began time.Time
	once  sync.Once
	late  *time.Timer
}

// enter waits for a turn of login, if that is not nil; nil: ctx ended before it came,
// or login has left.
func (g *gate) enter(ctx context.Context, login net.Conn) *turn {
	g.mu.Lock()
	if now := time.Now(); now.Sub(g.since) > time.Minute {
		g.limit, g.best, g.since = leastLogins, 0, now
	}
	if g.busy < g.limit && len(g.queue) == 0 {
		g.busy++
		g.mu.Unlock()
		return g.begin()
	}
	mine := make(chan struct{})
	g.queue = append(g.queue, mine)
	g.mu.Unlock()
	look := time.NewTicker(lookFor)
	defer look.Stop()
	for here := true; here; {
		select {
		case <-mine:
			return g.begin()
		case <-ctx.Done():
			here = false
		case <-look.C: // who came first may never have a turn, and must not wait here for ever
			here = login == nil || !left(login)
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if i := slices.Index(g.queue, mine); i >= 0 {
		g.queue = slices.Delete(g.queue, i, i+1)
	} else { // its turn came at that moment
		g.busy--
		g.call()
	}
	return nil
}

func (g *gate) begin() *turn {
	t := &turn{g: g, began: time.Now()}
	t.late = time.AfterFunc(loginFor, func() { t.release(true) })
	return t
}

// end gives the turn back; said: the login has come to its end, good or bad, so
// that how long it took says something. It may be called again, and on nil.
func (t *turn) end(said bool) {
	if t == nil {
		return
	}
	t.late.Stop()
	t.release(said)
}

// release frees the turn once. It does not use t.late, which can fire before it is assigned.
func (t *turn) release(said bool) {
	t.once.Do(func() {
		t.g.mu.Lock()
		defer t.g.mu.Unlock()
		if said {
			t.g.learn(time.Since(t.began))
		}
		t.g.busy--
		t.g.call()
	})
}

// learn makes the limit fit how long a login took; g.mu is held.
func (g *gate) learn(took time.Duration) {
	if g.best == 0 || took < g.best {
		g.best = took
	}
	switch {
	case took > 4*g.best:
		g.limit = max(leastLogins, g.limit-1-g.limit/8)
	case took <= g.best*3/2 && g.busy >= g.limit: // else the limit was not what held them up
		g.limit = min(mostLogins, g.limit+1)
	}
}

// call gives as many their turn as may have it; g.mu is held.
func (g *gate) call() {
	for g.busy < g.limit && len(g.queue) > 0 {
		last := len(g.queue) - 1
		close(g.queue[last])
		g.queue = g.queue[:last]
		g.busy++
	}
}

// left reports whether a client that is owed an answer has closed its connection:
// nobody is to be logged in who is not there any more.
func left(client net.Conn) bool {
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
