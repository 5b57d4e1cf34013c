package reads

import (
	"context"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/assignment"
)

// pollAtLeast is how long a node polls a new group without clients. The first readers usually
// arrive in that time, and then do not wait.
const pollAtLeast = time.Minute

// unneeded reports whether the node routes g only by default, and has no clients for it.
func (s *Service) unneeded(g *group, copies []assignment.Copy) bool {
	hosts := slices.ContainsFunc(copies, func(c assignment.Copy) bool { return c.Node == s.cfg.Node })
	byDefault := g.write.Group != "" && len(g.write.Listen.Nodes) == 0 && !hosts
	return byDefault && (g.idle || time.Since(g.since) >= pollAtLeast) && !s.cfg.InUse(g.write.Group)
}

// polling reports whether any group is polled. It has Run stop polling those that are unneeded.
func (s *Service) polling() (some bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, g := range s.groups {
		if some = some || !g.idle; !g.idle && s.unneeded(g, g.copies) {
			s.reassign()
		}
	}
	return some
}

// Await resumes polling for a group that has come into use. It waits until the router has an
// endpoint for the group's readers, but not much longer than the warm-up.
func (s *Service) Await(ctx context.Context, id forestall.GroupID) {
	for began := time.Now(); s.resuming(id) && time.Since(began) < warmUp+pollEvery; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(10 * time.Millisecond):
		}
	}
}

func (s *Service) resuming(id forestall.GroupID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.groups[id]
	if g != nil && g.idle {
		s.reassign()
	}
	return g != nil && (g.idle || !g.routed && time.Since(g.since) < warmUp+pollEvery)
}

// noteRouted records that the router has applied r.
func (s *Service) noteRouted(r forestall.Route) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.groups[r.Group].routed = slices.ContainsFunc(r.Endpoints, func(e forestall.Endpoint) bool { return e.Weight > 0 })
}
