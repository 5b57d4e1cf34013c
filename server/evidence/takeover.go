package evidence

import (
	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/scheduler"
)

// SetPrerequisites sets the Prerequisites of all later views, until the next Reset.
func (s *Store) SetPrerequisites(p scheduler.Prerequisites) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.prerequisites = p
}

// RouterError returns why a node's router cannot serve a group's address, or "".
func (s *Store) RouterError(g forestall.GroupID, n forestall.NodeID) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.routers[g][n].Error
}
