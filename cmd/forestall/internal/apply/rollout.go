package apply

import (
	"cmp"
	"slices"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/render"
)

// classScaleIn is the class of a decision to remove an active instance.
const classScaleIn = "scale-in"

// unfinishedRollout describes the automatic rollout that the group's spec still needs, or returns "".
func unfinishedRollout(r *forestallpb.GetGroupResponse) string {
	g := r.GetGroup()
	policy, latest := g.GetSpec().GetPolicy(), g.GetRevisions().GetLatest()
	automatic := cmp.Or(policy.GetAutonomyFor()[string(forestall.Rollout)], policy.GetAutonomy()) == string(forestall.Auto)
	if removesInstance(r) {
		return "removing an instance; planner: " + r.GetDecision().GetReason()
	}
	if !automatic || !slices.ContainsFunc(g.GetResources(), func(m *forestallpb.Resource) bool {
		return m.GetRole() == string(forestall.RoleServing) && m.GetRevision() != latest
	}) {
		return ""
	}
	if spec, err := convert.Record[forestall.GroupSpec](g.GetSpec()); err == nil && !spec.RollsOutChanges() {
		return "" // its image changes at a restart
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

// removesInstance reports whether the planner is removing an active instance, or is about to.
func removesInstance(r *forestallpb.GetGroupResponse) bool {
	const kind = string(forestall.RollingRestart)
	return r.GetDecision().GetClass() == classScaleIn || slices.ContainsFunc(r.GetOperations(), func(o *forestallpb.Operation) bool {
		return o.GetKind() == kind && o.GetRequestedBy() == "planner" && o.GetEndedAt() == nil
	})
}
