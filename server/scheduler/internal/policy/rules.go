package policy

import (
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// blockedByOperation reports whether the planner must wait for the group's running operation.
// An operation normally handles a failure of its source itself, unless a repair may preempt it
// (see YieldsTo). A drill is preempted by any failure, risk or repair. Scaling waits
// for neither a drill nor an approval.
func blockedByOperation(k *situation.Group) bool {
	op := k.In.Status.Operation
	switch {
	case op == nil, op.Kind == forestall.Remedy, k.FailedBesideRollout(op): // for a remedy, see awaitsCommand
		return false
	case needsInstance(k) && starts(k, addInstance(k)), hasSurplusInstance(k) && starts(k, removeInstance(k)):
		return false
	case op.Kind == forestall.Drill:
		return k.Source != nil && !k.Failed() && !k.Impaired() && !k.AtRisk() && rejoinCandidate(k) == nil && len(k.FailedStandbys)+len(k.Unready) == 0
	case !k.Failed():
		return true
	case len(k.Standbys) > 0, restartDue(k):
		return !k.YieldsTo(op, situation.Proposal{Kind: forestall.Failover})
	}
	return !k.YieldsTo(op, situation.Proposal{})
}

// starts reports whether p passes its guards and needs no approval.
func starts(k *situation.Group, p situation.Proposal) bool {
	d := Evaluate(k, "", p)
	return d.Operation != "" && d.Autonomy == forestall.Auto
}

func inMaintenance(k *situation.Group, m *situation.Member) bool {
	return situation.InMaintenance(&m.Resource, k.In.Holds, k.In.Now)
}
