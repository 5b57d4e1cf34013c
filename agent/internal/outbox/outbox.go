// Package outbox buffers evidence, observations and task results until they are sent to the
// leader. Its size is bounded, so adding an item never blocks.
package outbox

import (
	"slices"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall"
)

// The bounds of what waits for the leader. When full, the oldest goes, and is
// counted: newer evidence says more, and a lost task result is asked for again.
const (
	maxSoft = 4096 // newest evidence by resource and signal
	maxHard = 256  // facts, kept until acknowledged
	maxDone = 256  // task results, kept until acknowledged (the runner's journal keeps them on disk)
	// maxPerReport keeps a report below the servers' limit of 1 MiB.
	maxPerReport = 1500
)

// Outbox holds what the leader is to be told. Evidence that a newer word of the
// same signal replaces is not kept; hard evidence and task results stay until a
// leader has acknowledged them. All methods may be called concurrently.
type Outbox struct {
	kick    chan struct{} // holds one: something must not wait for the next report
	dropped prometheus.Counter

	mu      sync.Mutex           // guards all below
	soft    []forestall.Evidence // oldest first
	place   map[signalKey]int    // in soft, counted from the first there ever was
	gone    int                  // of soft, from its front
	hard    []pending[forestall.Evidence]
	tasks   []pending[forestall.TaskResult]
	seen    map[forestall.ResourceID]forestall.Observed // newest not sent yet
	last    map[forestall.ResourceID]forestall.Observed // newest
	lost    uint64
	session int // rises with each connection
}

type signalKey struct {
	resource forestall.ResourceID
	signal   string
}

// pending is sent with report seq of a session; 0 = not in this session yet.
type pending[T any] struct {
	item    T
	seq     uint64
	session int
}

// New returns an empty Outbox. metrics may be nil.
func New(metrics prometheus.Registerer) *Outbox {
	o := &Outbox{
		kick:  make(chan struct{}, 1),
		place: map[signalKey]int{},
		seen:  map[forestall.ResourceID]forestall.Observed{},
		last:  map[forestall.ResourceID]forestall.Observed{},
		dropped: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "forestall_uplink_dropped_total", Help: "Number of evidence items and task results dropped because the leader was unreachable for too long.",
		}),
	}
	if metrics != nil {
		metrics.MustRegister(o.dropped)
	}
	return o
}

// Urgent delivers a value when a report should be sent before the next periodic one.
func (o *Outbox) Urgent() <-chan struct{} { return o.kick }

// Wake requests an immediate report.
func (o *Outbox) Wake() {
	select {
	case o.kick <- struct{}{}:
	default:
	}
}

func (o *Outbox) drop() {
	o.lost++
	o.dropped.Inc()
}

// AddEvidence takes what detectors and probes say. Hard evidence is sent at once.
func (o *Outbox) AddEvidence(all ...forestall.Evidence) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, e := range all {
		if e.Hard {
			o.hard = slices.DeleteFunc(o.hard, func(p pending[forestall.Evidence]) bool { // said again: the same fact, later
				return p.item.Resource == e.Resource && p.item.Signal == e.Signal
			})
			if len(o.hard) >= maxHard {
				o.hard = slices.Delete(o.hard, 0, 1)
				o.drop()
			}
			o.hard = append(o.hard, pending[forestall.Evidence]{item: e})
			o.Wake()
			continue
		}
		k := signalKey{e.Resource, e.Signal}
		if i, waits := o.place[k]; waits {
			o.soft[i-o.gone] = e
			continue
		}
		if len(o.soft) >= maxSoft {
			o.shift(1)
			o.drop()
		}
		o.place[k] = o.gone + len(o.soft)
		o.soft = append(o.soft, e)
	}
}

// shift forgets the n oldest pieces of soft evidence.
func (o *Outbox) shift(n int) {
	for _, e := range o.soft[:n] {
		delete(o.place, signalKey{e.Resource, e.Signal})
	}
	o.gone += n
	if n == len(o.soft) { // room for the next
		clear(o.soft)
		o.soft = o.soft[:0]
		return
	}
	o.soft = o.soft[n:]
}

// AddObserved takes what an own resource looks like now. What the leader may be
// waiting for is sent at once.
func (o *Outbox) AddObserved(v forestall.Observed) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.seen[v.Resource] = v
	if was := o.last[v.Resource]; was.Running != v.Running || was.Ready != v.Ready || was.Address != v.Address || was.Epoch != v.Epoch {
		o.Wake()
	}
	o.last[v.Resource] = v
}

// Forget drops what waits about a resource that is not ours any more.
func (o *Outbox) Forget(id forestall.ResourceID) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.seen, id)
	delete(o.last, id)
}

// AddTask takes a task's progress or result. Progress is sent once, and gives way
// to what follows it; a result stays until it is acknowledged.
func (o *Outbox) AddTask(r forestall.TaskResult) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.tasks = slices.DeleteFunc(o.tasks, func(p pending[forestall.TaskResult]) bool {
		return p.item.ID == r.ID && (!p.item.Done || r.Done)
	})
	if len(o.tasks) >= maxDone {
		o.tasks = slices.Delete(o.tasks, 0, 1)
		o.drop()
	}
	o.tasks = append(o.tasks, pending[forestall.TaskResult]{item: r})
	o.Wake()
}

// BeginSession starts a session: whatever was not acknowledged is to be sent again.
func (o *Outbox) BeginSession() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.session++
	o.Wake()
}

// Batch is what to send with report seq.
type Batch struct {
	Tasks    []forestall.TaskResult
	Evidence []forestall.Evidence
	Observed []forestall.Observed
	Dropped  uint64 // items dropped since the agent started
	More     bool   // evidence is left for another report
}

// Take hands out what this session has not sent yet; results go before report
// seq on the stream, so that its acknowledgement covers them.
func (o *Outbox) Take(seq uint64) Batch {
	o.mu.Lock()
	defer o.mu.Unlock()
	p := Batch{Dropped: o.lost}
	p.Tasks = send(o.tasks, seq, o.session)
	o.tasks = slices.DeleteFunc(o.tasks, func(p pending[forestall.TaskResult]) bool { return !p.item.Done })
	n := min(len(o.soft), maxPerReport)
	p.Evidence = slices.Concat(send(o.hard, seq, o.session), o.soft[:n])
	o.shift(n)
	p.More = len(o.soft) > 0
	for _, v := range o.seen {
		p.Observed = append(p.Observed, v)
	}
	clear(o.seen)
	return p
}

// send marks what this session has not sent as sent with seq.
func send[T any](all []pending[T], seq uint64, session int) (out []T) {
	for i := range all {
		if p := &all[i]; p.session != session {
			p.session, p.seq = session, seq
			out = append(out, p.item)
		}
	}
	return out
}

// Ack takes the leader's word that it has report seq of this session, and all
// before it. It returns the tasks whose results are thereby known.
func (o *Outbox) Ack(seq uint64) (known []forestall.TaskID) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.hard = slices.DeleteFunc(o.hard, func(p pending[forestall.Evidence]) bool {
		return p.session == o.session && p.seq <= seq
	})
	o.tasks = slices.DeleteFunc(o.tasks, func(p pending[forestall.TaskResult]) bool {
		done := p.session == o.session && p.seq <= seq
		if done {
			known = append(known, p.item.ID)
		}
		return done
	})
	return known
}
