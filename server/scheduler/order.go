package scheduler

import (
	"cmp"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

// dependencyWait is how long after its own failure a group waits for the failover of a
// group that it depends on.
const dependencyWait = time.Minute

// byPriority returns the existing groups among ids, highest priority first.
func (c *fleetTotals) byPriority(ids []forestall.GroupID) []forestall.Group {
	groups := slices.Collect(c.state.GroupsIn(ids))
	priority := c.state.Priorities(c.units)
	if slices.ContainsFunc(groups, func(g forestall.Group) bool { return priority(g) != 0 }) {
		slices.SortStableFunc(groups, func(a, b forestall.Group) int { return cmp.Compare(priority(b), priority(a)) })
	}
	return groups
}

// failingOver reports whether the group is in an automatic failover, or is about to be.
func (k *situation) failingOver() bool {
	if op := k.in.Status.Operation; op != nil && op.Kind == forestall.Failover {
		return op.State == forestall.Running
	}
	switch m := k.source; {
	case m == nil || k.autonomy(proposal{kind: forestall.Failover}) != forestall.Auto:
		return false
	case k.failed():
		return k.choose().Operation == forestall.Failover
	default: // hosts that were lost together are detected a moment apart
		return k.condition(m).Failing() && k.in.Now.Sub(m.Seen.FailingSince) < k.pol.OnFailure.Grace.D()+facts.EvidenceTTL
	}
}

// afterDependencies delays a failover until the groups in depends_on have failed over. It
// does not wait for a dependency that cannot fail over, or for longer than dependencyWait.
func afterDependencies(k *situation, p proposal) forestall.Guard {
	const limit = "dependencies fail over first"
	if k.in.Unit == nil || len(k.in.Spec.DependsOn) == 0 {
		return forestall.Guard{}
	}
	first := k.findRelated(func(o RelatedGroup) bool { return o.FailingOver && slices.Contains(k.in.Spec.DependsOn, o.Group) })
	if first == nil || p.source == nil || k.in.Now.Sub(p.source.HealthSince) >= dependencyWait {
		return guard("unit", true, "no dependency to wait for", limit, "")
	}
	return guard("unit", false, string(first.Group)+" is failing over", limit, "wait; this delay ends "+forestall.Duration(dependencyWait).Short()+" after the failure")
}
