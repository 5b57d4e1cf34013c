package reconcile

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/operation"
)

// stopInactiveWorkers stops the workers and releases that still run although they have been replaced.
func (l *Loop) stopInactiveWorkers(groups []forestall.GroupID, now time.Time) {
	s := l.cfg.State()
	for g := range s.GroupsIn(groups) {
		replaced := g.Spec.Process != nil && slices.ContainsFunc(s.ResourcesOf(g.Spec.ID), func(r forestall.Resource) bool { return r.Stopped })
		if (replaced || g.Spec.IsWorker()) && l.suspended(s, g.Spec.ID) == "" {
			l.sendTasks(s, operation.StopInactiveWorkers(s, g, l.observations(s, g.Spec.ID).Seen, now), now)
		}
	}
}
