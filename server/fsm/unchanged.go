package fsm

import (
	"bytes"
	"encoding/json"

	"github.com/forestall/forestall/api/forestall"
)

// LeavesGroup reports whether c would succeed, and change nothing but the group's index.
func (s State) LeavesGroup(c PutGroup) bool {
	before, exists := s.Group(c.Spec.ID)
	if !exists || s.delaysRetry(before) {
		return false
	}
	next, ok := s.try(c)
	after, _ := next.Group(c.Spec.ID)
	after.Index = before.Index
	return ok && storedAlike(before, after) && storedAlike(s.ResourcesOf(c.Spec.ID), next.ResourcesOf(c.Spec.ID))
}

// LeavesEnvironment is like LeavesGroup for an environment.
func (s State) LeavesEnvironment(c PutEnvironment) bool {
	before, exists := s.Environment(c.Environment.ID)
	next, ok := s.try(c)
	after, _ := next.Environment(c.Environment.ID)
	after.Index = before.Index
	return exists && ok && storedAlike(before, after)
}

// delaysRetry reports whether the latest automatic operation of some kind has failed since g was applied.
// A new index of g then has an effect: the planner retries at once.
func (s State) delaysRetry(g forestall.Group) bool {
	failed := map[forestall.OperationKind]bool{}
	for o := range s.History(g.Spec.ID) {
		switch {
		case !o.State.Final() || o.Index < g.Index || o.RequestedBy != ActorPlanner && o.Kind != forestall.PreProvision:
		case o.State == forestall.FailedOperation, o.State == forestall.Undone, o.State == forestall.Cancelled && o.Progress != nil:
			failed[o.Kind] = true
		default:
			delete(failed, o.Kind)
		}
	}
	return len(failed) > 0
}

// try returns the state after c, and whether c would succeed.
func (s State) try(c Command) (State, bool) {
	if s.MayWrite(c) != nil {
		return s, false
	}
	next, results, _ := s.Apply(s.Index()+1, Entry{At: s.Now(), Requests: []Request{{Actor: ActorLeader, Commands: []Command{c}}}})
	return next, results[0].Err == nil
}

// storedAlike compares two records, and takes an empty list or map for a missing one.
func storedAlike(a, b any) bool {
	x, errA := json.Marshal(a)
	y, errB := json.Marshal(b)
	return errA == nil && errB == nil && bytes.Equal(x, y)
}
