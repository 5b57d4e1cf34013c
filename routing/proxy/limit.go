package proxy

import (
	"sync"
	"syscall"
	"time"

	"github.com/forestall/forestall/routing/internal/quota"
)

// atLimit is the reason for refusing a client above the limits.
const atLimit = "limit"

const (
	// maxStalledStreams limits the HTTP/2 streams whose reader has taken nothing for stalledAfter. Each
	// holds up to streamWindow bytes in the agent, whereas the kernel holds the data of a connection.
	maxStalledStreams = 1024
	stalledAfter      = time.Second
)

// defaultMaxConns gives one group up to 16384 connections. Each needs two file descriptors, and a fifth of
// those remain for idle backend connections and the rest of the agent.
func defaultMaxConns() int {
	const wanted = 20480
	var files syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files) != nil {
		return wanted
	}
	return int(min(wanted, files.Cur/5*2))
}

// slot is the share of MaxConns that a client connection takes. It covers one request at a time, and belongs
// to the group of the latest one. Each further request needs its own, because it may open a backend connection.
type slot struct {
	pool *quota.Pool

	mu      sync.Mutex     // guards the fields below
	account *quota.Account // nil once the connection has ended
	busy    bool
}

// enter reports whether rt has room for a request, and whether that has taken an extra slot. If so, leave must follow.
func (s *slot) enter(rt *route) (extra, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.busy || s.account == nil {
		return true, s.pool.Take(&rt.slots)
	}
	if s.account == &rt.slots || s.pool.Move(s.account, &rt.slots) {
		s.account, s.busy = &rt.slots, true
	}
	return false, s.busy
}

func (s *slot) leave(rt *route, extra bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if extra {
		s.pool.Return(&rt.slots)
	} else {
		s.busy = false
	}
}

func (s *slot) free() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pool.Return(s.account)
	s.account = nil
}

// stallWatch charges one direction of an HTTP/2 stream to its group while its reader takes nothing.
type stallWatch struct {
	rt     *route
	exceed func() // ends the stream if the group has too many of them

	mu               sync.Mutex // guards the fields below
	timer            *time.Timer
	blocked, charged bool
}

// set records whether data waits for the reader. w may be nil.
func (w *stallWatch) set(blocked bool) {
	if w == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	switch w.blocked = blocked; {
	case blocked && w.timer == nil:
		w.timer = time.AfterFunc(stalledAfter, w.charge)
	case blocked:
		w.timer.Reset(stalledAfter)
	case w.charged:
		w.rt.p.stalled.Return(&w.rt.stalled)
		w.charged = false
	case w.timer != nil:
		w.timer.Stop()
	}
}

func (w *stallWatch) charge() {
	w.mu.Lock()
	w.charged = w.charged || w.blocked && w.rt.p.stalled.Take(&w.rt.stalled)
	exceeds := w.blocked && !w.charged
	w.mu.Unlock()
	if exceeds {
		w.exceed()
	}
}
