package traffic

import (
	"maps"
	"math"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// Decay is the time in which the sums of a Router fall to 1/e.
const Decay = 20 * time.Second

// Record is the traffic of one group since this leader was elected. The zero value is empty.
type Record struct {
	totals  Group
	routers map[forestall.NodeID]*Router
}

// Router is the recent traffic of one router, as decaying sums.
type Router struct {
	At, LimitedAt  time.Time // of its last report, and of the last one with clients above the group's share
	Asked, Seconds float64
	Sent           map[forestall.ResourceID]float64
}

// Add records the traffic since a router's previous report. It keeps only that of the group's members.
func (r *Record) Add(node forestall.NodeID, more Group, member func(forestall.ResourceID) bool, at time.Time) {
	if r.routers == nil {
		r.routers = map[forestall.NodeID]*Router{}
	}
	own := r.routers[node]
	if own == nil {
		own = &Router{At: at, Sent: map[forestall.ResourceID]float64{}}
		r.routers[node] = own
	}
	elapsed := max(at.Sub(own.At), 0).Seconds()
	left := math.Exp(-elapsed / Decay.Seconds())
	own.At, own.Asked, own.Seconds = at, own.Asked*left+float64(more.Asked), own.Seconds*left+min(elapsed, Decay.Seconds())
	if more.Limited > 0 {
		own.LimitedAt = at
	}
	for id := range own.Sent {
		if own.Sent[id] *= left; !member(id) {
			delete(own.Sent, id)
		}
	}
	t := &r.totals
	t.Asked, t.Refused, t.Limited = t.Asked+more.Asked, t.Refused+more.Refused, t.Limited+more.Limited
	for id, c := range more.Resources {
		own.Sent[id] += float64(c.Total)
		t.add(id, c)
	}
	for id := range t.Resources {
		if !member(id) {
			delete(t.Resources, id)
		}
	}
}

// Forget drops the sums of a router that no longer reports on the group.
func (r *Record) Forget(node forestall.NodeID) { delete(r.routers, node) }

// Totals returns a reading of the counters, which never decrease.
func (r *Record) Totals() Group {
	t := r.totals
	t.Resources = maps.Clone(t.Resources)
	return t
}

// LimitedAt returns Router.LimitedAt of a node.
func (r *Record) LimitedAt(node forestall.NodeID) time.Time {
	if own := r.routers[node]; own != nil {
		return own.LimitedAt
	}
	return time.Time{}
}

// Routers returns a copy of each router's recent traffic.
func (r *Record) Routers() map[forestall.NodeID]Router {
	all := make(map[forestall.NodeID]Router, len(r.routers))
	for node, own := range r.routers {
		copied := *own
		copied.Sent = maps.Clone(own.Sent)
		all[node] = copied
	}
	return all
}
