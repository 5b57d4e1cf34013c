package agentlink

import (
	"maps"
	"math"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

const (
	// memory is how long callers count, until 1/e of one's weight is left.
	memory = 20 * time.Second
	// enough callers within memory say where they come from; of fewer, a part goes by the
	// route.
	enough = 100
)

// callers are those of one group that prefers what is near.
type callers struct {
	of    map[forestall.NodeID]*flow // by the node to whose router they come
	at    time.Time                  // of what follows
	from  map[forestall.EnvironmentID]float64
	known float64 // as routing.Near takes it
}

// flow is what one router does.
type flow struct {
	environment forestall.EnvironmentID
	at          time.Time
	asked       uint64                          // as it counts
	did         map[forestall.ResourceID]uint64 // by each endpoint, as it counts

	// Of late, the older the less: callers, the seconds in which they came, and what was
	// done for them, near and in all.
	callers, seconds, near, all float64
}

// hear takes what a router has counted, and which endpoints are near it.
func (f *flow) hear(st forestall.RouterStatus, near func(forestall.ResourceID) bool, now time.Time) {
	took := max(now.Sub(f.at), 0).Seconds()
	left := math.Exp(-took / memory.Seconds())
	f.callers, f.seconds, f.near, f.all = f.callers*left+more(st.Asked, f.asked), f.seconds*left+took, f.near*left, f.all*left
	did := make(map[forestall.ResourceID]uint64, len(st.Endpoints))
	for _, e := range st.Endpoints {
		did[e.Resource] = e.Total
		n := more(e.Total, f.did[e.Resource])
		f.all += n
		if near(e.Resource) {
			f.near += n
		}
	}
	if f.at.IsZero() { // what it did before is not of late
		f.callers, f.seconds, f.near, f.all = 0, 0, 0, 0
	}
	f.asked, f.did, f.at = st.Asked, did, now
}

// more is how much was counted since; who counts less than before has begun again.
func more(is, was uint64) float64 {
	if is < was {
		was = 0
	}
	return float64(is - was)
}

// count adds up who comes from where, once a second.
func (c *callers) count(now time.Time) {
	if now.Sub(c.at) < time.Second {
		return
	}
	c.at, c.from, c.known = now, map[forestall.EnvironmentID]float64{}, 0
	for node, f := range c.of {
		if now.Sub(f.at) > routing.NearFor {
			delete(c.of, node)
			continue
		}
		c.from[f.environment] += f.callers / max(f.seconds, 1)
		c.known += f.callers / enough
	}
}

// near is how the router of node is to share out its callers, of all the routes that it
// has: none while an operation is at work, whose weights hold exactly. A new leader that
// does not know yet where callers are has it go on as before.
func (a *Hub) near(s fsm.State, node forestall.NodeID, routers []forestall.RouterStatus, now time.Time) (out []*forestallpb.NearShares) {
	here, _ := s.Node(node)
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, st := range routers {
		g, ok := s.Group(st.Group)
		if !ok || g.Spec.Listen == nil || g.Spec.Listen.Prefer != forestall.PreferNear {
			delete(a.callers, st.Group)
			continue
		}
		places := make(map[forestall.ResourceID]forestall.EnvironmentID, len(g.Route.Endpoints))
		for _, e := range g.Route.Endpoints {
			r, _ := s.Resource(e.Resource)
			places[e.Resource] = r.Environment
		}
		c := a.callers[st.Group]
		if c == nil {
			maps.DeleteFunc(a.callers, func(id forestall.GroupID, _ *callers) bool { // no router tells of them any more
				_, there := s.Group(id)
				return !there
			})
			c = &callers{of: map[forestall.NodeID]*flow{}}
			a.callers[st.Group] = c
		}
		if c.of[node] == nil {
			c.of[node] = &flow{}
		}
		c.of[node].environment = here.Environment
		c.of[node].hear(st, func(id forestall.ResourceID) bool { return places[id] == here.Environment }, now)
		if g.Operation != "" {
			continue
		}
		m := &forestallpb.NearShares{Group: string(st.Group), Epoch: g.Route.Epoch, Version: g.Route.Version}
		if now.Sub(a.since) >= memory {
			c.count(now)
			m.Shares = map[string]float64{}
			for id, share := range routing.Near(g.Route, places, c.from, c.known, here.Environment) {
				m.Shares[string(id)] = share
			}
		}
		out = append(out, m)
	}
	return out
}

// LocalShares is the part, in percent, of what the routers of each environment did of late
// that was done there.
func (a *Hub) LocalShares(id forestall.GroupID) map[forestall.EnvironmentID]float64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	c := a.callers[id]
	if c == nil {
		return nil
	}
	near, all := map[forestall.EnvironmentID]float64{}, map[forestall.EnvironmentID]float64{}
	for _, f := range c.of {
		near[f.environment] += f.near
		all[f.environment] += f.all
	}
	for env, n := range all {
		if near[env] *= 100 / n; n < 1 {
			delete(near, env)
		}
	}
	return near
}
