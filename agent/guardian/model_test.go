package guardian

import (
	"container/heap"
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/forestall/forestall"
)

// The model: one server with a lease clock, three hosts with a guardian each,
// messages that are delayed past the lease, reordered, lost and doubled, hosts
// that are paused (all their clocks but Wall stand, Wall is right afterwards),
// frozen (their clocks run on) or whose guardian restarts. Hosts' clocks run up
// to 1 % fast or slow. Time is the server's. The property: at no moment may two
// resources write, by what their own hosts would answer at that moment.
//
// A mutant is the same model with one rule broken; each must be caught. That an
// unreadable guard file grants nothing is not seen here: where grants are pulled
// with tickets, an earlier life's are refused anyway. It protects pushed orders,
// and TestAnUnreadableGuardFileTakesNoOrderThatMayBeOld shows it.
type mutant string

const (
	none            mutant = ""
	countsFromReply mutant = "the lease counts from the reply"
	notBurned       mutant = "a revoked epoch is not burned"
	noWait          mutant = "the server does not wait for the old lease"
	ignoresGaps     mutant = "a pause that only the wall clock saw is ignored"
	ticketsLast     mutant = "a ticket of the guardian's earlier life is still good"
	notBinding      mutant = "a failsafe answer is not binding"
	promisesOn      mutant = "what was withheld is promised all the same"
)

const (
	ttl   = 4 * time.Second
	drift = ttl / 20 // as server/lease
)

type message struct {
	at  time.Duration
	seq int
	do  func(w *world)
}

type queue []message

func (q queue) Len() int { return len(q) }
func (q queue) Less(i, j int) bool {
	return q[i].at < q[j].at || q[i].at == q[j].at && q[i].seq < q[j].seq
}
func (q queue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *queue) Push(x any)   { *q = append(*q, x.(message)) }
func (q *queue) Pop() any {
	old := *q
	x := old[len(old)-1]
	*q = old[:len(old)-1]
	return x
}

type host struct {
	name        forestall.ResourceID
	g           Group
	disk        Group
	rate        int           // of its clocks, in thousandths
	hidden      time.Duration // time that its Mono and Boot never saw
	suspended   time.Duration // time that its Mono never saw
	pausedUntil time.Duration // the whole host
	frozenUntil time.Duration // only the guardian
	cutUntil    time.Duration // from the server, not from the other hosts
	told        uint64        // the epoch for which its agent knows whom to ask for promises
	rounds      []round       // of promises that were asked for and not given back
}

// round is one question to all other hosts for their promise.
type round struct {
	id   uint64
	sent time.Duration
}

func (h *host) clock(now time.Duration) Clock {
	boot := (now - h.hidden) * time.Duration(h.rate) / 1000
	return Clock{Mono: boot - h.suspended, Boot: boot, Wall: now * time.Duration(h.rate) / 1000}
}

type world struct {
	t      *rapid.T
	m      mutant
	now    time.Duration
	seq    int
	q      queue
	hosts  []*host
	epoch  uint64
	holder int           // index of the host that has epoch; -1: none
	until  time.Duration // the server's clock: when the holder's lease is over
	wants  int           // who shall have it next; -1: the holder keeps it
	old    bool          // the server knows nothing of promises
	late   int           // who joined too late to be asked for any; -1: nobody
	over   uint64        // to epochs up to this one nobody promises any more, and no promise binds
}

func (w *world) after(d time.Duration, do func(*world)) {
	w.seq++
	heap.Push(&w.q, message{w.now + d, w.seq, do})
}

// send delivers do after a delay that may be longer than a lease; or never, or twice.
func (w *world) send(do func(*world)) {
	ms := func(max int) time.Duration {
		return time.Duration(rapid.IntRange(1, max).Draw(w.t, "delay")) * time.Millisecond
	}
	switch rapid.IntRange(0, 19).Draw(w.t, "fate") {
	case 0:
	case 1:
		w.after(ms(50), do)
		w.after(ms(9000), do)
	case 2, 3, 4:
		w.after(ms(9000), do)
	default:
		w.after(ms(50), do)
	}
}

// check is the property.
func (w *world) check() {
	writers := ""
	for _, h := range w.hosts {
		g, clock := h.g, h.clock(w.now)
		if w.m == ignoresGaps {
			g.last = clock
		}
		if w.now >= h.pausedUntil && g.MayWrite(clock, h.name, g.Epoch) {
			if writers != "" {
				w.t.Fatalf("at %v both %s and %s may write", w.now, writers, fmt.Sprintf("%s at epoch %d", h.name, g.Epoch))
			}
			writers = fmt.Sprintf("%s at epoch %d", h.name, g.Epoch)
		}
	}
}

// look is the guardian's own tick; what it stops is stopped at once.
func (w *world) look(h *host) {
	if w.now >= h.pausedUntil && w.now >= h.frozenUntil {
		clock := h.clock(w.now)
		if w.m == ignoresGaps {
			h.g.last = clock
		}
		g := h.g.Advance(clock)
		h.g = g.Stopped(g.Stopping)
		h.disk = h.g
	}
	w.after(Tick, func(w *world) { w.look(h) })
}

// ask is the agent's request for, or renewal of, the lease: pulled, with a ticket.
func (w *world) ask(i int) {
	h := w.hosts[i]
	if w.now >= h.pausedUntil {
		h.g = h.g.Advance(h.clock(w.now))
		h.g = h.g.Stopped(h.g.Stopping)
		t, blind, sent := h.g.Ticket(), h.g.Blind, w.now
		if w.now >= h.cutUntil {
			w.send(func(w *world) { w.grant(i, t, blind, sent) })
		} else {
			w.goOn(i)
		}
	}
	w.after(500*time.Millisecond, func(w *world) { w.ask(i) })
}

// on has host i do something, unless it cannot now.
func (w *world) on(i int, do func(g Group) Group) {
	h := w.hosts[i]
	if w.now < h.pausedUntil || w.now < h.frozenUntil {
		return
	}
	g := h.g.Advance(h.clock(w.now))
	h.g = do(g.Stopped(g.Stopping))
	h.disk = h.g
}

// members are who must promise where i is the writer.
func (w *world) members(i int) (all []int) {
	for j := range w.hosts {
		if j != i && j != w.late {
			all = append(all, j)
		}
	}
	return all
}

// goOn is how a holder goes on without the server: all others must promise.
func (w *world) goOn(i int) {
	h := w.hosts[i]
	epoch, t := h.g.Epoch, h.g.Ticket()
	if n := len(h.rounds); h.g.Holder == "" || h.told != epoch || n > 0 && w.now-h.rounds[n-1].sent < ttl/2 {
		return
	}
	w.seq++
	id, yes := uint64(w.seq), map[int]bool{}
	h.rounds = append(h.rounds, round{id, w.now})
	members := w.members(i)
	for _, j := range members {
		w.send(func(w *world) {
			w.on(j, func(g Group) Group {
				if w.m == promisesOn {
					g.Withheld = 0
				}
				next, err := g.GrantToPeer(epoch, ttl, id)
				if err != nil {
					return g
				}
				if w.m == notBinding {
					next.Promised, next.bound = PeerGrant{}, 0
				}
				w.send(func(w *world) {
					if yes[j] = true; len(yes) == len(members) {
						w.on(i, func(g Group) Group { return w.granted(g, t, h, epoch) })
					}
				})
				return next
			})
		})
	}
}

func (w *world) granted(g Group, t Ticket, h *host, epoch uint64) Group {
	if w.m == countsFromReply {
		t = g.Ticket()
	}
	if next, err := g.Grant(t, h.name, epoch, ttl); err == nil {
		return next.Stored(next)
	}
	return g
}

// acquit gives promises back that were asked for until sent.
func (w *world) acquit(i int, sent time.Duration) {
	h := w.hosts[i]
	for _, r := range h.rounds {
		for j := range w.hosts {
			if j != i && r.sent <= sent {
				w.send(func(w *world) { w.on(j, func(g Group) Group { return g.ReleasePeerGrant(r.id) }) })
			}
		}
	}
	h.rounds = slices.DeleteFunc(h.rounds, func(r round) bool { return r.sent <= sent })
}

// withhold asks all but the holder to promise no more, again until it is over.
func (w *world) withhold(epoch uint64) {
	if w.epoch != epoch || w.wants < 0 || w.holder < 0 {
		return
	}
	for _, j := range w.members(w.holder) {
		w.send(func(w *world) {
			w.on(j, func(g Group) Group {
				next, err := g.StopPeerGrants(epoch)
				if err == nil && next.PeerGrantLeft() == 0 {
					w.send(func(w *world) { w.over = max(w.over, epoch) })
				}
				return next
			})
		})
	}
	w.after(500*time.Millisecond, func(w *world) { w.withhold(epoch) })
}

// grant is the server: the holder is renewed, the next one gets epoch+1 when
// the old one's lease is over; a blind holder too, since only that tells it from all before.
func (w *world) grant(i int, t Ticket, blind bool, sent time.Duration) {
	issued := w.epoch
	free := w.holder < 0 || w.now >= w.until && (w.old || w.over >= w.epoch) || w.m == noWait
	switch {
	case w.holder == i && w.wants < 0 && !blind:
	case w.holder == i && w.wants < 0, w.wants == i && free, w.holder < 0 && w.wants < 0:
		w.epoch++
		w.holder, w.wants = i, -1
	default:
		return
	}
	w.until = max(w.until, w.now+ttl+drift)
	epoch := w.epoch
	w.send(func(w *world) {
		h := w.hosts[i]
		if w.now < h.cutUntil {
			return
		}
		w.on(i, func(g Group) Group {
			if g.Blind {
				g = g.Floor(issued)
			}
			if next, err := g.Admit(epoch, ""); err == nil { // as the order to activate does
				g = next
			}
			g = w.granted(g, t, h, epoch)
			if g.Holder != "" && g.Epoch == epoch {
				h.told = epoch
				w.acquit(i, sent)
			}
			return g
		})
	})
}

// move hands the role to another host: the old one is asked to revoke, and its
// acknowledgement frees the epoch at once (rule 1 a).
func (w *world) move(to int) {
	if w.holder < 0 || to == w.holder {
		return
	}
	w.wants = to
	from, epoch := w.holder, w.epoch
	if !w.old {
		w.withhold(epoch)
	}
	w.send(func(w *world) {
		h := w.hosts[from]
		if w.now < h.pausedUntil || w.now < h.frozenUntil || w.now < h.cutUntil {
			return
		}
		burned := h.g.Burned
		g := h.g.Revoke(epoch)
		g = g.Stopped(g.Stopping)
		if w.m == notBurned {
			g.Burned = burned
		}
		h.g, h.disk = g, g
		w.acquit(from, w.now)
		w.send(func(w *world) {
			if w.holder == from && w.epoch == epoch {
				w.holder, w.until = -1, w.now
			}
		})
	})
}

func (w *world) born(g Group) Group {
	w.seq++
	if w.m == ticketsLast {
		return g
	}
	return g.Init(uint64(w.seq) * 1000)
}

// trouble does something to a host.
func (w *world) trouble() {
	h := w.hosts[rapid.IntRange(0, len(w.hosts)-1).Draw(w.t, "host")]
	d := time.Duration(rapid.IntRange(100, 12000).Draw(w.t, "for")) * time.Millisecond
	if w.now < h.pausedUntil {
		return
	}
	switch rapid.IntRange(0, 8).Draw(w.t, "trouble") {
	case 0: // paused from outside: no clock of its own saw it, until Wall is set right
		h.pausedUntil, h.hidden = w.now+d, h.hidden+d
	case 1: // suspended
		h.pausedUntil, h.suspended = w.now+d, h.suspended+d*time.Duration(h.rate)/1000
	case 2: // the guardian is not scheduled
		h.frozenUntil = w.now + d
	case 3: // the guardian restarts
		h.g = w.born(Group{
			Epoch: h.disk.Epoch, Burned: h.disk.Burned, Holder: h.disk.Holder, Stopping: h.disk.Stopping, Blind: h.disk.Blind,
			Promised: h.disk.Promised, Withheld: h.disk.Withheld,
		})
	case 4: // and its file is unreadable
		h.g = w.born(Group{Blind: true})
		h.disk = h.g
	default: // cut off from the server
		h.cutUntil = w.now + d
	}
}

func simulate(t *rapid.T, m mutant) {
	w := &world{t: t, m: m, holder: -1, wants: -1, late: -1}
	if w.old = rapid.IntRange(0, 3).Draw(t, "old") == 0; !w.old {
		w.late = rapid.IntRange(-1, 2).Draw(t, "late")
	}
	for i := range 3 {
		w.hosts = append(w.hosts, &host{name: forestall.ResourceID(fmt.Sprintf("db-%d", i)), rate: rapid.IntRange(990, 1010).Draw(t, "rate")})
		h := w.hosts[i]
		w.after(time.Duration(i+1)*time.Millisecond, func(w *world) { w.look(h) })
		w.after(time.Duration(i*170)*time.Millisecond, func(w *world) { w.ask(i) })
	}
	for range rapid.IntRange(1, 16).Draw(t, "events") {
		at := time.Duration(rapid.IntRange(100, 20000).Draw(t, "at")) * time.Millisecond
		if to := rapid.IntRange(-1, len(w.hosts)-1).Draw(t, "to"); to >= 0 {
			w.after(at, func(w *world) { w.move(to) })
		} else {
			w.after(at, func(w *world) { w.trouble() })
		}
	}
	for w.now < 25*time.Second && len(w.q) > 0 {
		x := heap.Pop(&w.q).(message)
		w.now = x.at
		x.do(w)
		w.check()
	}
}

func TestTwoResourcesNeverBothMayWrite(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) { simulate(t, none) })
}

// caught runs the model on drawn inputs until it fails, at most n times.
func caught(m mutant, n int) (int, bool) {
	gen := rapid.Custom(func(t *rapid.T) (failed bool) {
		defer func() {
			if recover() != nil {
				failed = true
			}
		}()
		simulate(t, m)
		return false
	})
	for seed := range n {
		if gen.Example(seed) {
			return seed, true
		}
	}
	return n, false
}

func TestEveryBrokenRuleIsSeen(t *testing.T) {
	if seed, ok := caught(none, 1000); ok {
		t.Fatalf("the search itself fails, at %d: it would find anything", seed)
	}
	for _, m := range []mutant{countsFromReply, notBurned, noWait, ignoresGaps, ticketsLast, notBinding, promisesOn} {
		t.Run(string(m), func(t *testing.T) {
			n, ok := caught(m, 20000)
			if !ok {
				t.Errorf("not caught in %d runs", n)
			}
			t.Logf("caught after %d runs", n)
		})
	}
}
