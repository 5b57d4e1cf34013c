package lease

import (
	"context"
	"time"

	"github.com/forestall/forestall"
)

// awaitAnswer limits how long clients wait after an idle period. It allows for a timeout of the
// leader, a failure of the writer's agent, and a query to another server.
const awaitAnswer = 3 * firstTimeout

// OnDemand restricts the queries to the groups for which inUse returns true. The epochs of other
// groups are not valid, so a router must call Await for each client. inUse must not block.
func (s *ValidEpochs) OnDemand(inUse func(forestall.GroupID) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inUse = inUse
}

func (s *ValidEpochs) unused(group forestall.GroupID) bool { return s.inUse != nil && !s.inUse(group) }

// Await resumes the queries for a group that has come into use, and waits for the first response.
// It returns immediately for other groups.
func (s *ValidEpochs) Await(ctx context.Context, group forestall.GroupID) {
	s.mu.Lock()
	g := s.groups[group]
	if g != nil && g.idle {
		g.wake()
		signal(s.kick)
	}
	if g == nil || g.answered == nil {
		s.mu.Unlock()
		return
	}
	answered, deadline := g.answered, g.wokeAt.Add(awaitAnswer)
	s.mu.Unlock()
	select {
	case <-answered:
	case <-time.After(time.Until(deadline)):
	case <-ctx.Done():
	}
}

func (g *trackedEpoch) wake() {
	g.releaseClients()
	g.idle, g.due, g.failed, g.answered, g.wokeAt = false, time.Time{}, 0, make(chan struct{}), time.Now()
}

func (g *trackedEpoch) releaseClients() {
	if g.answered != nil {
		close(g.answered)
		g.answered = nil
	}
}
