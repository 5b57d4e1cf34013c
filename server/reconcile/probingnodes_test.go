package reconcile

import (
	"fmt"
	"slices"
	"testing"

	"github.com/forestall/forestall/api/forestall"
)

func TestProbingNodesPreferOtherEnvironments(t *testing.T) {
	var nodes []forestall.Node
	for _, id := range []forestall.NodeID{"east-1", "east-2", "east-3", "west-1", "west-2", "west-3"} {
		nodes = append(nodes, forestall.Node{ID: id, Environment: forestall.EnvironmentID(id[:4])})
	}
	for _, id := range []forestall.ResourceID{"a", "b", "c", "d", "e", "f"} {
		r := forestall.Resource{ID: id, Node: "west-1", Environment: "west"}
		from := ProbingNodes(r, nodes)
		if len(from) != peersPerResource || slices.ContainsFunc(from, func(n forestall.NodeID) bool { return n[:4] == "west" }) {
			t.Errorf("%s in west is probed from %v", id, from)
		}
		if from := ProbingNodes(r, nodes[3:]); len(from) != peersPerResource { // there is no other environment
			t.Errorf("%s is probed only from %v", id, from)
		}
	}
}

func TestProbesAreSpreadOverALargeFleet(t *testing.T) {
	var nodes []forestall.Node
	for i := range 3000 {
		nodes = append(nodes, forestall.Node{ID: forestall.NodeID(fmt.Sprintf("n%04d", i)), Environment: forestall.EnvironmentID(fmt.Sprint("site", i%3))})
	}
	all, fewer, load, moved := newProbingPool(nodes), newProbingPool(nodes[1:]), map[forestall.NodeID]int{}, 0
	for i := range 4 * len(nodes) {
		r := forestall.Resource{ID: forestall.ResourceID(fmt.Sprintf("g%05d-1", i)), Node: nodes[i/4].ID, Environment: nodes[i/4].Environment}
		from := all.selectFor(&r, &forestall.GroupSpec{})
		if load[from[0]]++; load[from[0]] > 24 {
			t.Fatalf("%s is the first choice for six times its share", from[0])
		}
		if from[0] != fewer.selectFor(&r, &forestall.GroupSpec{})[0] {
			moved++
		}
	}
	if moved > 48 {
		t.Errorf("the removal of one node moved %d probes", moved)
	}
}
