package placement

import (
	"cmp"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// TierFor returns hot for a member that is about to become active, and otherwise tier.
func TierFor(k *situation.Group, standby bool, tier forestall.Tier) forestall.Tier {
	if !standby && (!k.In.Status.Routed || ShortOfInstances(k)) {
		return forestall.Hot
	}
	return tier
}

func ShortOfInstances(k *situation.Group) bool {
	return len(k.Active) > 0 && len(k.Active) < k.In.Spec.Instances
}

// Adoptee selects the node that will monitor the adopted member a. If the spec names no
// node, it spreads the group's members over the home environment.
func Adoptee(k *situation.Group, a situation.Adoptee) *situation.Placement {
	p := &situation.Placement{ID: a.ID, Environment: a.Environment, Tier: TierFor(k, a.Standby, a.Tier)}
	var fit []situation.NodeInfo
	if e := k.Environment(a.Environment); e != nil && (e.Capacity == 0 || e.Used < e.Capacity) {
		fit = slices.DeleteFunc(slices.Clone(e.Nodes), func(n situation.NodeInfo) bool {
			unavailable := !n.CanHost()
			return unavailable || a.Node != "" && n.ID != a.Node || a.Node == "" && k.HoldOnNode(a.Environment, n.ID) != nil
		})
	}
	value := cmp.Or(string(a.Node), "every node in "+string(a.Environment)) + " is disconnected or full"
	if len(fit) > 0 {
		p.Node = slices.MinFunc(fit, func(a, b situation.NodeInfo) int {
			return cmp.Or(cmp.Compare(k.ResourcesOn(a.ID), k.ResourcesOn(b.ID)), cmp.Compare(a.Used, b.Used), cmp.Compare(a.ID, b.ID))
		}).ID
		value = string(p.Node) + " has a free slot"
	}
	p.Checks = []forestall.Guard{situation.NewGuard("adoption", p.Node != "", value, "a connected node with a free slot", "start the agent, or raise its slots or the environment's capacity")}
	return p
}
