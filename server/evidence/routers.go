package evidence

import (
	"cmp"
	"slices"
	"time"

	"github.com/forestall/forestall"
)

// RouteFaults returns the routes that reporting nodes fail to serve, ordered by group
// and node.
func (s *Store) RouteFaults(now time.Time) []forestall.RouteFault {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []forestall.RouteFault
	for g, of := range s.routers {
		for n, st := range of {
			if connected, _ := s.node(n).reporting(now); connected && st.Error+st.ReadError != "" {
				out = append(out, forestall.RouteFault{Group: g, Node: n, Error: cmp.Or(st.Error, st.ReadError)})
			}
		}
	}
	slices.SortFunc(out, func(a, b forestall.RouteFault) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Node, b.Node))
	})
	return out
}

// Routers returns a copy of each router's last reported status for a group.
func (s *Store) Routers(g forestall.GroupID) map[forestall.NodeID]forestall.RouterStatus {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make(map[forestall.NodeID]forestall.RouterStatus, len(s.routers[g]))
	for n, st := range s.routers[g] {
		out[n] = st
	}
	return out
}
