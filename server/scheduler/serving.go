package scheduler

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// A database's process can run without serving: while it loads its data, and until it is
// activated. Its standbys may then hold the only usable copy.

// mayDiscardData reports whether the planner may remove or overwrite a copy of the group's
// data. That requires a primary that serves. Its agent's test commit counts as a passing
// probe, because other commits may be waiting for the standby that needs the repair.
func (k *situation) mayDiscardData() bool {
	is := k.condition(k.source)
	return !k.can.HoldsData || is.Process == facts.Running && is.Reach != facts.Unresponsive && !k.failed() && k.source.Phase == forestall.Steady
}

// stuckStarting reports whether the failed primary m is running but still accepts no writes
// after a failed restart.
func (k *situation) stuckStarting(m *Member) bool {
	a := k.attempt(forestall.Restart)
	return k.can.HoldsData && k.running(m) && k.condition(m).Process != facts.Running && a.Failures > 0 && !a.EndedAt.Before(m.HealthSince)
}

// Replaceable reports whether the planner would fail over group g without approval if its
// running restart failed now.
func Replaceable(s fsm.State, v View, g forestall.Group, now time.Time) bool {
	return failsOverAfterRestart(NewSnapshot(s, v, g, now))
}

func failsOverAfterRestart(in Snapshot) bool {
	op := in.Status.Operation
	if op == nil || op.Kind != forestall.Restart || op.RequestedBy != fsm.ActorPlanner {
		return false
	}
	in.Status.Operation = nil
	in.Attempts = addAttempt(slices.Clone(in.Attempts), forestall.Operation{Kind: op.Kind, State: forestall.FailedOperation, EndedAt: in.Now})
	k := newSituation(in)
	if k.source == nil || k.hasBestCopy() {
		return false
	}
	d := k.choose()
	return d.Operation == forestall.Failover && d.Autonomy == forestall.Auto
}

// absentSyncStandbys names the disconnected hosts of synchronous standbys as a further way to
// recover without data loss. It returns "" if there are none.
func (k *situation) absentSyncStandbys() string {
	var hosts []forestall.NodeID
	for i := range k.in.Members {
		if m := &k.in.Members[i]; slices.Contains(k.in.Status.Held.Members, m.ID) && !k.node(m).Connected {
			hosts = append(hosts, m.Node)
		}
	}
	if hosts == nil {
		return ""
	}
	return ", or bring back the synchronous standbys on " + facts.Names(hosts) + ", which also loses no data"
}
