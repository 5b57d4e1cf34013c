package simulator

import (
	"time"
)

// event is something that happens at a time. What is drawn in it follows from its
// seed alone, so that it goes the same way whatever else was drawn before.
type event struct {
	at   time.Duration
	seq  int
	seed uint64
	do   func()
	beat *beat
	idle bool // a time limit: nobody waits for it when all is well
}

// events is a heap, the next on top.
type events []event

func (q events) before(i, j int) bool {
	return q[i].at < q[j].at || q[i].at == q[j].at && q[i].seq < q[j].seq
}

func (q *events) push(e event) {
	*q = append(*q, e)
	q.up(len(*q) - 1)
}

func (q events) up(i int) {
	for i > 0 && q.before(i, (i-1)/2) {
		q[i], q[(i-1)/2] = q[(i-1)/2], q[i]
		i = (i - 1) / 2
	}
}

func (q *events) pop() event {
	all := *q
	top, n := all[0], len(all)-1
	all[0], all[n] = all[n], event{}
	*q = all[:n]
	q.down(0)
	return top
}

func (q events) down(i int) {
	for {
		least := i
		for c := 2*i + 1; c <= 2*i+2 && c < len(q); c++ {
			if q.before(c, least) {
				least = c
			}
		}
		if least == i {
			return
		}
		q[i], q[least] = q[least], q[i]
		i = least
	}
}

// beat is what happens again and again, a bit off each time, at times that follow from
// its seed alone: so it can be skipped for a while, and go on as if it had not been.
type beat struct {
	w       *World
	every   time.Duration
	seed    uint64
	do      func() bool // false: it rests until start
	running bool
}

// beats makes one that rests.
func (w *World) beats(name string, every time.Duration, do func() bool) *beat {
	return &beat{w: w, every: every, seed: w.hash(name), do: do}
}

// hash is a number for a name, the same in each run.
func (w *World) hash(name string) uint64 {
	h := w.cfg.Seed*0x9e3779b97f4a7c15 + 0xcbf29ce484222325
	for i := range len(name) {
		h = (h ^ uint64(name[i])) * 0x100000001b3
	}
	return mix(h)
}

// mix is the finalizer of SplitMix64 (Steele, Lea and Flood, 2014).
func mix(h uint64) uint64 {
	h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
	h = (h ^ h>>27) * 0x94d049bb133111eb
	return h ^ h>>31
}

// next is the first time after now, and its number.
func (b *beat) next(now time.Duration) (time.Duration, uint64) {
	phase := time.Duration(b.seed % uint64(b.every))
	for k := max(now-phase, 0) / b.every; ; k++ {
		n := mix(b.seed + uint64(k))
		if at := phase + k*b.every + time.Duration(n%uint64(b.every/10)); at > now {
			return at, n
		}
	}
}

func (b *beat) start() {
	if !b.running {
		b.running = true
		b.schedule()
	}
}

func (b *beat) schedule() {
	at, n := b.next(b.w.now)
	b.w.seq++
	b.w.queue.push(event{at: at, seq: b.w.seq, seed: n, beat: b})
}
