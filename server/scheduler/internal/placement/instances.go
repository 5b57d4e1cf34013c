package placement

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// InstanceEnvironments returns where an additional active instance may run, best first. The home environment
// comes last if the whole group has left it, because the reason for that move may persist.
func InstanceEnvironments(k *situation.Group) (all []forestall.EnvironmentID) {
	home := k.In.Spec.Home
	for _, m := range k.Active {
		switch {
		case slices.Contains(all, m.Environment):
		case m.Environment == home:
			all = slices.Insert(all, 0, home)
		default:
			all = append(all, m.Environment)
		}
	}
	if e := k.Environment(home); !slices.Contains(all, home) && (e == nil || !e.Evacuated || all == nil) {
		all = append(all, home)
	}
	return all
}

// Instance places an additional active instance.
func Instance(k *situation.Group) *situation.Placement {
	var options []*situation.Placement
	for _, env := range InstanceEnvironments(k) {
		p := In(k, env, forestall.Hot)
		if env != k.In.Spec.Home {
			p.Checks = append(p.Checks, environmentSpend(k, p)...)
		}
		options = append(options, p)
	}
	return mostPromising(k, options)
}

// LessCrowded returns a placement in the environment of m on a suitable node with at least two active instances
// fewer than that of m, or nil. Nothing requires this move, so any doubt excludes a node. So does a provider's
// host, which costs money while it is used.
func LessCrowded(k *situation.Group, m *situation.Member, suitable func(situation.NodeInfo) bool) *situation.Placement {
	active := map[forestall.NodeID]int{}
	for _, other := range k.Active {
		active[other.Node]++
	}
	e := k.Environment(m.Environment)
	for most := 0; e != nil && most <= active[m.Node]-2; most++ {
		fit := map[forestall.NodeID]bool{}
		for _, n := range e.Nodes {
			fit[n.ID] = active[n.ID] == most && n.Size == "" && suitable(n) && !doubtful(k, n)
		}
		p := Among(k, e.ID, forestall.Hot, func(n forestall.Node) bool {
			return fit[n.ID] && k.In.Spec.Selects(n) && !k.In.Spec.RuleFor(n).Options().NoPromotion
		})
		if !p.Vetoed() {
			return p
		}
	}
	return nil
}

// doubtful reports whether n is at risk, could not start the group, or has an instance that failed
// while the node itself worked.
func doubtful(k *situation.Group, n situation.NodeInfo) bool {
	return n.Risk > 0 || k.FailuresOn(forestall.PreProvision, n.ID) > 0 || k.TakeoverRank(forestall.PreProvision, n.ID, "") == situation.CheckFailed ||
		slices.ContainsFunc(k.Quarantined, func(m *situation.Member) bool {
			return m.Node == n.ID && m.Health == forestall.HealthFailed && m.PhaseSince.After(n.Since) && !m.HealthSince.After(m.PhaseSince)
		})
}
