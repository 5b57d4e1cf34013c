package evidence

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/traffic"
	"github.com/forestall/forestall/server/internal/served"
)

// limitedFor is how long a router counts as faulty after it has refused a client at the group's limit.
const limitedFor = time.Minute

// groupTraffic is the record of one group's clients.
type groupTraffic struct {
	traffic.Record
	usedAt  time.Time // see LastTraffic
	rates   rates
	outages served.Outages
	counted reading // the totals that outages has
	load    map[forestall.NodeID]*routerLoad
	// firstDoneAt and lastDoneAt date the responses since counted.
	firstDoneAt, lastDoneAt time.Time
}

// noteTraffic compares a router's counters with its previous report. No other code does.
func (s *Store) noteTraffic(node forestall.NodeID, st *forestall.RouterStatus, at time.Time) {
	last, reported := s.routers[st.Group][node]
	more := traffic.Between(&last, st)
	if reported || s.node(node).unusedRoute(st.Group) != nil {
		s.noteClients(node, &last, st, more, at)
	}
	t := s.traffic[st.Group]
	if t == nil {
		t = &groupTraffic{}
		s.traffic[st.Group] = t
	}
	// An integration such as HAProxy or DNS always counts as used, because its traffic is not measured.
	open := slices.ContainsFunc(st.Endpoints, func(e forestall.EndpointStatus) bool { return e.Open > 0 })
	if open || st.Waiting > 0 || len(st.Unchecked) > 0 || st.Asked != last.Asked || reported && more.Resources != nil {
		t.usedAt = at
	}
	if !reported || at.Sub(s.node(node).routersAt) > traffic.Decay { // the counts are of an unknown or long period
		more = traffic.Group{}
		t.outages.AddEarlier(int(st.Unreported), at.UTC())
		delete(t.load, node)
	}
	t.noteResponses(more, s.node(node).routersAt, at)
	t.noteLoad(node, &last, st, more, s.node(node).routersAt)
	if t.Add(node, more, func(id forestall.ResourceID) bool { return s.groupOf[id] == st.Group }, at); more.Limited > 0 {
		s.faultyRoutes[st.Group] = true
	}
}

// limitFault describes a router that refuses clients at the group's limit, or returns "".
func (s *Store) limitFault(g forestall.GroupID, node forestall.NodeID, now time.Time) string {
	if t := s.traffic[g]; t != nil && now.Sub(t.LimitedAt(node)) < limitedFor {
		return "the group has reached its share of this router's connections, and further clients are refused; spread them over more routers"
	}
	return ""
}

// LastTraffic returns when clients may last have used a group, or the zero time if no router has
// seen one.
func (s *Store) LastTraffic(g forestall.GroupID) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.traffic[g]; t != nil {
		return t.usedAt
	}
	return time.Time{}
}

// TrafficTotals returns a reading of a group's traffic.
func (s *Store) TrafficTotals(g forestall.GroupID) traffic.Group {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.traffic[g]; t != nil {
		return t.Totals()
	}
	return traffic.Group{}
}

// RouterTraffic returns the recent traffic of each router of a group.
func (s *Store) RouterTraffic(g forestall.GroupID) map[forestall.NodeID]traffic.Router {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.traffic[g]; t != nil {
		return t.Routers()
	}
	return nil
}

// Present returns what the latest counts of a group's routers show.
func (s *Store) Present(g forestall.GroupID) served.Present {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.counted(g)
}

func (s *Store) counted(g forestall.GroupID) (p served.Present) {
	if t := s.traffic[g]; t != nil {
		p = t.outages.Present()
	}
	return p
}
