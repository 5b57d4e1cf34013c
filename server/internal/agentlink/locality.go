package agentlink

import (
	"maps"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/traffic"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

// minRequests is how many requests within traffic.Decay are needed to trust the measured
// distribution of clients over environments. With fewer, part of the traffic follows the
// route's weights.
const minRequests = 100

// groupTraffic is the client traffic of one group with locality-aware routing, by environment.
type groupTraffic struct {
	at         time.Time // when it was computed
	rates      map[forestall.EnvironmentID]float64
	confidence float64                             // confidence in rates; passed to routing.Near as known
	local      map[forestall.EnvironmentID]float64 // see LocalShares
}

// aggregate sums up the recent traffic of the routers.
func aggregate(s fsm.State, routers map[forestall.NodeID]traffic.Router, now time.Time) *groupTraffic {
	g := &groupTraffic{at: now, rates: map[forestall.EnvironmentID]float64{}, local: map[forestall.EnvironmentID]float64{}}
	all := map[forestall.EnvironmentID]float64{}
	for id, t := range routers {
		node, known := s.Node(id)
		if !known || now.Sub(t.At) > routing.NearFor {
			continue
		}
		g.rates[node.Environment] += t.Asked / max(t.Seconds, 1)
		g.confidence += t.Asked / minRequests
		for to, n := range t.Sent {
			all[node.Environment] += n
			if r, _ := s.Resource(to); r.Environment == node.Environment {
				g.local[node.Environment] += n
			}
		}
	}
	for env, n := range all {
		if g.local[env] *= 100 / n; n < 1 {
			delete(g.local, env)
		}
	}
	return g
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
		}
		if c == nil || now.Sub(c.at) >= time.Second {
			c = aggregate(s, hub.evidence.RouterTraffic(st.Group), now)
			hub.traffic[st.Group] = c
		}
		if g.Operation != "" {
			continue
		}
		m := &forestallpb.NearShares{Group: string(st.Group), Epoch: g.Route.Epoch, Version: g.Route.Version}
		if now.Sub(hub.since) >= traffic.Decay {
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
	return maps.Clone(c.local)
}
