package scheduler

import (
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// Quiet reports whether the observations of a group call for nothing: every resource is
// healthy and reporting, passes its probes and scores below all thresholds. Assess has
// no command for a quiet group. Its plan changes only with the state or with time, as
// when a drill becomes due.
func Quiet(s fsm.State, v View, g forestall.Group, now time.Time) bool {
	if g.Operation != "" || g.Recovery != nil || g.UnitMove != nil {
		return false
	}
	threshold := g.Spec.WithDefaults().Policy.Clear
	for _, rule := range g.Spec.Standbys {
		if rule.When.Score > 0 {
			threshold = min(threshold, rule.When.Score)
		}
	}
	members := s.ResourcesOf(g.Spec.ID)
	for _, r := range members {
		score, seen := v.Scores[r.ID], v.Seen[r.ID]
		runs := r.Carries() || r.Tier == forestall.Hot
		switch {
		case r.Health != forestall.Healthy, r.Phase != forestall.Steady, !recent(seen.At, now):
			return false
		case len(seen.FailingFrom) > 0, seen.Silent, seen.Unreachable, seen.Glass != "", seen.Avoided > 0:
			return false
		case score.Hard, score.Permille >= threshold*10, r.Role == forestall.RoleWriter && seen.ReadOnly:
			return false
		case runs && (seen.Running != "yes" || !seen.Ready || !recent(score.At, now)):
			return false
		}
	}
	return len(members) > 0
}
