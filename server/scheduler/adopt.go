package scheduler

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// adoptReplica redirects a proposal for a new standby to a node that the spec lists as already
// running a replica. No approval is needed, because the operator applied that spec. The list
// describes the original topology, so it is ignored once the primary is on another node.
func (k *situation) adoptReplica(p proposal) proposal {
	can := k.can
	if can.Adopt == nil || k.source.Node != can.Adopt.Node {
		return p
	}
	for _, replica := range can.AdoptReplicas {
		for _, place := range k.in.Places {
			env := place.Environment.ID
			for _, n := range place.Nodes {
				if n.ID != replica.Node || k.resourcesOn(n.ID) > 0 || !n.canHost() || k.holdOnNode(env, n.ID) != nil {
					continue
				}
				p.place, p.consented = k.placeAmong(env, forestall.Hot, k.in.Spec.Selects), true
				p.place.node = n.ID
				if !slices.ContainsFunc(k.missingCopies(), func(c declaredCopy) bool { return c.Environment == env }) {
					p.place.checks = append(p.place.checks, k.otherDomain(env))
				}
				p.why += fmt.Sprintf("; adopting the replica in %s on %s", replica.DataDir, n.ID)
				return p
			}
		}
	}
	return p
}

// canHost reports whether the node is up, is not shutting down and has a free slot.
func (n NodeInfo) canHost() bool {
	return n.Alive && n.Connected && !n.shuttingDown() && n.Used < n.Slots
}
