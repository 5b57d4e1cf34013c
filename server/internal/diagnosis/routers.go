package diagnosis

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/operation"
)

// findRouteFaults sets the faults of the group's routers. A host that does not report counts only if no other
// router works, because every node of a large environment may be a router.
func (k *group) findRouteFaults() {
	for _, f := range k.RouteFaults {
		if f.Group == k.id {
			node := string(f.Node)
			k.routes = append(k.routes, problem.Problem{Kind: problem.RouteFails, Subject: node, Node: node, Note: f.Error})
		}
	}
	if len(k.Route.Endpoints) == 0 || k.Now.Sub(k.View.Since) < 2*facts.EvidenceTTL { // agents are still finding a new leader
		return
	}
	var lost []problem.Problem
	for n := range operation.Routers(k.State, k.Spec) {
		switch seen := k.View.Nodes[n.ID]; {
		case !seen.Connected:
			lost = append(lost, problem.Problem{Kind: problem.RouterLost, Subject: string(n.ID), Node: string(n.ID), Since: seen.Since})
		case !slices.ContainsFunc(k.RouteFaults, func(f forestall.RouteFault) bool { return f.Group == k.id && f.Node == n.ID }):
			return
		}
	}
	k.routes = append(k.routes, lost[:min(len(lost), 1)]...)
	// A fault can be one of the read-only address, or a limit, while the router serves other clients.
	k.unrouted = len(k.routes) > 0 && k.Traffic.GetRequests() == k.Traffic.GetErrors()
}
