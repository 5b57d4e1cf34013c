package explain

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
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
	atRisk := slices.ContainsFunc(g.GetResources(), func(m *forestallpb.Resource) bool { return query.AtRisk(m, r.GetScores()) })
	failing := render.Troubled(g) || render.IncompleteInstances(query.Instances(g)) != "" || query.OperationFailedRecently(s.group) || query.RemedyUnconfirmed(g)
	return !healthy || !protected || !configured || !idle || replayDiffers || atRisk || failing
}

// headline returns the group's state with the most important fact about it, and the remedy if
// there is one.
func (s situation) headline() (fact, remedy string) {
	g, d, running := s.group.GetGroup(), s.plan, s.running
	id, p := g.GetSpec().GetId(), g.GetProtection()
	count := render.IncompleteInstances(query.Instances(g))
	state := id + " is " + g.GetState() + format.If(count != "", " with "+count)
	if !slices.ContainsFunc(g.GetResources(), query.IsActive) {
		state = id + " has no active instance"
	}
	active := g.GetState() == string(forestall.Active)
	faulty := !active || render.Troubled(g) || count != ""
	exposed := p != nil && p.GetState() != string(forestall.Protected)
	switch o := running.GetOperation(); {
	case o.GetState() == string(forestall.AwaitingApproval):
		return fmt.Sprintf("%s; a %s is waiting for approval: %s", state, o.GetKind(), o.GetReason()), "forestall operation approve " + o.GetId()
	case o != nil && o.GetEndedAt() == nil:
		return fmt.Sprintf("%s; a %s is at step %s: %s", state, o.GetKind(), o.GetStep(), cmp.Or(running.GetWaiting(), o.GetReason())), ""
	case query.SpecStops(g) && g.GetState() == string(forestall.Stopped):
		return state + ", as its spec declares; to start it, run forestall group start " + id, ""
	case render.RecommendedCommand(d) != "":
		return state + "; " + d.GetReason(), render.RecommendedCommand(d)
	case !active && strings.HasPrefix(d.GetClass(), "failed"), !active && len(g.GetRoute().GetEndpoints()) == 0:
		return state + "; " + d.GetReason(), ""
	case !active && exposed: // the failure may not be confirmed yet
		return state + " and cannot fail over automatically: " + p.GetReason(), p.GetRemedy()
	case len(g.GetRouteFaults()) > 0:
		f := g.GetRouteFaults()[0]
		return fmt.Sprintf("%s, but node %s cannot serve its route: %s", state, f.GetNode(), f.GetError()), ""
	case !query.IsRoutine(d) && (!query.IsDrill(d) || !faulty && !exposed && g.GetConfigStatus() == string(specdiff.Applied)):
		return state + "; " + d.GetReason(), ""
	case render.RejectedConfig(g) != "":
		return state + ", but " + render.RejectedConfig(g), "correct the spec or the file and apply it again"
	case exposed:
		return state + "; " + render.ProtectionText(p), p.GetRemedy()
	case g.GetConfigStatus() == string(specdiff.PendingRestart):
		return state + "; configuration changes are pending a restart", "forestall group restart " + id
	case faulty:
		return state + "; no move is planned" + format.If(!query.IsDrill(d), ": "+d.GetReason()), ""
	case p.GetWarning() != "":
		return state + " and protected, but " + p.GetWarning(), ""
	}
	return state + format.If(p != nil, " and protected") + "; no action is needed", ""
}
