package reconcile

import (
	"reflect"
	"slices"

	"github.com/forestall/forestall"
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

// CommonAssignment is the part of an assignment that is the same on every node.
type CommonAssignment struct {
	// Groups lists the groups that every node routes.
	Groups []*AssignedGroup
	// Keep lists the groups that are in recovery. Nodes keep their previous
	// assignment for these groups.
	Keep []forestall.GroupID
}

// AssignedResource is a resource with the spec of its group.
type AssignedResource struct {
	// Resource has a zero Index, because a new index alone is not new work.
	Resource forestall.Resource
	// Spec is the group's spec as stored, without defaults.
	Spec *forestall.GroupSpec
}

// AssignedGroup is what a node needs to route to a group or to contact its members.
type AssignedGroup struct {
	ID forestall.GroupID
	// Route is nil if the node hosts a resource of the group but does not route it.
	Route *forestall.Route
	// Adaptive is true if the router uses adaptive load balancing for Route.
	Adaptive bool
	// Leased is true if the group has a single writer, which holds a lease.
	Leased bool
	// Members lists the nodes of a single-writer group.
	Members []Member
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
// of g. It is false until the cluster feature version lets users opt out.
func Adaptive(s fsm.State, g forestall.Group) bool {
	return s.Has(fsm.Balance) && g.Spec.WriterPolicy == forestall.Multi && g.Spec.Listen != nil && g.Spec.Listen.Balance != forestall.BalanceFixed
}

// Assigner computes the assignments of all nodes. A pass takes time linear in the
// number of nodes, groups and resources. Probing nodes are selected again only
// when a node joins, leaves or changes its environment.
//
// The zero value is ready to use. An Assigner is not safe for concurrent use.
type Assigner struct {
	nodes     []forestall.Node
	groups    map[forestall.GroupID]cachedGroup
	resources map[forestall.ResourceID]cachedResource
	common    *CommonAssignment
}

type cachedGroup struct {
	spec           *forestall.GroupSpec
	routed, hosted *AssignedGroup // with and without the route
	resources      []forestall.Resource
}

type cachedResource struct {
	*AssignedResource
	vantage []forestall.NodeID // result of Vantage; nil until it is needed
}

// Assign returns the assignment of every node in s.
func (a *Assigner) Assign(s fsm.State) map[forestall.NodeID]Assignment {
	nodes := slices.AppendSeq(make([]forestall.Node, 0, len(a.nodes)), s.Nodes())
	sameNodes := slices.EqualFunc(nodes, a.nodes, func(x, y forestall.Node) bool { return x.ID == y.ID && x.Environment == y.Environment })
	a.nodes = nodes
	groups := a.assignGroups(s)
	resources := a.assignResources(s, sameNodes)
	all := make(map[forestall.NodeID]Assignment, len(nodes))
	for _, n := range nodes {
		all[n.ID] = Assignment{Resources: resources[n.ID], Groups: groups[n.ID], Common: a.common}
	}
	return all
}

// assignGroups updates a.groups and a.common, and returns the other groups by node.
func (a *Assigner) assignGroups(s fsm.State) map[forestall.NodeID][]*AssignedGroup {
	byNode := map[forestall.NodeID][]*AssignedGroup{}
	cache := make(map[forestall.GroupID]cachedGroup, len(a.groups))
	common := &CommonAssignment{}
	for g := range s.Groups() {
		if g.Recovery != nil {
			common.Keep = append(common.Keep, g.Spec.ID)
			continue
		}
		c := a.groups[g.Spec.ID].update(s, g)
		cache[g.Spec.ID] = c
		var routers []forestall.NodeID
		if c.routed != nil {
			if routers = slices.Compact(slices.Sorted(slices.Values(g.Spec.Listen.Nodes))); len(routers) == 0 {
				common.Groups = append(common.Groups, c.routed)
				continue
			}
		}
		for _, n := range routers {
			byNode[n] = append(byNode[n], c.routed)
		}
		for _, m := range c.hosted.Members {
			if !slices.Contains(routers, m.Node) {
				byNode[m.Node] = append(byNode[m.Node], c.hosted)
			}
		}
	}
	a.groups, a.common = cache, reuse(a.common, common)
	return byNode
}

func (c cachedGroup) update(s fsm.State, g forestall.Group) cachedGroup {
	resources := s.ResourcesOf(g.Spec.ID)
	hosted := AssignedGroup{ID: g.Spec.ID, Leased: g.Spec.WriterPolicy != forestall.Multi}
	if hosted.Leased {
		hosted.Members = Members(s, resources)
	}
	next := cachedGroup{spec: reuse(c.spec, &g.Spec), hosted: reuse(c.hosted, &hosted), resources: resources}
	if g.Spec.Listen != nil && len(g.Route.Endpoints) > 0 {
		routed := hosted
		routed.Route, routed.Adaptive = &g.Route, Adaptive(s, g)
		next.routed = reuse(c.routed, &routed)
	}
	return next
}

// assignResources updates a.resources and returns the resources by node.
func (a *Assigner) assignResources(s fsm.State, sameNodes bool) map[forestall.NodeID][]*AssignedResource {
	byNode := make(map[forestall.NodeID][]*AssignedResource, len(a.nodes))
	cache := make(map[forestall.ResourceID]cachedResource, len(a.resources))
	for r := range s.Resources() {
		g, ok := a.groups[r.Group]
		if !ok {
			continue
		}
		r.Index = 0
		c, known := a.resources[r.ID]
		if !known || !sameNodes || c.Resource.Node != r.Node || c.Resource.Environment != r.Environment {
			c.vantage = nil
		}
		if !known || c.Resource != r || c.Spec != g.spec {
			c.AssignedResource = &AssignedResource{Resource: r, Spec: g.spec}
		}
		byNode[r.Node] = append(byNode[r.Node], c.AssignedResource)
		if r.Address != "" {
			if c.vantage == nil {
				c.vantage = Vantage(r, a.nodes)
			}
			for _, n := range probers(r, g.resources, c.vantage) {
				byNode[n] = append(byNode[n], c.AssignedResource)
			}
		}
		cache[r.ID] = c
	}
	a.resources = cache
	return byNode
}

// reuse returns old if next has the same content, so that callers can detect
// changes by comparing pointers.
func reuse[T any](old, next *T) *T {
	if reflect.DeepEqual(old, next) {
		return old
	}
	return next
}
