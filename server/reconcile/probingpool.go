package reconcile

import (
	"cmp"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// ringWindow is the number of an environment's nodes among which a resource's probing nodes are
// selected. Ranking all nodes for every resource would take a new leader of a large fleet seconds.
const ringWindow = 16

// probingPool holds the nodes of each environment as a consistent-hash ring.
type probingPool []ring

type ring struct {
	environment forestall.EnvironmentID
	points      []ringPoint // sorted by position
}

type ringPoint struct {
	position uint64
	node     forestall.NodeID
}

func byPosition(a, b ringPoint) int {
	if a.position == b.position {
		return cmp.Compare(a.node, b.node)
	}
	return cmp.Compare(a.position, b.position)
}

// ringPosition mixes the hash of a name, because FNV keeps similar names close together.
func ringPosition(name string) uint64 {
	h := fnv1a(fnvOffset, name)
	return (h ^ h>>32) * 0x9e3779b97f4a7c15
}

func newProbingPool(nodes []forestall.Node) (pool probingPool) {
	for i := range nodes {
		n := &nodes[i]
		at := slices.IndexFunc(pool, func(r ring) bool { return r.environment == n.Environment })
		if at < 0 {
			at, pool = len(pool), append(pool, ring{environment: n.Environment})
		}
		pool[at].points = append(pool[at].points, ringPoint{ringPosition(string(n.ID)), n.ID})
	}
	for _, r := range pool {
		slices.SortFunc(r.points, byPosition)
	}
	return pool
}

// without returns the pool of the nodes that are not excluded.
func (pool probingPool) without(excluded func(forestall.NodeID) bool) (rest probingPool) {
	for _, r := range pool {
		rest = append(rest, ring{r.environment, slices.DeleteFunc(slices.Clone(r.points), func(p ringPoint) bool { return excluded(p.node) })})
	}
	return rest
}

// selectFor implements ProbingNodes for the environments that spec reaches.
func (pool probingPool) selectFor(r *forestall.Resource, spec *forestall.GroupSpec) []forestall.NodeID {
	prefix, start := fnv1a(fnv1a(fnvOffset, string(r.ID)), "\x00"), ringPoint{position: ringPosition(string(r.ID))}
	best := make([]candidate, 0, peersPerResource+1)
	for _, ring := range pool {
		if spec.Confined && !spec.Reaches(ring.environment) {
			continue
		}
		first, _ := slices.BinarySearchFunc(ring.points, start, byPosition)
		for i := range min(ringWindow, len(ring.points)) {
			node := ring.points[(first+i)%len(ring.points)].node
			c := candidate{node: node, rank: fnv1a(prefix, string(node))}
			if ring.environment == r.Environment {
				c.near = 1
			}
			at := len(best)
			for at > 0 && c.before(best[at-1]) {
				at--
			}
			if at < peersPerResource && node != r.Node {
				best = slices.Insert(best, at, c)
				best = best[:min(len(best), peersPerResource)]
			}
		}
	}
	out := make([]forestall.NodeID, len(best))
	for i, c := range best {
		out[i] = c.node
	}
	return out
}
