package agentlink

import (
	"maps"
	"math"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

const (
	// trafficDecay is the time constant with which request counts decay to 1/e.
	trafficDecay = 20 * time.Second
	// minRequests is how many requests within trafficDecay are needed to trust the measured
	// distribution of clients over environments. With fewer, part of the traffic follows the
	// route's weights.
	minRequests = 100
)

// groupTraffic is the client traffic of one group with locality-aware routing.
type groupTraffic struct {
	routers    map[forestall.NodeID]*routerTraffic // by the router's node
	at         time.Time                           // when rates and confidence were computed
	rates      map[forestall.EnvironmentID]float64
	confidence float64 // confidence in rates; passed to routing.Near as known
}

// routerTraffic is the client traffic of one router.
type routerTraffic struct {
	environment forestall.EnvironmentID
	at          time.Time
	received    uint64                          // the router's request counter
	served      map[forestall.ResourceID]uint64 // the router's counter for each endpoint

	// Exponentially decayed sums: the requests received, the seconds over which they were
	// counted, and the requests served by local endpoints and by all endpoints.
	requests, seconds, local, all float64
}

// update adds a router's latest counters. near reports whether an endpoint is in the router's
// environment.
func (t *routerTraffic) update(st forestall.RouterStatus, near func(forestall.ResourceID) bool, now time.Time) {
	elapsed := max(now.Sub(t.at), 0).Seconds()
	decay := math.Exp(-elapsed / trafficDecay.Seconds())
	t.requests, t.seconds, t.local, t.all = t.requests*decay+increase(st.Asked, t.received), t.seconds*decay+elapsed, t.local*decay, t.all*decay
	served := make(map[forestall.ResourceID]uint64, len(st.Endpoints))
	for _, e := range st.Endpoints {
		served[e.Resource] = e.Total
		n := increase(e.Total, t.served[e.Resource])
		t.all += n
		if near(e.Resource) {
			t.local += n
		}
	}
	if t.at.IsZero() { // the first sample only sets the counters' starting values
		t.requests, t.seconds, t.local, t.all = 0, 0, 0, 0
	}
	t.received, t.served, t.at = st.Asked, served, now
}

// increase returns the growth of a counter. A lower value means that the counter was reset.
func increase(is, was uint64) float64 {
	if is < was {
		was = 0
	}
	return float64(is - was)
}

// aggregate computes the request rate of each environment, at most once a second.
func (g *groupTraffic) aggregate(now time.Time) {
	if now.Sub(g.at) < time.Second {
		return
	}
	g.at, g.rates, g.confidence = now, map[forestall.EnvironmentID]float64{}, 0
	for node, f := range g.routers {
		if now.Sub(f.at) > routing.NearFor {
			delete(g.routers, node)
			continue
		}
		g.rates[f.environment] += f.requests / max(f.seconds, 1)
		g.confidence += f.requests / minRequests
	}
}

// localityShares returns how the routers of node should divide their traffic among the
// endpoints. It omits groups with a running operation, whose weights must apply exactly. A new
// leader without enough data sends empty shares, which makes the routers keep their current
// ones.
func (hub *Hub) localityShares(s fsm.State, node forestall.NodeID, routers []forestall.RouterStatus, now time.Time) (out []*forestallpb.NearShares) {
	if len(routers) == 0 {
		return nil
	}
	here, _ := s.Node(node)
	hub.mu.Lock()
	defer hub.mu.Unlock()
	for _, st := range routers {
		g, ok := s.Group(st.Group)
		if !ok || g.Spec.Listen == nil || g.Spec.Listen.Prefer != forestall.PreferNear {
			delete(hub.traffic, st.Group)
			continue
		}
		places := make(map[forestall.ResourceID]forestall.EnvironmentID, len(g.Route.Endpoints))
		for _, e := range g.Route.Endpoints {
			r, _ := s.Resource(e.Resource)
			places[e.Resource] = r.Environment
		}
		c := hub.traffic[st.Group]
		if c == nil {
			maps.DeleteFunc(hub.traffic, func(id forestall.GroupID, _ *groupTraffic) bool { // routers no longer report deleted groups
				_, exists := s.Group(id)
				return !exists
			})
			c = &groupTraffic{routers: map[forestall.NodeID]*routerTraffic{}}
			hub.traffic[st.Group] = c
		}
		if c.routers[node] == nil {
			c.routers[node] = &routerTraffic{}
		}
		c.routers[node].environment = here.Environment
		c.routers[node].update(st, func(id forestall.ResourceID) bool { return places[id] == here.Environment }, now)
		if g.Operation != "" {
			continue
		}
		m := &forestallpb.NearShares{Group: string(st.Group), Epoch: g.Route.Epoch, Version: g.Route.Version}
		if now.Sub(hub.since) >= trafficDecay {
			c.aggregate(now)
			m.Shares = map[string]float64{}
			for id, share := range routing.Near(g.Route, places, c.rates, c.confidence, here.Environment) {
				m.Shares[string(id)] = share
			}
		}
		out = append(out, m)
	}
	return out
}

// LocalShares returns, for each environment, the percentage of its routers' recent traffic
// that was served in the same environment.
func (hub *Hub) LocalShares(id forestall.GroupID) map[forestall.EnvironmentID]float64 {
	hub.mu.Lock()
	defer hub.mu.Unlock()
	c := hub.traffic[id]
	if c == nil {
		return nil
	}
	near, all := map[forestall.EnvironmentID]float64{}, map[forestall.EnvironmentID]float64{}
	for _, f := range c.routers {
		near[f.environment] += f.local
		all[f.environment] += f.all
	}
	for env, n := range all {
		if near[env] *= 100 / n; n < 1 {
			delete(near, env)
		}
	}
	return near
}
