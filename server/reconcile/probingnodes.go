package reconcile

import (
	"cmp"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// peersPerResource is the number of other nodes that probe a resource. Two are
// enough to tell a host failure from a network failure, and a constant keeps
// probe traffic linear in the number of resources.
const peersPerResource = 2

// ProbingNodes selects the nodes that probe r if its group has too few other members.
// It uses rendezvous hashing among the nodes that follow r on a hash ring, so
// adding or removing a node reassigns few probes. It prefers nodes in other
// environments, because a node that fails together with r cannot report it.
func ProbingNodes(r forestall.Resource, nodes []forestall.Node) []forestall.NodeID {
	return newProbingPool(nodes).selectFor(&r, &forestall.GroupSpec{})
}

// probers selects the other nodes that probe r. Nodes with an active or standby member of r's
// group come first, because they have the group's credentials and a network path to it. At
// most one of them is in r's environment. The remaining places are filled from fallback.
func probers(r forestall.Resource, group []forestall.Resource, fallback []forestall.NodeID) []forestall.NodeID {
	out := make([]forestall.NodeID, 0, peersPerResource)
	add := func(n forestall.NodeID) {
		if n != r.Node && len(out) < peersPerResource && !slices.Contains(out, n) {
			out = append(out, n)
		}
	}
	near := r.Node
	self := slices.IndexFunc(group, func(m forestall.Resource) bool { return m.ID == r.ID })
	for i := 1; i < len(group) && len(out) < peersPerResource; i++ { // start after r, to spread the load
		switch m := &group[(self+i)%len(group)]; {
		case m.Role == forestall.RoleNone:
		case m.Environment != r.Environment:
			add(m.Node)
		case near == r.Node:
			near = m.Node
		}
	}
	add(near)
	for _, n := range fallback {
		add(n)
	}
	return out
}

// withRejoiningNodes adds the nodes of former primaries to those that probe the current one. Their
// results let the planner wait for the end of a partition, instead of replacing a good copy.
func withRejoiningNodes(nodes []forestall.NodeID, group []forestall.Resource) []forestall.NodeID {
	for _, m := range group {
		if m.Role == forestall.RoleNone && !m.StaleSince.IsZero() && m.Phase != forestall.Retiring && !slices.Contains(nodes, m.Node) {
			nodes = append(nodes, m.Node)
		}
	}
	return nodes
}

// candidate is a node that could probe a resource.
type candidate struct {
	node forestall.NodeID
	near int // 1 if the node is in the resource's environment
	rank uint64
}

func (c candidate) before(o candidate) bool {
	order := cmp.Or(cmp.Compare(c.near, o.near), cmp.Compare(o.rank, c.rank))
	return order < 0 || order == 0 && c.node < o.node
}

const fnvOffset, fnvPrime = 0xcbf29ce484222325, 0x100000001b3

// fnv1a continues the 64-bit FNV-1a hash h over s. Unlike hash/fnv, it can
// resume from a common prefix without allocating.
func fnv1a(h uint64, s string) uint64 {
	for i := range len(s) {
		h = (h ^ uint64(s[i])) * fnvPrime
	}
	return h
}
