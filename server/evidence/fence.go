package evidence

import (
	"time"

	"github.com/forestall/forestall"
)

// SetFenceDevice records that a fence agent can power off a node, and the result of its
// last use.
func (s *Store) SetFenceDevice(id forestall.NodeID, agent string, failure error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.changeNode(id)
	n.fenceAgent, n.fenceError = agent, ""
	if failure != nil {
		n.fenceError = failure.Error()
	}
}

// usableFence returns the node's fence agent unless its device is failing.
func (n *node) usableFence() string {
	if n.fenceError != "" {
		return ""
	}
	return n.fenceAgent
}

// Passing reports whether any node's probes of a resource currently pass.
func (s *Store) Passing(id forestall.ResourceID, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.resources[id]
	if r == nil {
		return false
	}
	_, passing, _ := s.probeResults(r, now)
	return len(passing) > 0
}
