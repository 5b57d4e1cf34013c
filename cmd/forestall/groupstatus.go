package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
	"github.com/forestall/forestall/cmd/forestall/internal/render"
	"github.com/forestall/forestall/internal/spec/specdiff"
)

// groupState returns the state of g, marked if it is only the last known one.
func groupState(g *forestallpb.Group) string {
	return g.GetState() + format.If(g.GetStale(), " (stale)")
}

// headline returns the most important fact about a group now, and the remedy if there is
// one. d is the planner's current decision, and running the group's operation or nil.
func headline(g *forestallpb.Group, d *forestallpb.Decision, running *forestallpb.GetOperationResponse) (fact, remedy string) {
	id, p := g.GetSpec().GetId(), g.GetProtection()
	state := id + " is " + g.GetState()
	if !slices.ContainsFunc(g.GetResources(), query.IsActive) {
		state = id + " has no active instance"
	}
	active := g.GetState() == string(forestall.Active)
	exposed := p != nil && p.GetState() != string(forestall.Protected)
	switch o := running.GetOperation(); {
	case o.GetState() == string(forestall.AwaitingApproval):
		return fmt.Sprintf("%s; a %s is waiting for approval: %s", state, o.GetKind(), o.GetReason()), "forestall operation approve " + o.GetId()
	case o != nil && o.GetEndedAt() == nil:
		return fmt.Sprintf("%s; a %s is at step %s: %s", state, o.GetKind(), o.GetStep(), cmp.Or(running.GetWaiting(), o.GetReason())), ""
	case render.RecommendedCommand(d) != "":
		return state + "; " + d.GetReason(), render.RecommendedCommand(d)
	case !active && strings.HasPrefix(d.GetClass(), "failed"), !active && len(g.GetRoute().GetEndpoints()) == 0:
		return state + "; " + d.GetReason(), ""
	case !active && exposed: // the failure may not be confirmed yet
		return state + " and cannot fail over automatically: " + p.GetReason(), p.GetRemedy()
	case len(g.GetRouteFaults()) > 0:
		f := g.GetRouteFaults()[0]
		return fmt.Sprintf("%s, but node %s cannot serve its route: %s", state, f.GetNode(), f.GetError()), ""
	case !query.IsRoutine(d) && (d.GetClass() != "drill" || !exposed && g.GetConfigStatus() == string(specdiff.Applied)):
		return state + "; " + d.GetReason(), ""
	case render.RejectedConfig(g) != "":
		return state + ", but " + render.RejectedConfig(g), "correct the spec or the file and apply it again"
	case exposed:
		return state + "; " + render.ProtectionText(p), p.GetRemedy()
	case g.GetConfigStatus() == string(specdiff.PendingRestart):
		return state + "; configuration changes are pending a restart", "forestall group restart " + id
	case !active:
		return state + "; no move is planned: " + d.GetReason(), ""
	}
	return state + format.If(p != nil, " and protected") + "; no action is needed", ""
}
