package scheduler

import (
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// Quiet reports whether the observations of a group require no action: every resource is
// healthy and reporting, passes its probes and scores below all thresholds. Assess has no
// command for a quiet group. Its plan changes only with the state or with time, as when a
// drill becomes due.
func Quiet(s fsm.State, v View, g forestall.Group, now time.Time) bool {
	if g.Operation != "" || g.Recovery != nil || g.UnitMove != nil || hasPendingRemedy(g) {
		return false
	}
	members, threshold := s.ResourcesOf(g.Spec.ID), lowestThreshold(g)
	for _, r := range members {
		score, seen := v.Scores[r.ID], v.Seen[r.ID]
		is, runs := facts.ConditionOf(&r, false, &seen, now), r.IsActive() || r.Tier == forestall.Hot
		switch {
		case g.Spec.Stopped():
			return r.Stopped && seen.Running != "yes"
		case r.Health != forestall.Healthy, r.Phase != forestall.Steady, !is.Observed, is.Silent, showsFault(r, score, seen, threshold):
			return false
		case runs && (!is.Runs() || !is.Ready || !facts.Recent(score.At, now)):
			return false
		}
	}
	return len(members) > 0
}

// OnlyLate reports whether some of a group's evidence is missing or stale, and the rest shows
// no fault.
func OnlyLate(s fsm.State, v View, g forestall.Group, now time.Time) (late bool) {
	threshold := lowestThreshold(g)
	for _, r := range s.ResourcesOf(g.Spec.ID) {
		score, seen := v.Scores[r.ID], v.Seen[r.ID]
		if showsFault(r, score, seen, threshold) {
			return false
		}
		late = late || seen.Silent || seen.Running == "" || seen.Running == "unknown" || r.IsActive() && !facts.Recent(score.At, now)
	}
	return late
}

// lowestThreshold returns the lowest of policy.clear and the standby rules' score thresholds,
// in permille.
func lowestThreshold(g forestall.Group) int {
	threshold := g.Spec.WithDefaults().Policy.Clear
	for _, rule := range g.Spec.Standbys {
		if rule.When.Score > 0 {
			threshold = min(threshold, rule.When.Score)
		}
	}
	return 10 * threshold
}

func showsFault(r forestall.Resource, score Score, seen Observation, threshold int) bool {
	return len(seen.FailingFrom) > 0 || seen.Unreachable || seen.Glass != "" || seen.Avoided > 0 ||
		score.Hard || score.Permille >= threshold || r.Role == forestall.RoleWriter && seen.ReadOnly
}
