package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/analysis/simulator"
)

// topology is the cluster that `simulate` assumes.
type topology struct {
	environments map[forestall.EnvironmentID]forestall.Environment // declared in the file
	each         int                                               // --nodes; 0 if not set
	stated       map[string]int                                    // --topology
}

func (t topology) check() error {
	for _, name := range slices.Sorted(maps.Keys(t.stated)) {
		if err := forestall.CheckName("--topology", name); err != nil {
			return usageError{err}
		}
		if n := t.stated[name]; n < 0 || n > 20 {
			return usageError{fmt.Errorf("--topology %s=%d: use 0 to 20 nodes", name, n)}
		}
	}
	return nil
}

// places returns the environments and node counts for a group. By default there
// is one node per declared instance, since spare nodes would hide problems.
func (t topology) places(spec forestall.GroupSpec) []simulator.Place {
	nodes := map[forestall.EnvironmentID]int{spec.Home: 1}
	for _, r := range spec.Standbys {
		nodes[r.Environment] += max(r.Count, 1)
	}
	for id, n := range nodes {
		nodes[id] = cmp.Or(t.each, n)
	}
	for name, n := range t.stated {
		nodes[forestall.EnvironmentID(name)] = n
	}
	var all []simulator.Place
	for _, id := range slices.Sorted(maps.Keys(nodes)) {
		e := t.environments[id]
		all = append(all, simulator.Place{Environment: id, Nodes: nodes[id], FailureDomain: e.FailureDomain, Capacity: e.Capacity, HourlyCost: e.HourlyCost})
	}
	return all
}

// topologyFlag formats places as a value of --topology.
func topologyFlag(places []simulator.Place) string {
	var parts []string
	for _, p := range places {
		parts = append(parts, fmt.Sprintf("%s=%d", p.Environment, p.Nodes))
	}
	return strings.Join(parts, ",")
}
