package simulator

import (
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/guardian"
	"github.com/forestall/forestall/agent/lease"
)

// process is one that can be stopped by a signal, or killed and started again.
type process struct {
	life  int
	dead  bool
	until time.Duration // stopped until then
}

// node is a host: its clocks, its guardian and its agent.
type node struct {
	w  *World
	id forestall.NodeID

	off      bool
	paused   time.Duration // all that is on it, until then
	thawed   time.Duration // when it went on
	rate     int           // of its clocks, in thousandths
	isolated time.Duration // cut off from clients and other nodes until then
	hidden   time.Duration // time that only its wall clock knows of

	guard process
	wards []*ward // in the order in which they came here

	process // of the agent
	ticks   *beat
	seeks   *beat
	spoke   time.Duration // its report reached a leader last
	lies    time.Duration // until then
	stuck   time.Duration // its router takes up no route until then
	grace   time.Duration // a lease holder renews for the stopped agent until then
	*agent
}

// ward is what a node knows of one group: its guardian, and its agent beside it.
type ward struct {
	n       *node
	book    *book
	guarded guardian.Group
	file    guardian.Group // on disk
	looks   *beat          // of the guardian, and of its mate, while there is something to be held or stopped
	highest uint64         // epoch of an order that was begun here: what no restart changes
	lease   *held          // as the agent has it
	renews  *beat
}

func newNode(w *World, id forestall.NodeID) *node {
	n := &node{w: w, id: id, thawed: -thaw}
	n.rate = 950 + int(w.hash("clock of "+string(id))%101)
	n.ticks = w.beats("agent of "+string(id), reportEvery, func() bool { n.tick(); return true })
	n.seeks = w.beats("search of "+string(id), 250*time.Millisecond, n.seek)
	return n
}

// ward is what n knows of g.
func (n *node) ward(g forestall.GroupID) *ward {
	if i := slices.IndexFunc(n.wards, func(x *ward) bool { return x.book.id == g }); i >= 0 {
		return n.wards[i]
	}
	w, name := n.w, string(n.id)+" of "+string(g)
	x := &ward{n: n, book: w.book(g), guarded: guardian.Group{}.Init(w.hash("guardian on " + name))}
	x.looks = w.beats("look on "+name, guardian.Tick, x.look)
	x.renews = w.beats("lease on "+name, lease.Interval(w.cfg.LeaseTTL), func() bool { return x.keep() })
	n.wards = append(n.wards, x)
	return x
}

// acts: the host is on, and not frozen as a whole.
func (n *node) acts() bool { return !n.off && n.paused <= n.w.now }

func (n *node) alive(p process) bool { return n.acts() && !p.dead && p.until <= n.w.now }

func (n *node) clock() guardian.Clock {
	since := n.w.now - n.w.skipped + time.Hour
	boot := (since - n.hidden) * time.Duration(n.rate) / 1000
	return guardian.Clock{Mono: boot, Boot: boot, Wall: since * time.Duration(n.rate) / 1000}
}

// stands reports whether d may write still, by its guardian's lease: what a router
// knows before it passes an answer on.
func (x *ward) stands(d forestall.ResourceID) bool {
	g := x.guarded.Advance(x.n.clock())
	return g.Holder == d && g.Left() > 0
}

// errAway: the guardian does not answer.
var errAway = fmt.Errorf("the guardian does not respond: %w", forestall.ErrUnavailable)

// ask has the guardian take one step, after a look at its clocks.
func (x *ward) ask(f func(guardian.Group) (guardian.Group, error)) error {
	if !x.n.alive(x.n.guard) {
		return errAway
	}
	g := x.guarded.Advance(x.n.clock())
	next, err := f(g)
	if err == nil {
		g = next
	}
	x.put(g)
	return err
}

// put is what the guardian does with each new value: stop first, store after.
func (x *ward) put(g guardian.Group) {
	x.guarded = g
	x.file = guardian.Group{
		Epoch: g.Epoch, Burned: g.Burned, Holder: g.Holder, Stopping: g.Stopping, Blind: g.Blind, Promised: g.Promised, Withheld: g.Withheld, Glass: g.Glass,
	}
	x.guarded = x.guarded.Stored(g)
	if r := g.Stopping; r != "" {
		x.n.w.after(x.n.w.between(time.Millisecond, 30*time.Millisecond), func() { x.halt(r) })
	}
	x.watch()
}

// halt is the guardian's way to stop a writer.
func (x *ward) halt(r forestall.ResourceID) {
	if x.n.alive(x.n.guard) && x.guarded.Stopping == r {
		x.kill(r)
		x.put(x.guarded.Stopped(r))
	}
}

// kill ends all processes of a database, stopped ones too.
func (x *ward) kill(r forestall.ResourceID) {
	n := x.n
	if d := x.book.db(r); d != nil && d.node == n && d.runs {
		n.w.say("%s is killed", r)
		d.runs, d.writes, d.permit = false, false, false
		life := n.process.life
		n.w.after(n.w.between(time.Millisecond, 20*time.Millisecond), func() { // its agent is told at once
			if n.process.life == life && n.alive(n.process) && n.session != nil {
				n.report()
			}
		})
	}
}

// watch has the guardian and its mate look while there is a need.
func (x *ward) watch() {
	if x.guarded.Holder != "" || x.guarded.Stopping != "" {
		x.looks.start()
	}
}

func (x *ward) look() bool {
	n := x.n
	switch {
	case !n.acts():
	case n.alive(n.guard):
		g := x.guarded.Advance(n.clock())
		if g.Holder != x.guarded.Holder {
			n.w.say("%s: the lease of %s expired", n.id, x.guarded.Holder)
		}
		if g.Stopping != x.guarded.Stopping || g.Stopping != "" {
			x.put(g)
		} else {
			x.guarded = g
		}
	case n.w.cfg.Broken != NoMate:
		if r, _, _ := x.guarded.Overdue(n.clock()); r != "" {
			x.kill(r)
		}
	}
	return x.guarded.Holder != "" || x.guarded.Stopping != ""
}

// reborn is a guardian that was killed and is started again: it goes on with what its
// mate has, and after a start of the host with its file.
func (n *node) reborn(rebooted bool) {
	n.guard = process{}
	for _, x := range n.wards {
		if rebooted {
			x.guarded = x.file.Init(n.w.rng.Uint64())
		}
		x.watch()
	}
}

// freeze has a whole host do nothing for d, and go on in no certain order.
func (n *node) freeze(d time.Duration, clocksRun bool) {
	if !n.acts() {
		return
	}
	n.paused = n.w.now + d
	if !clocksRun {
		n.hidden += d
	}
	n.w.after(d, func() { n.thawed = n.w.now })
	n.w.after(d+thaw, n.alone)
}

// databases are those on n.
func (n *node) databases() iter.Seq[*database] {
	return func(yield func(*database) bool) {
		for _, x := range n.wards {
			for _, d := range x.book.dbs {
				if d.node == n && !yield(d) {
					return
				}
			}
		}
	}
}

// alone looks at all groups that n has a part in, where somebody may have gone on.
func (n *node) alone() {
	for _, x := range n.wards {
		x.book.alone()
	}
}

// cutPower ends all that runs on the host, and starts it again after d.
func (n *node) cutPower(d time.Duration) {
	if n.off {
		return
	}
	n.off = true
	n.stopAgent()
	for d := range n.databases() {
		d.runs, d.writes, d.permit, d.waiting = false, false, false, nil
	}
	n.w.after(d, func() {
		n.off, n.paused, n.w.changed = false, 0, n.w.now
		n.w.say("%s has rebooted", n.id)
		n.reborn(true)
		n.start()
	})
}
