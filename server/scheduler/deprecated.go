package scheduler

import (
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// This file keeps deprecated exported names for backward compatibility.

// Deprecated: Use [Observation].
type Seen = Observation

// Deprecated: Use [NodeObservation].
type NodeSeen = NodeObservation

// Deprecated: Use [ModelPredictions].
type Saying = ModelPredictions

// Deprecated: Use [Predictions].
func Sayings(s fsm.State, v View, now time.Time) []ModelPredictions {
	return Predictions(s, v, now)
}

// Deprecated: Use [PredictionsOf].
func SayingsOf(s fsm.State, v View, groups []forestall.GroupID, now time.Time) []ModelPredictions {
	return PredictionsOf(s, v, groups, now)
}

// Deprecated: Use [EnvironmentInfo].
type Place = EnvironmentInfo

// Deprecated: Use [NodeInfo].
type Site = NodeInfo

// Deprecated: Use [NewSnapshot].
func Snap(s fsm.State, v View, g forestall.Group, now time.Time) Snapshot {
	return NewSnapshot(s, v, g, now)
}

// Deprecated: Use [NewRequestSnapshot].
func Ask(s fsm.State, v View, g forestall.Group, now time.Time, a Request) Snapshot {
	return NewRequestSnapshot(s, v, g, now, a)
}

// Deprecated: Use [Request].
type Asked = Request

// Deprecated: Use [StartRequested].
func StartAsked(d forestall.Decision, a Request, id forestall.OperationID, s fsm.State) forestall.Operation {
	return StartRequested(d, a, id, s)
}

// Deprecated: Use [RelatedGroup].
type Kin = RelatedGroup

// WouldCure returns the "remedy" guard as it would be for a standby or move of a resource, if
// a long-term forecast for series called for one now. The forecast ends after left.
//
// Deprecated: Use [Survey.Respond], which applies all guards.
func WouldCure(s fsm.State, v View, g forestall.Group, id forestall.ResourceID, series string, left time.Duration, now time.Time) forestall.Guard {
	r := NewSurvey(s, v, now).Respond(g, Forecast{Resource: id, Series: series, Cause: forestall.CauseHost, Until: now.Add(left)})
	for _, g := range r.Blocked.Guards {
		if g.Name == guardRemedy {
			return g
		}
	}
	return guard(guardRemedy, true, "no objection", "", "")
}
