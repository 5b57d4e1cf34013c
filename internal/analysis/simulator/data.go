package simulator

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
)

// book is what became of the data of a group, whoever knows it.
type book struct {
	w            *World
	id           forestall.GroupID
	spec         forestall.GroupSpec
	dbs          []*database // by resource id
	writes       *beat
	forks        []point        // by branch: where it left another
	acked        map[int]uint64 // by branch: the newest write that a client was told is safe
	newest       int            // branch of the newest acknowledged write
	ackedAt, gap time.Duration  // when callers elsewhere had a write acknowledged last, and the longest time between two
	without      time.Duration  // all such times together, without the shortest
	unsure       bool           // somebody took over who need not have had each
	befell, done int            // faults that concerned it, and operations that succeeded

	last      *database         // the most recent writer; nil before the first
	covered   forestall.SyncSet // confirmed, as of when the outage became avoidable
	confirmed forestall.SyncSet // the synchronous standby set that its agent confirmed last (safety rule 3)
	owedSince time.Duration     // start of the avoidable outage; 0 if there is none
	rescued   time.Duration     // when the operator last reacted to an outage
}

func newBook(w *World, s forestall.GroupSpec) *book {
	b := &book{w: w, id: s.ID, spec: s, forks: make([]point, 1), acked: map[int]uint64{}}
	b.writes = w.beats("writes to "+string(s.ID), w.cfg.Writes, func() bool { b.write(); return true })
	b.writes.start()
	if w.cfg.Availability {
		w.beats("availability of "+string(s.ID), time.Second, func() bool { b.checkAvailability(); return true }).start()
	}
	return b
}

func (w *World) book(g forestall.GroupID) *book {
	i, ok := slices.BinarySearchFunc(w.books, g, func(b *book, g forestall.GroupID) int { return cmp.Compare(b.id, g) })
	if !ok {
		panic("sim: no group " + string(g))
	}
	return w.books[i]
}

// point is a place in the log of a group: timelines part, and two of them may well
// bear the same number, so a branch has one of its own.
type point struct {
	branch int
	at     uint64
}

// database is a PostgreSQL server, as far as it matters here: a log with its past, and
// whether it takes writes. It is on the disk of its node.
type database struct {
	book     *book
	id       forestall.ResourceID
	node     *node
	runs     bool
	writes   bool
	stopped  time.Duration // its processes are, until then
	point                  // the end of its log
	timeline uint32
	source   forestall.ResourceID // that it follows
	sync     forestall.SyncSet
	have     map[forestall.ResourceID]point // what its standbys said to have on disk
	waiting  []point                        // writes that nobody was told of yet
	doomed   time.Duration                  // when it fails for good unless its disk is cleared; 0: never
	full     time.Duration                  // its disk is, until then
	slow     time.Duration                  // its disk is, until then
	crashed  time.Duration                  // when it was killed as a streaming standby; 0 after a task for it
	fenced   bool                           // it was a writer, and needs a source
	ordered  bool                           // to write, and not stopped by an order since
	permit   bool                           // of a promotion that is under way
}

// acts reports whether its processes do anything now.
func (d *database) acts() bool { return d.runs && d.stopped <= d.node.w.now && d.node.acts() }

func (b *book) db(id forestall.ResourceID) *database {
	for _, d := range b.dbs {
		if d.id == id {
			return d
		}
	}
	return nil
}

func (d *database) address() string { return addressOf(d.id) }

func addressOf(id forestall.ResourceID) string { return string(id) + ":5432" }

// reached gives the database that is reached at address.
func (b *book) reached(address string) *database {
	id, _ := strings.CutSuffix(address, ":5432")
	return b.db(forestall.ResourceID(id))
}

// position is what its driver says of a log's end.
func (d *database) position() forestall.Position {
	return forestall.Position{Timeline: d.timeline, Offset: d.at}
}

// has reports whether x is in a log that ends at end.
func (b *book) has(end, x point) bool {
	for end.branch != x.branch {
		if end.branch == 0 {
			return false
		}
		end = b.forks[end.branch]
	}
	return x.at <= end.at
}

// clients is how many write to a group: each waits for its answer.
const clients = 16

// write is what clients do all the time, to whoever lets them.
func (b *book) write() {
	b.alone()
	for _, d := range b.dbs {
		if !d.writes || !d.acts() {
			continue
		}
		if d.full <= b.w.now && len(d.waiting) < clients && (d.slow <= b.w.now || b.w.chance(25)) {
			d.at++
			d.waiting = append(d.waiting, d.point)
		}
		b.stream(d)
		b.acknowledge(d)
	}
}

// stream sends what d has to those who follow it.
func (b *book) stream(d *database) {
	end, timeline := d.point, d.timeline
	for _, s := range b.dbs {
		if s.source != d.id || !s.runs || s.writes {
			continue
		}
		b.w.send(string(d.node.id), string(s.node.id), func() { b.receive(s, d, end, timeline) })
	}
}

// receive takes it, where what s has is a part of it.
func (b *book) receive(s, d *database, end point, timeline uint32) {
	if s.source != d.id || s.writes || !s.acts() || !b.has(end, s.point) {
		return
	}
	s.point, s.timeline = end, timeline
	if s.slow > b.w.now {
		b.w.after(b.w.upTo(2*time.Second), func() { b.confirm(s, d, end) })
		return
	}
	b.confirm(s, d, end)
}

// confirm tells d what s has on disk.
func (b *book) confirm(s, d *database, end point) {
	b.w.send(string(s.node.id), string(d.node.id), func() {
		if d.writes && d.acts() && !b.has(d.have[s.id], end) {
			d.have[s.id] = end
			b.acknowledge(d)
		}
	})
}

// unnoticed is a pause that callers take for a slow answer.
const unnoticed = time.Second

// acknowledge tells clients of each write that enough standbys have.
func (b *book) acknowledge(d *database) {
	for len(d.waiting) > 0 {
		x, n := d.waiting[0], 0
		for _, m := range d.sync.Members {
			if have, ok := d.have[m]; ok && b.has(have, x) {
				n++
			}
		}
		if n < d.sync.K {
			return
		}
		d.waiting = d.waiting[1:]
		if !d.node.ward(b.id).stands(d.id) { // routers pass nothing on that is said without a lease
			continue
		}
		b.w.Stats.Writes++
		if last := (point{b.newest, b.acked[b.newest]}); last.branch != x.branch && last.at > b.forks[last.branch].at && !b.has(d.point, last) {
			b.w.never("%s acknowledged a write, but its log lacks writes that were acknowledged earlier", d.id)
		}
		b.acked[x.branch], b.newest = x.at, x.branch
		if b.heard(d.node) {
			pause := b.w.now - b.ackedAt
			if b.gap, b.ackedAt = max(b.gap, pause), b.w.now; pause > unnoticed {
				b.without += pause
			}
		}
	}
}

// heard reports whether clients can reach n. They are outside any host that a
// fault has isolated.
func (b *book) heard(n *node) bool { return n.isolated <= b.w.now }

// begins makes d a writer, on a timeline of its own. planned: it was not forced to.
func (b *book) begins(d *database, planned bool) {
	b.unsure = b.unsure || !planned && d.source != "" && b.spec.Postgres.Sync == 0
	for _, x := range b.branches() {
		last := point{x, b.acked[x]}
		kept := max(b.shared(d.point, x), b.forks[x].at) // what is before the fork is another branch's
		if last.at <= kept {
			continue
		}
		lost := int(last.at - kept)
		switch strict := b.strict(); {
		case planned:
			b.w.never("the switchover to %s lost %d acknowledged writes", d.id, lost)
		case strict && !b.byHand(): // who asks for that is told what it may cost
			b.w.never("the failover to %s lost %d synchronously acknowledged writes", d.id, lost)
		}
		b.w.say("%d acknowledged writes are lost", lost)
		b.w.Stats.Lost += lost
		b.acked[x] = kept
	}
	b.last, b.confirmed, b.covered = d, forestall.SyncSet{}, forestall.SyncSet{}
	b.forks = append(b.forks, d.point)
	d.branch, d.timeline = len(b.forks)-1, d.timeline+1
	d.writes, d.fenced, d.source, d.have, d.waiting = true, false, "", map[forestall.ResourceID]point{}, nil
	b.alone()
}

// branches are those of acknowledged writes, oldest first.
func (b *book) branches() []int {
	var all []int
	for x := range b.acked {
		all = append(all, x)
	}
	slices.Sort(all)
	return all
}

// shared is how much of a branch is in a log that ends at end.
func (b *book) shared(end point, branch int) uint64 {
	for end.branch != branch {
		if end.branch == 0 {
			return 0
		}
		end = b.forks[end.branch]
	}
	return end.at
}

// strict: each acknowledged write must outlive any one server.
func (b *book) strict() bool {
	_, degrades := b.spec.Postgres.DegradeAfter()
	return b.spec.Postgres.Sync > 0 && !degrades
}

// alone is looked at whenever somebody begins to write or goes on to: two never may at a
// time. A host all of whose processes were frozen is the exception that no software on
// it can avoid: for a moment its writer goes on, and routers pass nothing on of what it
// says.
func (b *book) alone() {
	var one *database
	for _, d := range b.dbs {
		if !d.writes || !d.acts() || b.w.now-d.node.thawed < thaw {
			continue
		}
		if one != nil {
			b.w.never("split brain: %s and %s both accept writes", one.id, d.id)
		}
		one = d
	}
}

// thaw is how long a guardian may take to look at the clock after its host went on.
const thaw = 700 * time.Millisecond
