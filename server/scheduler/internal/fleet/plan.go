package fleet

import (
	"iter"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler/internal/policy"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// Plan returns a decision for every group, in order of priority and then ID. Each decision
// counts against the budgets and free slots of the following ones, so that all operations
// together stay within the limits.
func Plan(s fsm.State, v situation.View, now time.Time) []forestall.Decision {
	var all []forestall.Decision
	for d := range Drafts(s, v, now) {
		all = append(all, d.Sealed())
	}
	return all
}

// Drafts is like Plan but yields drafts, for callers that store only some of the
// decisions.
func Drafts(s fsm.State, v situation.View, now time.Time) iter.Seq[policy.Draft] {
	return DraftsOf(s, v, s.GroupIDs(), now)
}

// DraftsOf is like Drafts for the given groups only. v must cover them and their
// dependent groups.
func DraftsOf(s fsm.State, v situation.View, groups []forestall.GroupID, now time.Time) iter.Seq[policy.Draft] {
	return func(yield func(policy.Draft) bool) {
		c := New(s, v, now)
		for _, g := range c.ByPriority(groups) {
			d := policy.NewDraft(c.Snapshot(g))
			c.Account(d.Decision)
			if !yield(d) {
				return
			}
		}
	}
}
