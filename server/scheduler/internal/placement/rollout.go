package placement

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// Baseline places the baseline instance that the canary at p is compared with. It uses
// another host in the same environment, so that the loss of one host does not affect both.
func Baseline(k *situation.Group, p *situation.Placement) *situation.Placement {
	after := *k
	after.In.Places = slices.Clone(k.In.Places)
	if e := after.Environment(p.Environment); e != nil {
		e.Used, e.Nodes = e.Used+1, slices.Clone(e.Nodes)
		for i, n := range e.Nodes {
			if n.ID == p.Node {
				e.Nodes[i].Used = n.Slots
			}
		}
	}
	b := In(&after, p.Environment, forestall.Hot)
	for i := range b.Checks {
		b.Checks[i].Name = "baseline-capacity"
		b.Checks[i].Lifts += "; or omit --baseline"
	}
	b.Checks = append(b.Checks, Spend(k, b.Hourly))
	return b
}

// Crowding ranks a node by its active instances other than source. One that stays after the rollout
// outweighs all that do not.
func Crowding(k *situation.Group, progress forestall.RolloutProgress, source *situation.Member, node forestall.NodeID) (rank int) {
	for _, m := range k.Active {
		switch {
		case m.Node != node || m.ID == source.ID:
		case progress.Replaces(m.Resource):
			rank++
		default:
			rank += len(k.Active)
		}
	}
	return rank
}

// Successor places the replacement of source on the least crowded node. It takes the slot of a
// quarantined instance only if no equally good node has a free one.
func Successor(k *situation.Group, progress forestall.RolloutProgress, source *situation.Member, env forestall.EnvironmentID) (p *situation.Placement) {
	ranks := []int{0}
	for _, m := range k.Active {
		ranks = append(ranks, Crowding(k, progress, source, m.Node))
	}
	slices.Sort(ranks)
	options := []*situation.Group{k, WithoutEvictable(k)}
	for _, allowHeld := range []bool{false, true} {
		for _, rank := range slices.Compact(slices.Clone(ranks)) {
			for _, option := range options {
				p = Among(option, env, forestall.Hot, func(n forestall.Node) bool {
					portTaken := k.In.Status.FixedPort && option.ResourcesOn(n.ID) > 0
					return k.In.Spec.Selects(n) && !k.In.Spec.RuleFor(n).Options().NoPromotion && !portTaken &&
						Crowding(k, progress, source, n.ID) <= rank && (allowHeld || k.HoldOnNode(env, n.ID) == nil)
				})
				if !p.Vetoed() {
					return p
				}
			}
		}
	}
	for i, g := range p.Checks {
		if !g.OK && k.In.Status.FixedPort {
			p.Checks[i].Lifts += " (with process.port, the node must have no other instance of the group)"
		}
		if !g.OK && k.In.Asked != nil && k.In.Spec.Instances > 1 && PortTakenEverywhere(k) {
			p.Checks[i].Lifts += ", or lower instances by one for the rollout"
		}
		if !g.OK && k.In.Asked == nil && progress.Round == 0 {
			p.Checks[i].Lifts += ", or restart in place with forestall group restart " + string(k.In.Spec.ID)
		}
	}
	return p
}

// WithoutEvictable returns the situation after the removal of the group's quarantined and retiring instances.
func WithoutEvictable(k *situation.Group) *situation.Group {
	after := *k
	after.In.Members, after.In.Places = nil, slices.Clone(k.In.Places)
	for _, m := range k.In.Members {
		e := after.Environment(m.Environment)
		if m.Phase != forestall.Quarantine && m.Phase != forestall.Retiring || m.Claim != "" || !k.Node(&m).Connected {
			after.In.Members = append(after.In.Members, m)
			continue
		}
		e.Used, e.Nodes = e.Used-1, slices.Clone(e.Nodes)
		e.Nodes[slices.IndexFunc(e.Nodes, func(n situation.NodeInfo) bool { return n.ID == m.Node })].Used--
	}
	return &after
}

// PortTakenEverywhere reports whether the group uses its fixed port on every host at home.
func PortTakenEverywhere(k *situation.Group) bool {
	home := k.Environment(k.In.Spec.Home)
	return k.In.Status.RollsOut && k.In.Status.FixedPort && home != nil && !slices.ContainsFunc(home.Nodes, func(n situation.NodeInfo) bool {
		return k.In.Spec.Selects(n.In(home.ID)) && k.ResourcesOn(n.ID) == 0
	})
}
