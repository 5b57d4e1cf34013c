package scheduler

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// placementRisk returns a node's score if it is high enough to affect placement, and 0
// otherwise.
func placementRisk(percent int) int {
	if percent < forestall.RiskyNodePercent {
		return 0
	}
	return percent
}

// noteRisk records the score of the chosen node, and explains how scores affected the
// choice among the eligible nodes.
func (p *placement) noteRisk(eligible []NodeInfo) {
	if i := slices.IndexFunc(eligible, func(n NodeInfo) bool { return n.ID == p.node && n.Risk > 0 }); i >= 0 {
		p.risky, p.why = true, fmt.Sprintf("%s has node score %d, but no safer node is available", p.node, eligible[i].Risk)
	} else if i := slices.IndexFunc(eligible, func(n NodeInfo) bool { return n.Risk > 0 }); i >= 0 {
		p.avoided, p.why = eligible[i].ID, fmt.Sprintf("avoiding %s, which has node score %d", eligible[i].ID, eligible[i].Risk)
	}
}
