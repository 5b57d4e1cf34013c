package apply

import (
	"cmp"
	"slices"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/render"
)

// unfinishedRollout describes the automatic rollout that the group's spec still needs, or returns "".
func unfinishedRollout(r *forestallpb.GetGroupResponse) string {
	g := r.GetGroup()
	policy, latest := g.GetSpec().GetPolicy(), g.GetRevisions().GetLatest()
	automatic := cmp.Or(policy.GetAutonomyFor()[string(forestall.Rollout)], policy.GetAutonomy()) == string(forestall.Auto)
	if !automatic || !slices.ContainsFunc(g.GetResources(), func(m *forestallpb.Resource) bool {
		return m.GetRole() == string(forestall.RoleServing) && m.GetRevision() != latest
	}) {
		return ""
	}
	for _, o := range r.GetOperations() {
		if o.GetProgress() != nil && o.GetEndedAt() == nil {
			return "rollout: " + render.RolloutProgress(o)
		}
	}
	if slices.ContainsFunc(r.GetDecision().GetGuards(), func(g *forestallpb.Guard) bool { return g.GetName() == "source" && !g.GetOk() }) {
		return "" // the instances have local data, so the change is pending a restart in place
	}
	return "the change is not rolled out yet; planner: " + r.GetDecision().GetReason()
}
