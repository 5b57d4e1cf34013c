package situation

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func InMaintenance(r *forestall.Resource, holds []forestall.Hold, now time.Time) bool {
	return slices.ContainsFunc(holds, func(h forestall.Hold) bool {
		return h.Mode == forestall.Maintenance && (h.Until.IsZero() || h.Until.After(now)) && holdCoversResource(h, r)
	})
}

// Held reports whether any of the holds applies to r.
func Held(r *forestall.Resource, holds []forestall.Hold) bool {
	return slices.ContainsFunc(holds, func(h forestall.Hold) bool { return holdCoversResource(h, r) })
}

// holdCoversResource reports whether the pause, maintenance or kill switch h applies to r.
func holdCoversResource(h forestall.Hold, r *forestall.Resource) bool {
	return h.Scope == forestall.ScopeFleet || h.Scope == forestall.ScopeGroup && h.Name == string(r.Group) ||
		h.Scope == forestall.ScopeResource && h.Name == string(r.ID) || holdCovers(h, r.Environment, r.Node)
}

// HoldOn returns the first pause, maintenance or kill switch that applies to the group, its
// home environment or any of ms.
func (k *Group) HoldOn(ms ...*Member) *forestall.Hold {
	for i, h := range k.In.Holds {
		for _, m := range ms {
			if m != nil && (holdCovers(h, m.Environment, m.Node) || h.Scope == forestall.ScopeResource && h.Name == string(m.ID)) {
				return &k.In.Holds[i]
			}
		}
		if h.Scope == forestall.ScopeFleet || h.Scope == forestall.ScopeGroup || h.Scope == forestall.ScopeEnvironment && h.Name == string(k.In.Spec.Home) {
			return &k.In.Holds[i]
		}
	}
	return nil
}

// HoldOnNode returns the first pause, maintenance or kill switch that applies to a node or its
// environment.
func (k *Group) HoldOnNode(env forestall.EnvironmentID, node forestall.NodeID) *forestall.Hold {
	for i, h := range k.In.Holds {
		if holdCovers(h, env, node) {
			return &k.In.Holds[i]
		}
	}
	return nil
}

func holdCovers(h forestall.Hold, env forestall.EnvironmentID, node forestall.NodeID) bool {
	return h.Scope == forestall.ScopeEnvironment && h.Name == string(env) || h.Scope == forestall.ScopeNode && h.Name == string(node)
}

// StormWindow is the period in which resources must become unhealthy to start storm mode, and
// for which they must be stable to end it.
const StormWindow = 2 * time.Minute
