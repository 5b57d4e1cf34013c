package reconcile

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// Assigner maintains the assignments of all nodes. An update takes time proportional to
// the number of changed groups, unless a node has joined or left, or a hold has changed.
//
// The zero value is ready to use. An Assigner is not safe for concurrent use.
type Assigner struct {
	mark       fsm.Mark
	nodes      []forestall.Node // sorted by ID
	groups     map[forestall.GroupID]cachedGroup
	shares     map[forestall.NodeID]map[forestall.GroupID]share
	everywhere map[forestall.GroupID]*AssignedGroup // routed by every node
	common     *CommonAssignment
	holds      []forestall.Hold

	lost    []forestall.NodeID // sorted; see SetLost
	flipped []forestall.NodeID // lost or back since the last Update

	pool, running probingPool // all nodes, and those that are not lost
}

type cachedGroup struct {
	spec           *forestall.GroupSpec
	routed, hosted *AssignedGroup // with and without the route
	resources      []cachedResource
	nodes          []forestall.NodeID // nodes that have a share in the group
	substituted    bool               // a probing node is lost
}

type cachedResource struct {
	*AssignedResource
	probingNodes []forestall.NodeID // result of ProbingNodes; nil until it is needed
}

// share is the part of a node's assignment that concerns one group.
type share struct {
	resources []*AssignedResource
	group     *AssignedGroup
}

// SetLost replaces the sorted list of nodes that are not running, and reports whether an
// Update is needed. Running nodes then take over their probes. A lost node keeps its
// assignment, so that it resumes probing as soon as it returns.
func (a *Assigner) SetLost(lost []forestall.NodeID) (changed bool) {
	if !slices.Equal(lost, a.lost) {
		for _, n := range slices.Concat(a.lost, lost) {
			if _, is := slices.BinarySearch(lost, n); is != a.isLost(n) {
				a.flipped = append(a.flipped, n)
			}
		}
		a.lost = lost
	}
	return len(a.flipped) > 0
}

func (a *Assigner) isLost(n forestall.NodeID) bool {
	_, lost := slices.BinarySearch(a.lost, n)
	return lost
}

// Assign returns the assignment of every node in s.
func (a *Assigner) Assign(s fsm.State) map[forestall.NodeID]Assignment {
	a.Update(s)
	all := make(map[forestall.NodeID]Assignment, len(a.nodes))
	for _, n := range a.nodes {
		all[n.ID] = a.Of(n.ID)
	}
	return all
}

// Of returns the assignment of a node as of the last Update.
func (a *Assigner) Of(node forestall.NodeID) Assignment {
	as := Assignment{Common: a.common}
	for _, sh := range a.shares[node] {
		as.Resources = append(as.Resources, sh.resources...)
		if sh.group != nil {
			as.Groups = append(as.Groups, sh.group)
		}
	}
	slices.SortFunc(as.Resources, func(x, y *AssignedResource) int { return cmp.Compare(x.Resource.ID, y.Resource.ID) })
	slices.SortFunc(as.Groups, byID)
	return as
}

func byID(x, y *AssignedGroup) int { return cmp.Compare(x.ID, y.ID) }

// Update brings the assignments up to date with s. It returns the nodes whose assignment
// or record may have changed, or all if that may be true of any node.
func (a *Assigner) Update(s fsm.State) (nodes []forestall.NodeID, all bool) {
	if a.common == nil {
		a.groups, a.shares = map[forestall.GroupID]cachedGroup{}, map[forestall.NodeID]map[forestall.GroupID]share{}
		a.everywhere, a.common = map[forestall.GroupID]*AssignedGroup{}, &CommonAssignment{}
	}
	changes, known := s.ChangedSince(a.mark)
	a.mark = s.Mark()
	groups, nodes := changes.Groups, changes.Nodes
	if holds := activeHolds(s); !known || !slices.Equal(holds, a.holds) {
		groups, a.holds = slices.AppendSeq(s.GroupIDs(), maps.Keys(a.groups)), holds
	}
	if !known || len(nodes) > 0 {
		groups = append(groups, a.updateNodes(s)...)
	}
	if !known || len(nodes)+len(a.flipped) > 0 {
		groups = append(groups, a.updateRunning()...)
	}
	for _, n := range changes.Nodes { // members carry their node's address and key
		groups = slices.AppendSeq(groups, maps.Keys(a.shares[n]))
	}
	for _, id := range sorted(groups) {
		before := a.everywhere[id]
		nodes = append(nodes, a.groups[id].nodes...)
		a.updateGroup(s, id)
		nodes = append(nodes, a.groups[id].nodes...)
		all = all || a.everywhere[id] != before
	}
	if keep := append(kept(s), s.SharedGroups()...); all || !slices.Equal(keep, a.common.Keep) {
		a.common, all = &CommonAssignment{Groups: slices.SortedFunc(maps.Values(a.everywhere), byID), Keep: keep}, true
	}
	slices.Sort(nodes)
	return slices.Compact(nodes), all || !known
}

// kept returns the groups whose node assignments must stay unchanged, because they are
// recovering or unconfirmed after a restore.
func kept(s fsm.State) []forestall.GroupID {
	return append(s.Recovering(), s.Federation().Unconfirmed...)
}

// updateNodes selects probing nodes again after nodes have joined, left or changed their
// environment. It returns the groups for which the selection differs.
func (a *Assigner) updateNodes(s fsm.State) (groups []forestall.GroupID) {
	left := make(map[forestall.NodeID]forestall.EnvironmentID, len(a.nodes))
	for _, n := range a.nodes {
		left[n.ID] = n.Environment
	}
	a.nodes = slices.AppendSeq(a.nodes[:0], s.Nodes())
	var joined []forestall.Node
	for _, n := range a.nodes {
		if left[n.ID] == n.Environment {
			delete(left, n.ID)
		} else {
			joined = append(joined, n)
		}
	}
	if len(joined)+len(left) == 0 {
		return nil
	}
	a.pool = newProbingPool(a.nodes)
	for id, g := range a.groups {
		if g.spec.Confined { // its routers and probing nodes are not cached
			groups = append(groups, id)
			continue
		}
		for i := range g.resources {
			r := &g.resources[i]
			if guest := g.spec.GuestNode(r.Resource); guest != "" && slices.ContainsFunc(joined, func(n forestall.Node) bool { return n.ID == guest }) {
				groups = append(groups, id)
			}
			if r.probingNodes == nil {
				continue
			}
			if next := a.pool.selectFor(&r.Resource, g.spec); !slices.Equal(next, r.probingNodes) {
				r.probingNodes, groups = next, append(groups, id)
			}
		}
	}
	return groups
}

// updateRunning returns the groups whose substitute probing nodes may have changed.
func (a *Assigner) updateRunning() (groups []forestall.GroupID) {
	a.running = a.pool.without(a.isLost)
	for _, n := range a.flipped {
		groups = slices.AppendSeq(groups, maps.Keys(a.shares[n]))
	}
	a.flipped = nil
	for id, g := range a.groups {
		if g.substituted {
			groups = append(groups, id)
		}
	}
	return groups
}

// substitutes returns the nodes that should probe r when lost nodes are excluded from the
// selection.
func (a *Assigner) substitutes(spec forestall.GroupSpec, r forestall.Resource, group []forestall.Resource) []forestall.NodeID {
	group = slices.DeleteFunc(slices.Clone(group), func(m forestall.Resource) bool { return m.ID != r.ID && a.isLost(m.Node) })
	return probers(r, group, a.running.selectFor(&r, &spec))
}

func (a *Assigner) updateGroup(s fsm.State, id forestall.GroupID) {
	old := a.groups[id]
	for _, n := range old.nodes {
		if delete(a.shares[n], id); len(a.shares[n]) == 0 {
			delete(a.shares, n)
		}
	}
	delete(a.groups, id)
	delete(a.everywhere, id)
	g, exists := s.Group(id)
	if !exists || g.Recovery != nil {
		return
	}
	resources := s.ResourcesOf(id)
	c, shares := old.update(s, g, resources), map[forestall.NodeID]share{}
	if c.routed != nil && len(g.Spec.Listen.Nodes) == 0 && !g.Spec.Confined {
		a.everywhere[id] = c.routed
	} else {
		for _, m := range c.hosted.Members {
			shares[m.Node] = share{group: c.hosted}
		}
		if c.routed != nil {
			for _, n := range g.Spec.Listen.Nodes {
				shares[n] = share{group: c.routed}
			}
			for i := 0; len(g.Spec.Listen.Nodes) == 0 && i < len(a.nodes); i++ {
				if g.Spec.Reaches(a.nodes[i].Environment) {
					shares[a.nodes[i].ID] = share{group: c.routed}
				}
			}
		}
	}
	for _, r := range resources {
		spec := c.spec
		if r.Revision != g.Revisions.Latest {
			spec = new(g.SpecFor(r))
		}
		cached, nodes := old.resource(AssignedResource{
			Resource: r, Spec: spec, Copies: copiesOf(g, r, resources),
			RestartWithoutServers: restartsWithoutServers(g, r, a.holds), InMaintenance: primaryInMaintenance(g, r, a.holds),
		}), []forestall.NodeID{r.Node}
		if r.Address != "" {
			if cached.probingNodes == nil || g.Spec.Confined || old.spec.Confined {
				cached.probingNodes = a.pool.selectFor(&r, c.spec)
			}
			nodes = append(nodes, probers(r, resources, cached.probingNodes)...)
			if slices.ContainsFunc(nodes[1:], a.isLost) {
				nodes, c.substituted = append(nodes, a.substitutes(g.Spec, r, resources)...), true
				slices.Sort(nodes)
				nodes = slices.Compact(nodes)
			}
			if r.Role == forestall.RoleWriter && g.Spec.Capabilities().HoldsData {
				nodes = withRejoiningNodes(nodes, resources)
			}
		}
		if guest := g.Spec.GuestNode(r); guest != "" && !slices.Contains(nodes, guest) {
			if n, joined := s.Node(guest); joined && g.Spec.Reaches(n.Environment) {
				nodes = append(nodes, guest)
			}
		}
		for _, n := range nodes {
			shares[n] = share{append(shares[n].resources, cached.AssignedResource), shares[n].group}
		}
		c.resources = append(c.resources, cached)
	}
	for n, sh := range shares {
		if a.shares[n] == nil {
			a.shares[n] = map[forestall.GroupID]share{}
		}
		a.shares[n][id], c.nodes = sh, append(c.nodes, n)
	}
	a.groups[id] = c
}

func (c cachedGroup) update(s fsm.State, g forestall.Group, resources []forestall.Resource) cachedGroup {
	hosted := AssignedGroup{ID: g.Spec.ID, Leased: Gated(g.Spec)}
	if g.Spec.Leased() {
		hosted.Members = Members(s, resources)
	}
	if g.Spec.PublishesCopies() || g.Spec.Capabilities().Discoverable {
		hosted.Copies = databaseCopies(resources)
	}
	next := cachedGroup{spec: reuse(c.spec, new(g.Spec)), hosted: reuse(c.hosted, &hosted)}
	if g.Spec.Listen != nil && (len(g.Route.Endpoints) > 0 || g.Route.Listen.ReadOnly != nil) { // readers need no primary
		routed := hosted
		routed.Route, routed.Adaptive, routed.Avoided = new(g.Route), Adaptive(s, g), avoided(s, g.Route)
		next.routed = reuse(c.routed, &routed)
	} else if g.Spec.Listen != nil && len(g.Spec.Listen.Hosts) > 0 {
		routed := hosted
		routed.Route = reservation(s, g)
		next.routed = reuse(c.routed, &routed)
	}
	return next
}

// reservation returns a route that rejects the clients of a group without endpoints. Another group's wildcard
// or shorter path would otherwise get their requests and cookies.
func reservation(s fsm.State, g forestall.Group) *forestall.Route {
	r := g.Route
	r.Listen = s.ListenOf(g.Spec)
	r.Listen.HoldMax, r.Listen.ReadOnly = 0, nil
	return &r
}

// resource returns the cache entry for want, reusing the parts that are still valid.
func (c cachedGroup) resource(want AssignedResource) (next cachedResource) {
	r := &want.Resource
	r.Index, r.Positions = 0, forestall.StandbyPositions{}
	for _, old := range c.resources {
		if old.Resource.ID == r.ID && old.Resource.Node == r.Node && old.Resource.Environment == r.Environment {
			next = old
		}
	}
	if old := next.AssignedResource; old != nil && old.Resource == *r {
		same := want
		if same.Spec = reuse(old.Spec, want.Spec); same == *old {
			return next
		}
	}
	next.AssignedResource = new(want)
	return next
}

// copiesOf returns AssignedResource.Copies for r.
func copiesOf(g forestall.Group, r forestall.Resource, group []forestall.Resource) string {
	if r.Role != forestall.RoleWriter || !g.Spec.Capabilities().HoldsData {
		return ""
	}
	ids := make([]string, len(group))
	for i, m := range group {
		ids[i] = string(m.ID)
	}
	return strings.Join(ids, " ")
}

// reuse returns old if next has the same content, so that callers can detect
// changes by comparing pointers.
func reuse[T any](old, next *T) *T {
	if reflect.DeepEqual(old, next) {
		return old
	}
	return next
}
