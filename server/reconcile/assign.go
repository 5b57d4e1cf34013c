package reconcile

import (
	"cmp"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// Assignment is the work of one node: the resources that it runs or probes and
// the routes that it serves. Its parts are shared between nodes and between
// passes, and must not be modified.
type Assignment struct {
	// Resources lists the node's own resources and those that it probes, by ID.
	Resources []*AssignedResource
	// Groups lists the groups that concern this node but not every node.
	Groups []*AssignedGroup
	// Common is the part that every node receives.
	Common *CommonAssignment
}

// Equal reports whether a and b describe the same work. Both must come from the
// same Assigner, which reuses every part that has not changed.
func (a Assignment) Equal(b Assignment) bool {
	return a.Common == b.Common && slices.Equal(a.Resources, b.Resources) && slices.Equal(a.Groups, b.Groups)
}

// Route returns the route of a group, or nil if the node does not route it.
func (a Assignment) Route(id forestall.GroupID) *forestall.Route {
	if a.Common == nil {
		return nil
	}
	for _, groups := range [][]*AssignedGroup{a.Groups, a.Common.Groups} {
		if i, found := slices.BinarySearchFunc(groups, id, func(g *AssignedGroup, id forestall.GroupID) int { return cmp.Compare(g.ID, id) }); found {
			return groups[i].Route
		}
	}
	return nil
}

// CommonAssignment is the part of an assignment that is the same on every node.
type CommonAssignment struct {
	// Groups lists the groups that every node routes.
	Groups []*AssignedGroup
	// Keep lists the groups that are in recovery or cross-site. Nodes keep their previous
	// assignment for these groups.
	Keep []forestall.GroupID
}

// AssignedResource is a resource with the spec of its group.
type AssignedResource struct {
	// Resource has a zero Index and no Positions, because their change is not new work.
	Resource forestall.Resource
	// Spec is the group's spec as stored, without defaults, and with the resource's revision.
	Spec *forestall.GroupSpec
	// RestartWithoutServers lets its agent restart it while no leader responds.
	RestartWithoutServers bool
	// InMaintenance is true for a database's primary while an operator's maintenance applies to it.
	InMaintenance bool
	// Copies is set for a database's primary. It has the IDs of all resources of its group, separated by spaces.
	Copies string
}

// AssignedGroup is what a node needs to route to a group or to contact its members.
type AssignedGroup struct {
	ID forestall.GroupID
	// Route is nil if the node hosts a resource of the group but does not route it.
	Route *forestall.Route
	// Adaptive is true if the router uses adaptive load balancing for Route.
	Adaptive bool
	// Avoided lists failed endpoints of Route. Routers use them last, even while they have no leader.
	Avoided []forestall.ResourceID
	// Leased is true if routers check the epoch of the group's writer. See Gated.
	Leased bool
	// Members lists the nodes of a single-writer group.
	Members []Member
	// Copies lists the resources of a group that directs readers to its standbys.
	Copies []Copy
}

// Member is a node that hosts a resource of a group.
type Member struct {
	Group forestall.GroupID
	Node  forestall.NodeID
	Peer  string // host:port of the agent's peer API; empty if it has none
	Key   string // hexadecimal SHA-256 of the agent's public key; empty if unknown
}

// Members returns the nodes that host the given resources, without duplicates.
func Members(s fsm.State, resources []forestall.Resource) []Member {
	var all []Member
	for _, r := range resources {
		if !slices.ContainsFunc(all, func(m Member) bool { return m.Node == r.Node }) {
			n, _ := s.Node(r.Node)
			all = append(all, Member{Group: r.Group, Node: r.Node, Peer: n.Peer, Key: n.Key})
		}
	}
	return all
}

// Adaptive reports whether routers may reduce the weight of an unhealthy endpoint
// of g.
func Adaptive(_ fsm.State, g forestall.Group) bool {
	return g.Spec.WriterPolicy == forestall.Multi && g.Spec.Listen != nil && g.Spec.Listen.Balance != forestall.BalanceFixed
}

// avoided returns the failed endpoints of a route, unless they have more than half of its weight.
// A router without a leader cannot learn that they have recovered, and would overload the others.
func avoided(s fsm.State, route forestall.Route) (failed []forestall.ResourceID) {
	total, lost := 0, 0
	for _, e := range route.Endpoints {
		total += e.Weight
		if r, _ := s.Resource(e.Resource); e.Weight > 0 && r.Health == forestall.HealthFailed && r.Phase == forestall.Steady {
			failed, lost = append(failed, e.Resource), lost+e.Weight
		}
	}
	if 2*lost > total {
		return nil
	}
	return failed
}

// Gated reports whether routers drop the responses of a group's writer once its lease has
// expired. An external endpoint keeps running then, and only a power-off can replace it.
func Gated(s forestall.GroupSpec) bool { return s.Leased() && !s.Capabilities().Unmanaged }
