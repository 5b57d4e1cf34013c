package operation

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// minPosition returns the replication position that res must have if the task starts it as the
// primary again. A primary that is behind its standbys would erase their newer data when they
// resynchronize.
func (r run) minPosition(verb forestall.TaskVerb, res forestall.Resource) (least forestall.Position) {
	if !r.spec.Capabilities().StandbysResync {
		return least
	}
	starts := slices.Contains([]forestall.TaskVerb{forestall.VerbActivate, forestall.VerbRestart, forestall.VerbReconfigure}, verb)
	if !starts || res.Role != forestall.RoleWriter && res.ID != r.op.Source || r.roleFor(verb, res) != forestall.RoleWriter || fsm.AcceptsLoss(r.op) {
		return least
	}
	for _, m := range r.s.ResourcesOf(r.op.Group) {
		if at := r.v.Seen[m.ID].Replayed; m.Role == forestall.RoleStandby && m.ID != res.ID && least.Less(at) {
			least = at
		}
	}
	if !r.spec.Capabilities().Volatile { // a log on disk may have no offset, but its timeline shows if it is lost or outdated
		return least.TimelineStart()
	}
	return least
}
