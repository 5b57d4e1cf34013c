package consensus

import (
	"sync"
	"sync/atomic"
	"time"
)

// A raft leader with a hung disk never steps down, because heartbeats are independent of log
// writes (raft#503). The watchdog therefore times each log write. While one exceeds the limit,
// the transport sends no appends or heartbeats, so that the other servers elect a new leader.
//
// If every disk is slow, stepping down does not help and would repeat forever. The limit
// therefore doubles each time that a stall ends the leadership, up to a factor of stallGrowth.
// It halves after decayAfter in which no write took a quarter of it. It resets immediately if
// another leader commits, which shows that only the local disk is slow.
const (
	stallGrowth = 16
	decayAfter  = time.Minute
)

// watchdog detects stalled log writes. onStall runs before replication is suspended, and
// reports whether that ends the leadership. onResume runs after replication has resumed.
// Neither may call the watchdog.
type watchdog struct {
	base     time.Duration
	onStall  func(limit time.Duration) bool
	onResume func()
	overdue  atomic.Bool

	mu      sync.Mutex // guards all below; held across onStall and onResume, so that they alternate
	limit   time.Duration
	since   time.Time     // when limit last changed or was reviewed
	slowest time.Duration // slowest write since then
	stalled int           // number of unfinished writes over the limit
}

func newWatchdog(limit time.Duration, onShut func(time.Duration) bool, onOpen func()) *watchdog {
	return &watchdog{base: limit, limit: limit, onStall: onShut, onResume: onOpen}
}

// isStalled reports whether a write is overdue.
func (w *watchdog) isStalled() bool { return w.overdue.Load() }

// begin starts timing a write. The caller must call done when the write ends.
func (w *watchdog) begin() (done func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	start := time.Now()
	w.decayLimit(start)
	finished, late := false, false
	timer := time.AfterFunc(w.limit, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if finished {
			return
		}
		late = true
		if w.stalled++; w.stalled == 1 {
			lost := w.onStall(w.limit)
			w.overdue.Store(true)
			if lost && w.limit < stallGrowth*w.base {
				w.limit, w.since, w.slowest = 2*w.limit, time.Now(), 0
			}
		}
	})
	return func() {
		timer.Stop()
		w.mu.Lock()
		defer w.mu.Unlock()
		finished = true
		w.slowest = max(w.slowest, time.Since(start))
		if !late {
			return
		}
		if w.stalled--; w.stalled == 0 {
			w.overdue.Store(false)
			w.onResume()
		}
	}
}

// resetLimit restores the base limit. It is called when another leader has committed, which
// shows that not every disk is slow.
func (w *watchdog) resetLimit() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.limit > w.base {
		w.limit, w.since, w.slowest = w.base, time.Now(), 0
	}
}

// decayLimit halves a raised limit after a period of fast writes. The caller must hold mu.
func (w *watchdog) decayLimit(now time.Time) {
	if w.limit == w.base || now.Sub(w.since) < decayAfter {
		return
	}
	if w.slowest > 0 && w.slowest < w.limit/4 { // a period without writes is no evidence
		w.limit /= 2
	}
	w.since, w.slowest = now, 0
}
