package alerting

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
)

// clearGroups remembers the groups for which no rule's condition held. The rules need not read
// such a group again until its records or its evidence change.
type clearGroups struct {
	mark   fsm.Mark
	holds  []forestall.Hold
	stamps map[forestall.GroupID]evidence.Stamp
}

// due returns the groups that a scan must evaluate, and assumes that they will be clear.
func (c *clearGroups) due(s fsm.State, store *evidence.Store, since, now time.Time) []forestall.GroupID {
	changes, known := s.ChangedSince(c.mark)
	holds := slices.DeleteFunc(s.HoldsAt(now), func(h forestall.Hold) bool { return h.Expired(now) })
	if !known || !slices.Equal(holds, c.holds) {
		c.stamps = map[forestall.GroupID]evidence.Stamp{}
	}
	c.mark, c.holds = s.Mark(), holds
	for _, id := range changes.Groups {
		delete(c.stamps, id)
	}
	due := []forestall.GroupID{}
	for _, id := range s.GroupIDs() {
		stamp := store.Stamp(id, now)
		if stamp != 0 && stamp == c.stamps[id] {
			continue
		}
		if due = append(due, id); now.Sub(since) < evidence.TTL || hasTimers(s, id) {
			stamp = 0
		}
		c.stamps[id] = stamp
	}
	return due
}

// hasTimers reports whether a rule may be giving the group time to start or to finish an operation.
func hasTimers(s fsm.State, id forestall.GroupID) bool {
	g, _ := s.Group(id)
	return g.Operation != "" || slices.ContainsFunc(s.ResourcesOf(id), func(r forestall.Resource) bool { return r.Health != forestall.Healthy })
}

// note records the conditions that hold.
func (c *clearGroups) note(alerts []forestall.Alert) {
	for _, a := range alerts {
		delete(c.stamps, a.Group)
	}
}
