package evidence

import (
	"time"
	"unique"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/heartbeat"
	"github.com/forestall/forestall/scoring/consolidate"
)

// Stream stores the reports of one agent connection, which may be incremental (docs/adr/0325). It
// is not safe for concurrent use.
type Stream struct {
	store  *Store
	node   forestall.NodeID
	slots  []slot
	number uint64 // higher for later connections
}

// slot is an item that the agent can confirm. One of its pointers is set.
type slot struct {
	calm     *calmForecast
	evidence *forestall.Evidence
	observed *forestall.Observed
	measure  float64
	signal   unique.Handle[string] // keeps the name of evidence interned, for all resources to share

	// stored is where evidence that shows no fault was last put, or nil.
	stored *resource
	index  int
	at     int64 // its time there, in Unix nanoseconds
	probe  bool  // it is the result of a probe
}

// Update is one report of a Stream.
type Update struct {
	Evidence  []forestall.Evidence
	Observed  []forestall.Observed
	Heartbeat heartbeat.Beat
	// Routers lists all routes of the node if Applied is nil. Otherwise the others keep the
	// status that this stream last reported, unless they are in Cleared.
	Routers []forestall.RouterStatus
	Cleared []forestall.GroupID
	Applied AppliedRoutes
}

// Stream begins a connection from the agent of a node.
func (s *Store) Stream(node forestall.NodeID) *Stream {
	return &Stream{store: s, node: node, number: s.streams.Add(1)}
}

// Report has the effect of Store.Report with every item and route that u stands for.
func (st *Stream) Report(at time.Time, u Update) {
	st.updateSlots(u.Heartbeat)
	s := st.store
	s.mu.Lock()
	defer s.mu.Unlock()
	in := s.beginReport(st.node, at)
	in.addAll(u.Evidence, u.Observed)
	st.confirm(&in, u.Heartbeat)
	s.metrics.accepted.Add(float64(in.accepted))
	switch {
	case st.number < in.sender.stream: // the newer stream would never correct this status
		return
	case st.number > in.sender.stream || u.Applied == nil:
		in.setRouters(u.Routers)
	default:
		in.updateRouters(u.Routers, u.Cleared)
	}
	in.sender.applied, in.sender.stream = u.Applied, st.number
}

func (st *Stream) updateSlots(b heartbeat.Beat) {
	for _, c := range b.Changes {
		for len(st.slots) <= c.Slot {
			st.slots = append(st.slots, slot{})
		}
		switch e := c.Evidence; {
		case e == nil:
			st.slots[c.Slot] = slot{observed: c.Observed, measure: c.Observed.CPU}
			continue
		case heartbeat.Calm(e):
			st.slots[c.Slot] = slot{calm: newCalmForecast(e, st.node), measure: e.Measure}
		default:
			signal := unique.Make(e.Signal)
			e.Signal = signal.Value()
			st.slots[c.Slot] = slot{evidence: e, measure: e.Measure, signal: signal}
		}
		st.store.metrics.received.Inc()
	}
	for i, measure := range b.Measures() {
		st.slots[i].measure = measure
	}
}

// confirm stores the confirmed items as if they had been sent again. An item that the store has
// rejected or dropped thus returns with its next measurement.
func (st *Stream) confirm(in *intake, b heartbeat.Beat) {
	var origin unique.Handle[calmOrigin]
	var r *resource // of origin
	var observed []*forestall.Observed
	latest := in.now.Add(consolidate.Skew)
	for i, at := range b.Confirmed() {
		sl := &st.slots[i]
		var e forestall.Evidence
		switch c := sl.calm; {
		case sl.observed != nil:
			sl.observed.At, sl.observed.CPU = at, sl.measure
			observed = append(observed, sl.observed)
			continue
		case c == nil && !at.After(latest) && in.renewStored(sl, at):
			continue
		case c == nil:
			e = *sl.evidence
		default:
			if c.origin != origin {
				origin, r = c.origin, in.resources[c.origin.Value().resource]
			}
			if r != nil && !at.After(latest) && in.renew(r, c, sl.measure, at) {
				continue
			}
			e = c.evidence()
		}
		e.At, e.Measure = at, sl.measure
		accepted := in.accepted
		if in.addEvidence(e, sl.calm); sl.calm == nil {
			in.locate(sl, in.accepted > accepted, at)
		}
	}
	for _, o := range observed { // last, as in a full report
		in.addObserved(*o)
	}
}

// renew is a shortcut for addEvidence. It returns false unless r holds c, and the new
// measurement is valid.
func (in *intake) renew(r *resource, c *calmForecast, measure float64, at time.Time) bool {
	if c.in == nil || c.in != r.calm || at.UnixNano() < c.at || !finite(measure) || !r.accepts(in.from, c.kind.Value().signal) {
		return false
	}
	if c.at, c.measure = at.UnixNano(), measure; in.from == r.owner {
		r.noteReport(at)
	}
	in.accepted++
	return true
}

// locate records where the evidence of a slot is stored, if renewStored can confirm it.
func (in *intake) locate(sl *slot, accepted bool, at time.Time) {
	e := sl.evidence
	if sl.stored = nil; accepted && e.Value == 0 && !e.Hard && !e.PassedBefore && e.Failure == "" {
		r := in.resources[e.Resource]
		if i, found := r.evidence.find(&forestall.Evidence{Signal: e.Signal, Vantage: in.from}); found {
			sl.stored, sl.index, sl.at, sl.probe = r, i, at.UnixNano(), isProbeResult(e.Signal)
		}
	}
}

// renewStored is like renew for other evidence that shows no fault. It returns false if the stored
// item has been moved or replaced, and while a rule of addEvidence may apply.
func (in *intake) renewStored(sl *slot, at time.Time) bool {
	r := sl.stored
	if r == nil || sl.index >= len(r.evidence) || at.UnixNano() <= sl.at || !finite(sl.measure) {
		return false
	}
	e := &r.evidence[sl.index]
	if e.At.UnixNano() != sl.at || e.Value != 0 || e.Signal != sl.signal.Value() || e.Vantage != in.from ||
		!sl.probe && !r.accepts(in.from, e.Signal) || at.Before(r.checkedUntil) {
		return false
	}
	if e.At, e.Measure, sl.at = at.UTC(), sl.measure, at.UnixNano(); in.from == r.owner {
		r.noteReport(e.At)
	}
	if sl.probe {
		r.noteProbe(e, e, in.now)
	}
	if sl.probe && !r.readyAt.IsZero() {
		r.probed, r.passed = r.probed+1, r.passed+1
	}
	in.accepted++
	return true
}
