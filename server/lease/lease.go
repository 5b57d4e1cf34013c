// Package lease is the leader's clock for the writer role: who holds it, until
// when it binds, and when another epoch may be granted. It lives in memory and
// dies with leadership; epochs themselves are in Raft (DESIGN section 3).
//
// Rules 1 and 2: a new leader counts every holder it has not heard of as having
// renewed at the very moment it was elected, so it waits one whole lease (and
// the drift) before it lets anything rely on an expiry. Every call takes the
// time from the caller's monotonic clock.
package lease

import (
	"sync"
	"time"

	"github.com/forestall/forestall"
)

// Clock is one leadership's view of all leases. Safe for concurrent use.
type Clock struct {
	ttl   time.Duration
	since time.Time // leadership began

	mu   sync.Mutex // guards held
	held map[forestall.GroupID]hold
}

type hold struct {
	epoch uint64
	seen  time.Time // of the newest renewal's arrival
	ended uint64    // up to this epoch none is renewed any more
	knows uint64    // the state that the holder of epoch goes by, at least
}

// New returns the clock of a leadership that began at since.
func New(ttl time.Duration, since time.Time) *Clock {
	return &Clock{ttl: ttl, since: since, held: map[forestall.GroupID]hold{}}
}

// TTL is how long a renewal lasts, counted by the holder from when it sent it.
func (c *Clock) TTL() time.Duration { return c.ttl }

// Renewed notes a renewal for epoch that arrived at now, after leadership was
// confirmed. It reports false for an epoch older than one already seen, and for
// one whose end somebody relies on.
func (c *Clock) Renewed(g forestall.GroupID, epoch uint64, now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	h := c.held[g]
	if epoch < h.epoch || epoch <= h.ended {
		return false
	}
	if now.After(h.seen) {
		h.seen = now
	}
	if epoch > h.epoch {
		h.epoch, h.knows = epoch, 0
	}
	c.held[g] = h
	return true
}

// Heard notes that a lease of g was renewed at now by a word that is not ours, since
// we do not know which epoch it has: nobody may rely on an earlier end.
func (c *Clock) Heard(g forestall.GroupID, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if h := c.held[g]; now.After(h.seen) {
		h.seen = now
		c.held[g] = h
	}
}

// Knows notes what the holder of epoch said with a renewal that was accepted: it
// goes by an answer of the state of revision.
func (c *Clock) Knows(g forestall.GroupID, epoch, revision uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if h := c.held[g]; h.epoch == epoch && revision > h.knows {
		h.knows = revision
		c.held[g] = h
	}
}

// Known is the newest that the holder of epoch said so; 0: nothing yet.
func (c *Clock) Known(g forestall.GroupID, epoch uint64) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if h := c.held[g]; h.epoch == epoch {
		return h.knows
	}
	return 0
}

// Granted returns the highest epoch of g for which this leader has granted a lease, or
// zero if it has granted none.
func (c *Clock) Granted(g forestall.GroupID) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.held[g].epoch
}

// Left is for how long epoch stands from now on, for whoever only wants to know:
// before that is over, nobody can be granted a later one because its lease ended.
// It is counted as Idle is, and changes nothing.
func (c *Clock) Left(g forestall.GroupID, epoch uint64, now time.Time) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	last := c.since
	if h := c.held[g]; h.epoch == epoch && h.seen.After(last) {
		last = h.seen
	}
	return max(0, c.ttl-now.Sub(last))
}

// Idle is for how long no holder of epoch can have renewed, counted from the
// newest renewal, and not from before this leadership. From the first call on
// for an epoch, Renewed refuses it: what the answer proves stays true. So it is
// asked only about a holder that is being fenced. More than TTL and the drift is
// rule 1's proof (b), only where stopping does not depend on the agent. A now of
// another kind of clock than New got proves nothing: 0.
func (c *Clock) Idle(g forestall.GroupID, epoch uint64, now time.Time) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	h := c.held[g]
	h.ended = max(h.ended, epoch)
	c.held[g] = h
	if monotonic(now) != monotonic(c.since) { // a clock that was set would end a lease
		return 0
	}
	last := c.since
	if h.seen.After(last) {
		last = h.seen
	}
	return now.Sub(last)
}

// monotonic reports whether t has such a reading, which UTC and Round take away.
func monotonic(t time.Time) bool { return t != t.Round(0) }
