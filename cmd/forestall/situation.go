package main

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
	"github.com/forestall/forestall/cmd/forestall/internal/render"
	"github.com/forestall/forestall/internal/spec/specdiff"
)

// situation is the current state of a group, which explain shows before the stored decision.
type situation struct {
	group   *forestallpb.GetGroupResponse
	plan    *forestallpb.Decision             // a fresh decision, because the stored one can have outdated values
	running *forestallpb.GetOperationResponse // nil if the group has no operation
}

func readSituation(ctx context.Context, c *client.Client, id string) (s situation, err error) {
	if s.group, err = c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: id}); err != nil {
		return s, err
	}
	plan, err := c.Plan(ctx, &forestallpb.PlanRequest{Group: id})
	if err != nil || len(plan.GetDecisions()) == 0 {
		return s, err
	}
	s.plan = plan.GetDecisions()[0]
	if operation := s.group.GetGroup().GetOperation(); operation != "" {
		s.running, err = c.GetOperation(ctx, &forestallpb.GetOperationRequest{Id: operation})
	}
	return s, err
}

// needsAttention reports whether explain must show the details of r without --verbose.
func (s situation) needsAttention(r *forestallpb.ExplainResponse) bool {
	g, stored := s.group.GetGroup(), r.GetDecision()
	healthy := g.GetState() == string(forestall.Active) && !g.GetStale() && len(g.GetRouteFaults())+len(r.GetLostWeights()) == 0
	protected := g.GetProtection().GetState() == string(forestall.Protected) && g.GetProtection().GetExposure() == ""
	configured := g.GetConfigStatus() == string(specdiff.Applied) && render.RejectedConfig(g) == ""
	idle := query.IsRoutine(s.plan) && query.IsRoutine(stored) && s.plan.GetOperation() == "" &&
		g.GetOperation() == "" && g.GetUnitMove() == nil && g.GetRecovery() == nil && !g.GetDeleting()
	replayDiffers := stored.GetPlanner() == r.GetPlanner() && !r.GetIdentical()
	return !healthy || !protected || !configured || !idle || replayDiffers || resourceAtRisk(g, r.GetScores()) || recentFailure(s.group)
}

// resourceAtRisk reports whether an active instance or a standby is unhealthy or forecast to
// fail, or whether the score of an active instance is stale.
func resourceAtRisk(g *forestallpb.Group, scores []*forestallpb.FailureScore) bool {
	return slices.ContainsFunc(g.GetResources(), func(r *forestallpb.Resource) bool {
		if !query.IsActive(r) && r.GetRole() != string(forestall.RoleStandby) {
			return false
		}
		health := forestall.Health(r.GetHealth())
		return health == forestall.HealthDegraded || health == forestall.HealthFailed || slices.ContainsFunc(scores, func(s *forestallpb.FailureScore) bool {
			return s.GetResource() == r.GetId() && (s.GetToFailure() != nil || s.GetStale() && query.IsActive(r))
		})
	})
}

// failureRelevance is how long explain shows its details after a failed operation or remedy.
const failureRelevance = 24 * time.Hour

// recentFailure reports whether a recent operation ended with an error, or a recent remedy is
// not known to have removed its risk.
func recentFailure(r *forestallpb.GetGroupResponse) bool {
	recent := func(t *timestamppb.Timestamp) bool { return time.Since(t.AsTime()) < failureRelevance }
	for _, o := range r.GetOperations() {
		if o.GetError() != "" && recent(o.GetEndedAt()) {
			return true
		}
	}
	for _, x := range r.GetGroup().GetRemedies() {
		if x.GetResult() != string(forestall.RemedyCured) && recent(x.GetAt()) {
			return true
		}
	}
	return false
}
