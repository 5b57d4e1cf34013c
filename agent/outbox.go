package agent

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

// outbox holds what the leader is to be told. Evidence that a newer word of the
// same signal replaces is not kept; hard evidence and task results stay until a
// leader has acknowledged them. All methods may be called concurrently.
type outbox struct {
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

func newOutbox(metrics prometheus.Registerer) *outbox {
	o := &outbox{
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

func (o *outbox) wake() {
	select {
	case o.kick <- struct{}{}:
	default:
	}
}

func (o *outbox) drop() {
	o.lost++
	o.dropped.Inc()
}

// evidence takes what detectors and probes say. Hard evidence is sent at once.
func (o *outbox) evidence(all ...forestall.Evidence) {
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
			o.wake()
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
func (o *outbox) shift(n int) {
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

// observed takes what an own resource looks like now. What the leader may be
// waiting for is sent at once.
func (o *outbox) observed(v forestall.Observed) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.seen[v.Resource] = v
	if was := o.last[v.Resource]; was.Running != v.Running || was.Ready != v.Ready || was.Address != v.Address || was.Epoch != v.Epoch {
		o.wake()
	}
	o.last[v.Resource] = v
}

// forget drops what waits about a resource that is not ours any more.
func (o *outbox) forget(id forestall.ResourceID) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.seen, id)
	delete(o.last, id)
}

// task takes a task's progress or result. Progress is sent once, and gives way
// to what follows it; a result stays until it is acknowledged.
func (o *outbox) task(r forestall.TaskResult) {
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
	o.wake()
}

// begin starts a session: whatever was not acknowledged is to be sent again.
func (o *outbox) begin() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.session++
	o.wake()
}

// parcel is what to send with report seq.
type parcel struct {
	tasks    []forestall.TaskResult
	evidence []forestall.Evidence
	observed []forestall.Observed
	dropped  uint64
	more     bool // evidence is left for another report
}

// take hands out what this session has not sent yet; results go before report
// seq on the stream, so that its acknowledgement covers them.
func (o *outbox) take(seq uint64) parcel {
	o.mu.Lock()
	defer o.mu.Unlock()
	p := parcel{dropped: o.lost}
	p.tasks = send(o.tasks, seq, o.session)
	o.tasks = slices.DeleteFunc(o.tasks, func(p pending[forestall.TaskResult]) bool { return !p.item.Done })
	n := min(len(o.soft), maxPerReport)
	p.evidence = slices.Concat(send(o.hard, seq, o.session), o.soft[:n])
	o.shift(n)
	p.more = len(o.soft) > 0
	for _, v := range o.seen {
		p.observed = append(p.observed, v)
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

// ack takes the leader's word that it has report seq of this session, and all
// before it. It returns the tasks whose results are thereby known.
func (o *outbox) ack(seq uint64) (known []forestall.TaskID) {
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
