package scheduler

import (
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/scheduler/internal/fleet"
	"github.com/forestall/forestall/server/scheduler/internal/health"
	"github.com/forestall/forestall/server/scheduler/internal/policy"
	"github.com/forestall/forestall/server/scheduler/internal/protection"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// This file keeps deprecated exported names for backward compatibility.

// Deprecated: Use [Observation].
type Seen = facts.Observation

// Deprecated: Use [NodeObservation].
type NodeSeen = situation.NodeObservation

// Deprecated: Use [ModelPredictions].
type Saying = health.ModelPredictions

// Deprecated: Use [Predictions].
func Sayings(s fsm.State, v situation.View, now time.Time) []health.ModelPredictions {
	return health.Predictions(s, v, now)
}

// Deprecated: Use [PredictionsOf].
func SayingsOf(s fsm.State, v situation.View, groups []forestall.GroupID, now time.Time) []health.ModelPredictions {
	return health.PredictionsOf(s, v, groups, now)
}

// Deprecated: Use [EnvironmentInfo].
type Place = situation.EnvironmentInfo

// Deprecated: Use [NodeInfo].
type Site = situation.NodeInfo

// Deprecated: Use [NewSnapshot].
func Snap(s fsm.State, v situation.View, g forestall.Group, now time.Time) situation.Snapshot {
	return fleet.NewSnapshot(s, v, g, now)
}

// Deprecated: Use [NewRequestSnapshot].
func Ask(s fsm.State, v situation.View, g forestall.Group, now time.Time, a situation.Request) situation.Snapshot {
	return fleet.NewRequestSnapshot(s, v, g, now, a)
}

// Deprecated: Use [Request].
type Asked = situation.Request

// Deprecated: Use [StartRequested].
func StartAsked(d forestall.Decision, a situation.Request, id forestall.OperationID, s fsm.State) forestall.Operation {
	return policy.StartRequested(d, a, id, s)
}

// Deprecated: Use [RelatedGroup].
type Kin = situation.RelatedGroup

// WouldCure returns the "remedy" guard as it would be for a standby or move of a resource, if
// a long-term forecast for series called for one now. The forecast ends after left.
//
// Deprecated: Use [Survey.Respond], which applies all guards.
func WouldCure(s fsm.State, v situation.View, g forestall.Group, id forestall.ResourceID, series string, left time.Duration, now time.Time) forestall.Guard {
	r := protection.NewSurvey(s, v, now).Respond(g, protection.Forecast{Resource: id, Series: series, Cause: forestall.CauseHost, Until: now.Add(left)})
	for _, g := range r.Blocked.Guards {
		if g.Name == situation.GuardRemedy {
			return g
		}
	}
	return situation.NewGuard(situation.GuardRemedy, true, "no objection", "", "")
}
