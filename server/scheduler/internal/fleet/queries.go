package fleet

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler/internal/guards"
	"github.com/forestall/forestall/server/scheduler/internal/placement"
	"github.com/forestall/forestall/server/scheduler/internal/policy"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// ReplacementNode returns a node other than lost on which the planner could provision or repair
// a successor for the failed writer of g, or "".
func ReplacementNode(s fsm.State, v situation.View, g forestall.Group, lost forestall.NodeID, now time.Time) forestall.NodeID {
	k := situation.New(NewSnapshot(s, v, g, now))
	if !k.Can.FixedMembers {
		if p := placement.Replacement(k, k.StandbyRules()); p.Node != "" && p.Node != lost && !p.Vetoed() {
			return p.Node
		}
	}
	for i := range k.In.Members {
		if m := &k.In.Members[i]; m.Node != lost && k.Reporting(m) {
			return m.Node
		}
	}
	return ""
}

// NextRound selects the instance that the rollout op replaces next, and its replacement. If there is
// none yet, blocked is the reason.
func NextRound(s fsm.State, v situation.View, op forestall.Operation, now time.Time) (round fsm.SteerRollout, blocked string) {
	g, _ := s.Group(op.Group)
	k := situation.New(New(s, v, now).Snapshot(g))
	if op.RequestedBy != fsm.ActorPlanner {
		k.In.Asked = &situation.Request{By: op.RequestedBy, Kind: forestall.Rollout}
	}
	p := policy.NextRound(k, *op.Progress, nil, "")
	switch {
	case p.Source == nil:
		return round, "no instance is left to replace"
	case p.Destination != nil:
		return fsm.SteerRollout{ID: op.ID, Source: p.Source.ID, Destination: p.Destination.ID, Node: p.Destination.Node}, ""
	}
	for _, g := range p.Place.Checks {
		if !g.OK {
			return round, fmt.Sprintf("cannot replace %s: %s; to unblock: %s", p.Source.ID, g.Value, g.Lifts)
		}
	}
	return fsm.SteerRollout{ID: op.ID, Source: p.Source.ID, Destination: k.In.Status.NextID, Node: p.Place.Node}, ""
}

// CanReplaceAll reports whether g has no surplus instances and no local data, and room to replace each instance.
func CanReplaceAll(s fsm.State, v situation.View, g forestall.Group, now time.Time) bool {
	k := situation.New(NewRequestSnapshot(s, v, g, now, situation.Request{Kind: forestall.Rollout}))
	return len(k.Active) > 0 && len(k.Active) <= k.In.Spec.Instances && guards.WithLocalData(k) == nil && !slices.ContainsFunc(k.Active, func(m *situation.Member) bool {
		return placement.Successor(k, forestall.RolloutProgress{To: fsm.RestartVersion(g)}, m, m.Environment).Vetoed()
	})
}

// Replaceable reports whether the planner would fail over group g without approval if its
// running restart failed now.
func Replaceable(s fsm.State, v situation.View, g forestall.Group, now time.Time) bool {
	return FailsOverAfterRestart(NewSnapshot(s, v, g, now))
}

func FailsOverAfterRestart(in situation.Snapshot) bool {
	op := in.Status.Operation
	if op == nil || op.Kind != forestall.Restart || op.RequestedBy != fsm.ActorPlanner {
		return false
	}
	in.Status.Operation = nil
	in.Attempts = AddAttempt(slices.Clone(in.Attempts), forestall.Operation{Kind: op.Kind, State: forestall.FailedOperation, EndedAt: in.Now})
	k := situation.New(in)
	if k.Source == nil || policy.HasBestCopy(k) {
		return false
	}
	d := policy.Choose(k)
	return d.Operation == forestall.Failover && d.Autonomy == forestall.Auto
}
