package simulator

import (
	"slices"
	"time"

	"github.com/forestall/forestall/server/evidence"
)

// How time is skipped.
const (
	settled = 1600 * time.Millisecond      // after a change each agent has spoken again, and each writer renewed its lease
	silence = 2*evidence.TTL + time.Second // after that nothing more follows from it
	warm    = 1600 * time.Millisecond      // is lived through before something happens: then all is as if nothing had been skipped
	worth   = time.Second                  // less is not skipped
)

// rest skips the time in which nothing would change but clocks and counts. What the
// world is after it, it would have been without (TestSkippedTimeChangesNothing).
func (w *World) rest(until time.Duration) {
	l := w.leader
	if w.cfg.Awake || w.now < w.restless || l == nil || w.now-w.changed < settled || !w.steady(l) {
		return
	}
	next := until
	for _, e := range w.queue {
		if e.beat == nil && !e.idle {
			next = min(next, e.at)
		}
	}
	if next-w.now < warm+worth {
		w.restless = w.now + worth/4
		return
	}
	next = w.now + l.loop.IdleFor(w.time(), next-w.now)
	w.restless = next + worth
	if next -= warm; next-w.now >= worth {
		w.skip(next)
	}
}

// steady reports whether all do but repeat themselves.
func (w *World) steady(l *leader) bool {
	if len(w.leaders) > 1 || l.until > w.now || l.soon || w.now < w.wild || len(w.state.RunningOperations()) > 0 {
		return false
	}
	return !slices.ContainsFunc(w.nodes, func(n *node) bool { return !n.steady(l) }) && !slices.ContainsFunc(w.books, func(b *book) bool { return !b.steady() })
}

// speaks: what the agent of n says reaches the leader, and it knows that.
func (n *node) speaks() bool {
	return n.alive(n.process) && n.session != nil && n.w.reaches(string(n.id), toServers) && n.w.reaches(toServers, string(n.id))
}

func (n *node) steady(l *leader) bool {
	speaks := n.speaks()
	if !speaks && (n.w.now-n.spoke < silence || n.alive(n.process) && n.w.reaches(string(n.id), toServers) && n.w.reaches(toServers, string(n.id))) {
		return false
	}
	for _, x := range n.wards {
		g := x.guarded.Advance(n.clock())
		if g.Stopping != "" || g.PeerGrantLeft() > 0 || g.Holder != "" && (!speaks || !n.alive(n.guard) || x.lease == nil || x.lease.trying) {
			return false
		}
	}
	return !speaks || n.session.l == l && n.session.assigned.Common != nil && n.running == 0 && !n.eager && !n.guard.dead
}

// steady: whoever writes is acknowledged, or never while all is as it is, and whoever
// follows has all.
func (b *book) steady() bool {
	for _, d := range b.dbs {
		switch s := b.db(d.source); {
		case !d.acts():
		case d.doomed > 0, d.slow > b.w.now, d.writes && len(d.waiting) > 0 && len(d.waiting) < clients:
			return false
		case s != nil && s.writes && s.acts() && s.point != d.point && b.has(s.point, d.point) && b.w.reaches(string(s.node.id), string(d.node.id)):
			return false
		}
	}
	return b.owedSince == 0
}

// skip has it be next, as it would be after all went on as they do.
func (w *World) skip(next time.Duration) {
	from, l := w.now, w.leader
	for _, b := range w.books {
		b.goOn(uint64(b.writes.count(next)-b.writes.count(from)), next)
	}
	w.now = next
	w.skipped, w.Stats.Skipped = w.skipped+next-from, w.Stats.Skipped+next-from
	for i := range w.queue {
		if e := &w.queue[i]; e.beat != nil {
			e.at, e.seed = e.beat.next(next)
		}
	}
	for i := len(w.queue)/2 - 1; i >= 0; i-- {
		w.queue.down(i)
	}
	// What is scored by the second is scored for each that counts still.
	again := time.Duration(0)
	for _, sc := range l.seen.View(l.state, noon.Add(from)).Scores {
		if len(sc.Recent) < evidence.MaxRecent || slices.Min(sc.Recent) != slices.Max(sc.Recent) {
			again = min(next-from, evidence.MaxRecent*time.Second).Truncate(time.Second)
		}
	}
	for ; again >= 0; again -= time.Second {
		at := noon.Add(next - again)
		for _, n := range w.nodes {
			if n.speaks() {
				obs, evs := n.say(at)
				l.seen.Report(n.id, at, evs, obs, n.routed())
				n.session.heard, n.spoke = next, next
			}
		}
		l.dial(at)
		l.seen.Tick(l.state, at)
	}
	for _, n := range w.nodes {
		for _, x := range n.wards {
			if x.lease != nil && n.speaks() {
				l.leases.Renewed(x.book.id, x.lease.Epoch, w.time())
			}
		}
	}
}

// count is how often b came up to now.
func (b *beat) count(now time.Duration) int {
	phase := time.Duration(b.seed % uint64(b.every))
	at, _ := b.next(now)
	return int((at - phase) / b.every)
}

// goOn has n writes be made until next, and all that follows of them.
func (b *book) goOn(n uint64, next time.Duration) {
	for _, d := range b.dbs {
		if !d.writes || !d.acts() || d.full > b.w.now || len(d.waiting) > 0 {
			continue
		}
		for _, s := range b.dbs {
			if s.source == d.id && s.acts() && s.point == d.point {
				s.at += n
			}
		}
		for id, have := range d.have {
			if have == d.point {
				d.have[id] = point{have.branch, have.at + n}
			}
		}
		if last, ok := b.acked[d.branch]; ok && last == d.at {
			if b.acked[d.branch] = last + n; b.heard(d.node) {
				b.ackedAt = next
			}
			b.w.Stats.Writes += int(n)
		}
		d.at += n
	}
}
