// Package traffic holds the leader's record of what clients get through the routers, and the test with which
// moves and rollouts compare their destination with the other instances. It has no clock.
package traffic

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// Counts is the traffic of one resource in some period. The fields are those of forestall.EndpointStatus.
type Counts struct {
	Total, Served, Rejected, Errors, Failed, Unanswered, Bytes uint64
	Latency, Durations                                         forestall.LatencyCounts
	Mirrored, MirrorFailed, OriginalFailed                     uint64
	Exchanges, Timed, WaitedMicros, Retried, Throttled         uint64
}

// Of returns the traffic of an endpoint since its router started.
func Of(e *forestall.EndpointStatus) Counts {
	c := Counts{
		Total: e.Total, Served: e.Served, Rejected: e.Rejected, Errors: e.Errors, Failed: e.Failed, Unanswered: min(e.Unanswered, e.Failed),
		Bytes: e.Bytes, Latency: e.Latency, Durations: e.Durations, Exchanges: e.Exchanges, Timed: e.Timed, WaitedMicros: e.WaitedMicros,
		Retried: e.Retried, Throttled: e.Throttled,
	}
	if m := e.Copies; m != nil {
		c.Mirrored, c.MirrorFailed, c.OriginalFailed = m.Total, m.Failed, m.Without
	}
	return c
}

// Requests returns the number of requests. Total lacks the failed connection attempts, and the later requests
// of a relayed connection.
func (c Counts) Requests() uint64 { return max(c.Total, c.Served+c.Lost()) }

// Completed returns the part of Served that a rate limit has not turned away.
func (c Counts) Completed() uint64 { return growth(c.Served, c.Throttled) }

// Lost returns the number of attempts that were not served. The clients did not notice those of Retried.
func (c Counts) Lost() uint64 { return c.Errors + c.Failed }

func (c *Counts) scalars() [15]*uint64 {
	return [...]*uint64{
		&c.Total, &c.Served, &c.Rejected, &c.Errors, &c.Failed, &c.Unanswered, &c.Bytes, &c.Mirrored, &c.MirrorFailed, &c.OriginalFailed,
		&c.Exchanges, &c.Timed, &c.WaitedMicros, &c.Retried, &c.Throttled,
	}
}

// each calls f for each pair of counters.
func (c *Counts) each(other *Counts, f func(own, other uint64) uint64) {
	others := other.scalars()
	for i, own := range c.scalars() {
		*own = f(*own, *others[i])
	}
	for i := range c.Latency {
		c.Latency[i], c.Durations[i] = f(c.Latency[i], other.Latency[i]), f(c.Durations[i], other.Durations[i])
	}
}

// Add adds more to c.
func (c *Counts) Add(more Counts) { c.each(&more, func(a, b uint64) uint64 { return a + b }) }

// Since returns the traffic between two readings. It is empty if the counters were reset.
func (c Counts) Since(earlier Counts) Counts {
	reset := false
	c.each(&earlier, func(now, then uint64) uint64 {
		reset = reset || now < then
		return now - then
	})
	if reset {
		return Counts{}
	}
	return c
}

// Group is the traffic of a group in some period.
type Group struct {
	Asked, Refused, Limited uint64 // see forestall.RouterStatus
	Resources               map[forestall.ResourceID]Counts
}

// Unserved returns the number of requests whose failure their clients noticed.
func (g Group) Unserved() (n uint64) {
	for _, c := range g.Resources {
		lost := growth(c.Lost(), c.Retried)
		n, g.Refused = n+lost, growth(g.Refused, min(c.Failed, lost)) // a refusal may follow a failed attempt
	}
	return n + g.Refused
}

func growth(now, then uint64) uint64 { return now - min(now, then) }

// Since returns the traffic between two readings of a Record.
func (g Group) Since(earlier Group) Group {
	more := Group{growth(g.Asked, earlier.Asked), growth(g.Refused, earlier.Refused), growth(g.Limited, earlier.Limited), nil}
	for id, c := range g.Resources {
		more.add(id, c.Since(earlier.Resources[id]))
	}
	return more
}

func (g *Group) add(id forestall.ResourceID, more Counts) {
	if more == (Counts{}) {
		return
	}
	if g.Resources == nil {
		g.Resources = map[forestall.ResourceID]Counts{}
	}
	more.Add(g.Resources[id])
	g.Resources[id] = more
}

// Between returns the traffic between two reports of one router.
func Between(before, now *forestall.RouterStatus) Group {
	more := Group{growth(now.Asked, before.Asked), growth(now.Refused, before.Refused), growth(now.Limited, before.Limited), nil}
	for i := range now.Endpoints {
		e := &now.Endpoints[i]
		var earlier Counts
		if k := slices.IndexFunc(before.Endpoints, func(b forestall.EndpointStatus) bool { return b.Resource == e.Resource }); k >= 0 {
			earlier = Of(&before.Endpoints[k])
		}
		more.add(e.Resource, Of(e).Since(earlier))
	}
	return more
}
