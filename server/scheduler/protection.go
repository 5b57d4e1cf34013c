package scheduler

import (
	"time"

	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler/internal/protection"
)

// Values of LossOutcome.
const (
	LossDown          = protection.LossDown
	LossNeedsOperator = protection.LossNeedsOperator
	LossFailsOver     = protection.LossFailsOver
	LossDegraded      = protection.LossDegraded
	LossUnaffected    = protection.LossUnaffected
)

type (
	// LossOutcome is what the loss of an environment does to a group.
	LossOutcome = protection.LossOutcome
	// GroupLoss is the effect of an environment's loss on one group.
	GroupLoss = protection.GroupLoss
	// EnvironmentLoss is the effect of losing all hosts of an environment at once.
	EnvironmentLoss = protection.EnvironmentLoss
	// Survey evaluates how groups would respond to a failure, against one state and view.
	Survey = protection.Survey
	// Forecast is a series that will make an active resource fail.
	Forecast = protection.Forecast
	// Response is what the planner will do about a Forecast.
	Response = protection.Response
	// ResponseStep is one operation of a Response.
	ResponseStep = protection.ResponseStep
)

// NewSurvey returns a Survey of s and v at now.
func NewSurvey(s fsm.State, v View, now time.Time) Survey {
	return protection.NewSurvey(s, v, now)
}
