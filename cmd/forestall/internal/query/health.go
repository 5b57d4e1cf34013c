package query

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// Instances returns the number of active instances of g that have neither failed nor been stopped,
// and the number that its spec declares.
func Instances(g *forestallpb.Group) (running, declared int) {
	for _, r := range g.GetResources() {
		if IsActive(r) && r.GetHealth() != string(forestall.HealthFailed) && !r.GetStopped() {
			running++
		}
	}
	declared = max(1, int(g.GetSpec().GetInstances()))
	if spec, err := convert.Record[forestall.GroupSpec](g.GetSpec()); err == nil {
		declared = spec.WithDefaults().Instances // a list of members determines the default
	}
	return running, declared
}

// InService reports whether r is an active instance or a standby.
func InService(r *forestallpb.Resource) bool {
	return IsActive(r) || r.GetRole() == string(forestall.RoleStandby)
}

// IsUnhealthy reports whether r is degraded or has failed.
func IsUnhealthy(r *forestallpb.Resource) bool {
	health := forestall.Health(r.GetHealth())
	return health == forestall.HealthDegraded || health == forestall.HealthFailed
}

// AtRisk reports whether r is in service and is unhealthy or forecast to fail, or is active with a
// stale score.
func AtRisk(r *forestallpb.Resource, scores []*forestallpb.FailureScore) bool {
	return InService(r) && (IsUnhealthy(r) || slices.ContainsFunc(scores, func(s *forestallpb.FailureScore) bool {
		return s.GetResource() == r.GetId() && (s.GetToFailure() != nil || s.GetStale() && IsActive(r))
	}))
}

// failureRelevance is how long a failed operation or remedy is shown without --verbose.
const failureRelevance = 24 * time.Hour

// OperationFailedRecently reports whether a recent operation ended with an error.
func OperationFailedRecently(r *forestallpb.GetGroupResponse) bool {
	return slices.ContainsFunc(r.GetOperations(), func(o *forestallpb.Operation) bool {
		return o.GetError() != "" && time.Since(o.GetEndedAt().AsTime()) < failureRelevance
	})
}

// RemedyUnconfirmed reports whether a recent remedy is not known to have removed its risk.
func RemedyUnconfirmed(g *forestallpb.Group) bool {
	return slices.ContainsFunc(g.GetRemedies(), func(x *forestallpb.RemedyAttempt) bool {
		return x.GetResult() != string(forestall.RemedyCured) && time.Since(x.GetAt().AsTime()) < failureRelevance
	})
}
