package protection

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/scheduler/internal/placement"
	"github.com/forestall/forestall/server/scheduler/internal/policy"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// Demand returns the hosts that the planner is waiting for on behalf of g.
func (s Survey) Demand(g forestall.Group) (policy.Demand, bool) {
	demand := policy.Choose(situation.New(s.c.Snapshot(g))).Demand
	return demand, demand.Slots > 0
}

// MayDiscardCopy reports whether current reports show that g works without one of its standbys.
func (s Survey) MayDiscardCopy(g forestall.Group) bool {
	k := situation.New(s.c.Snapshot(g))
	return k.MayDiscardData() && slices.ContainsFunc(k.Active, k.AgentAvailable)
}

// ManualFailback returns the commands that move g back home. It returns "" unless the policy
// leaves that to an operator, the group is stable, and its home can take it.
func (s Survey) ManualFailback(g forestall.Group) string {
	k := situation.New(s.c.Snapshot(g))
	home, failback := k.Environment(g.Spec.Home), "forestall group failback "+string(g.Spec.ID)
	switch {
	case k.Policy.Failback.Mode != "manual", !k.AwayFromHome(), !k.StablyHealthy(), home == nil, home.Storm, home.Evacuated:
	case len(k.StandbysIn(home.ID)) > 0:
		return failback
	case placement.AtHome(k).Feasible():
		return fmt.Sprintf("forestall group standby add %s --environment %s, then %s", g.Spec.ID, home.ID, failback)
	}
	return ""
}

// HandOver reports whether node should delay its shutdown for g. reason explains why g is still
// active there, and is empty if it is not.
func (s Survey) HandOver(g forestall.Group, node forestall.NodeID) (pending bool, reason string) {
	k := situation.New(s.c.Snapshot(g))
	op, m := k.In.Status.Operation, policy.Leaving(k, node)
	involved := func(m situation.Member) bool { return m.Node == node && (m.ID == op.Source || m.ID == op.Destination) }
	switch {
	case op != nil && op.State == forestall.AwaitingApproval && m != nil && op.Source == m.ID && k.Autonomy(policy.HandOver(k, m)) == forestall.Approve:
		return true, "waiting for forestall operation approve " + string(op.ID)
	case op != nil && movesResource(op) && slices.ContainsFunc(k.In.Members, involved):
		return true, fmt.Sprintf("%s %s is running", op.Kind, op.ID)
	case m == nil:
		return false, ""
	}
	p := policy.HandOver(k, m)
	d := policy.Evaluate(k, fsm.ClassShutdown, p)
	for _, veto := range d.Guards {
		if !veto.OK && !mayPassSoon(k, veto, p) {
			return false, fmt.Sprintf("not handed over: blocked by guard %s: %s (required: %s)", veto.Name, veto.Value, veto.Limit)
		}
	}
	if veto := d.Vetoed(); veto != nil {
		return true, "waiting for guard " + veto.Name
	}
	return true, "starting a " + string(p.Kind)
}

// movesResource reports whether op is a move or migration that is not waiting for approval.
func movesResource(op *situation.RunningOperation) bool {
	return op.State != forestall.AwaitingApproval && (situation.Moves(op.Kind) || op.Kind == forestall.Migrate)
}

// mayPassSoon reports whether a guard that blocks a move during a host's shutdown is worth
// waiting for.
func mayPassSoon(k *situation.Group, veto forestall.Guard, p situation.Proposal) bool {
	switch veto.Name {
	case "operation":
		return k.In.Status.Operation.Kind != forestall.Rollout && k.In.Status.Operation.State != forestall.AwaitingApproval
	case "retry":
		return !k.Attempt(p.Kind).Refused
	case "destination-ready", "destination-capacity":
		return p.Place == nil && slices.ContainsFunc(k.In.Members, func(m situation.Member) bool {
			rejoins := m.Phase == forestall.Quarantine && k.Can.HoldsData
			stays := k.Node(&m).Connected && !k.Node(&m).ShuttingDown()
			return (m.Role == forestall.RoleStandby || m.Phase == forestall.Provisioning || rejoins) && (stays || mayBeRebooting(k, &m, p.Source))
		})
	}
	return false
}

// mayBeRebooting reports whether the host of a database's copy has just disconnected, other than
// by shutting down together with that of source. If source stopped now, that copy would return
// without its latest writes.
func mayBeRebooting(k *situation.Group, m, source *situation.Member) bool {
	n := k.Node(m)
	return k.Can.HoldsData && !n.Connected && k.UnchangedFor(m) < k.Policy.HoldDown.D() &&
		n.ShutdownSince.Before(k.Node(source).ShutdownSince.Add(-facts.EvidenceTTL))
}
