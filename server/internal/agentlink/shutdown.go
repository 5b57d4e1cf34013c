package agentlink

import (
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler"
)

// handOvers records what a report says about its host's shutdown, and returns the progress of
// the node's groups. node comes from the agent's certificate, so an agent can announce only
// its own shutdown.
func (a *Hub) handOvers(s fsm.State, node forestall.NodeID, r *forestallpb.Report, now time.Time) (out []*forestallpb.HandOver) {
	var stopped []forestall.ResourceID
	for _, id := range r.GetStoppedByShutdown() {
		stopped = append(stopped, forestall.ResourceID(id))
	}
	a.seen.ReportShutdown(node, r.GetShuttingDown(), stopped, now)
	if !r.GetShuttingDown() {
		return nil
	}
	var groups []forestall.GroupID
	for _, res := range s.ResourcesOn(node) {
		groups = append(groups, res.Group)
	}
	slices.Sort(groups)
	groups = slices.Compact(groups)
	a.seen.MarkUrgent(groups...)
	a.wake()
	view := a.seen.ViewGroups(groups, now)
	view.Nodes = a.seen.ViewNodes(now)
	survey := scheduler.NewSurvey(s, view, now)
	for g := range s.GroupsIn(groups) {
		pending, reason := survey.HandOver(g, node)
		out = append(out, &forestallpb.HandOver{Group: string(g.Spec.ID), Pending: pending, Reason: reason})
	}
	return out
}
