// Package traffic tracks which of a node's routes have clients, and selects the routes that its
// reports list. Other routes cause no periodic work (docs/adr/0325).
package traffic

import (
	"cmp"
	"context"
	"maps"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// IdleAfter is how long a route stays in use after its last client has left.
const IdleAfter = time.Minute

// adviceTimeout limits how long the first clients of an unused route wait for the leader.
const adviceTimeout = 100 * time.Millisecond

// Usage records which routes are in use. It is safe for concurrent use.
type Usage struct {
	// RequestReport asks for an immediate report.
	RequestReport func()

	mu     sync.Mutex // guards all below
	used   map[forestall.GroupID]*use
	pinned map[forestall.GroupID]bool
	acked  uint64 // see takeAcknowledged
}

type use struct {
	clients       int
	since, leftAt time.Time
	// advised is closed when the leader has acknowledged a report that lists the route, and is nil
	// after that. listedIn is the number of the first such report, or 0.
	advised  chan struct{}
	listedIn uint64
}

func (u *use) over() bool { return u == nil || u.clients == 0 && time.Since(u.leftAt) >= IdleAfter }

// Begin records a new client. End must follow. If the route has just come into use, Begin returns
// a function that waits briefly for the leader's advice on it, and otherwise nil.
func (u *Usage) Begin(group forestall.GroupID) (awaitAdvice func(context.Context)) {
	u.mu.Lock()
	defer u.mu.Unlock()
	g := u.used[group]
	if g.over() {
		if u.used == nil {
			u.used = map[forestall.GroupID]*use{}
		}
		g = &use{since: time.Now()}
		if u.used[group] = g; !u.pinned[group] {
			g.advised = make(chan struct{})
			u.RequestReport()
		}
	}
	if g.clients++; g.advised == nil || time.Since(g.since) >= adviceTimeout {
		return nil
	}
	advised, deadline := g.advised, g.since.Add(adviceTimeout)
	return func(ctx context.Context) {
		select {
		case <-advised:
		case <-time.After(time.Until(deadline)):
		case <-ctx.Done():
		}
	}
}

// End records that a client has left.
func (u *Usage) End(group forestall.GroupID) {
	u.mu.Lock()
	defer u.mu.Unlock()
	g := u.used[group]
	if g.clients--; g.clients == 0 {
		g.leftAt = time.Now()
	}
}

// Pin replaces the routes that always count as in use.
func (u *Usage) Pin(groups map[forestall.GroupID]bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.pinned = groups
}

// InUse reports whether a route is pinned, or has had a client within IdleAfter.
func (u *Usage) InUse(group forestall.GroupID) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.pinned[group] || !u.used[group].over()
}

// list returns the routes in use, for report seq.
func (u *Usage) list(seq uint64) map[forestall.GroupID]bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	groups := map[forestall.GroupID]bool{}
	maps.Copy(groups, u.pinned)
	for id, g := range u.used {
		if g.over() {
			delete(u.used, id)
		} else {
			groups[id], g.listedIn = true, cmp.Or(g.listedIn, seq)
		}
	}
	return groups
}

// Acknowledged releases the clients that wait for the response to report seq.
func (u *Usage) Acknowledged(seq uint64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.acked = seq
	for _, g := range u.used {
		if g.advised != nil && g.listedIn != 0 && g.listedIn <= seq {
			close(g.advised)
			g.advised = nil
		}
	}
}

// takeAcknowledged returns the last report that was acknowledged since its previous call, or 0.
func (u *Usage) takeAcknowledged() (seq uint64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	seq, u.acked = u.acked, 0
	return seq
}
