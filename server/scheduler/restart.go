package scheduler

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

// ClassHung is the class of a decision to kill and restart an instance that does not respond.
const ClassHung = "failed-hung"

const (
	// hungFor is how long a failed instance may stay unresponsive before it is killed. A
	// database gets longer, because it then needs a crash recovery.
	hungFor         = 10 * time.Second
	databaseHungFor = 30 * time.Second
	// outageDelayMax is the longest delay between two attempts to recover a group.
	outageDelayMax = 30 * time.Second
	// Back-off between restarts of an instance that keeps hanging. It grows beyond
	// outageDelayMax, so that an instance that is only slow to start eventually gets enough
	// time.
	hangDelayFirst = 30 * time.Second
	hangDelayMax   = 10 * time.Minute
)

// restartDue reports whether the failed source should start again on its own data: at once if the policy
// prefers that, and otherwise after a back-off, if nothing can replace it.
func (k *situation) restartDue() bool {
	if !k.failed() || !k.restartable() {
		return false
	}
	m := k.source
	if k.condition(m).Down() {
		return k.prefersRestart() || k.reporting(m) && k.in.Now.Sub(m.RestartedAt) >= k.restartDelay() && (k.hasBestCopy() || k.irreplaceable())
	}
	return k.hung() && k.in.Now.Sub(later(m.HealthSince, m.RestartedAt)) >= k.restartDelay() && k.irreplaceable()
}

func (k *situation) restart() proposal {
	p := proposal{act: true, kind: forestall.Restart, source: k.source, why: k.failure()}
	switch {
	case k.hung():
		p.class = ClassHung
		p.why += fmt.Sprintf("; it has not responded for %s, and nothing can replace it now", k.age(k.source.HealthSince))
	case k.prefersRestart():
		p.final = true
		p.why += fmt.Sprintf("; restart %d of %d, on its own data", k.source.Restarts+1, k.pol.OnFailure.Restarts)
	case k.hasBestCopy():
		p.why += "; no standby is confirmed to have its acknowledged writes, so it restarts on its own data"
	default:
		p.why += "; nothing can replace it now"
	}
	return p
}

// restartable reports whether the source's agent can restart it without erasing a standby's data.
func (k *situation) restartable() bool {
	n := k.node(k.source)
	return n.Connected && !n.shuttingDown() && !k.can.Unmanaged && k.erasedByRestart() == nil
}

// prefersRestart reports whether policy.on_failure asks for a restart before a failover. It does not if a
// restart has already failed, or if the failover has more autonomy.
func (k *situation) prefersRestart() bool {
	f := k.pol.OnFailure
	moreAutonomous := rank(k.autonomy(proposal{kind: forestall.Failover})) > rank(k.autonomy(proposal{kind: forestall.Restart}))
	return k.source.Restarts < f.Restarts && (f.Action == "restart" && k.attempt(forestall.Restart).Failures == 0 && !moreAutonomous || !k.hasSuccessor())
}

// hasBestCopy reports whether the source is a single writer, and every standby would lose more than is
// accepted or may have stopped replicating before the failure.
func (k *situation) hasBestCopy() bool {
	return !k.multiWriter() && !slices.ContainsFunc(k.standby, func(m *Member) bool {
		loss := k.lossIfPromoted(m)
		return loss.Kind <= k.acceptedLoss() && !loss.MayBeBehind
	})
}

// irreplaceable reports whether neither a failover nor a replacement can start, for a reason that would
// not also block a restart. It waits for a replacement that has begun, and for a new standby's checks.
func (k *situation) irreplaceable() bool {
	op := k.in.Status.Operation
	if op != nil && !op.CreatedAt.Before(k.source.HealthSince) || slices.ContainsFunc(k.standby, k.justProvisioned) {
		return false
	}
	next := k.replace
	if k.hasSuccessor() {
		next = k.failover
	}
	p := next()
	return !p.act || slices.ContainsFunc(k.guardsFor(p), func(g forestall.Guard) bool {
		return !g.OK && !slices.Contains([]string{guardAutonomy, "operation", "unit"}, g.Name)
	})
}

// justProvisioned reports whether m became a standby too recently to have passed its checks.
func (k *situation) justProvisioned(m *Member) bool {
	return k.in.Now.Sub(m.PhaseSince) < facts.EvidenceTTL
}

// hung reports whether the failed source is running on a working node but does not respond
// there, and may be killed without losing data. A database that was restarted since it failed may be in
// a long crash recovery.
func (k *situation) hung() bool {
	m := k.source
	return k.condition(m).Hangs() && k.reporting(m) && !k.can.Volatile && !k.isVM() && (!k.can.HoldsData || m.RestartedAt.Before(m.HealthSince))
}

// restartDelay returns the back-off before the next restart of the failed source.
func (k *situation) restartDelay() time.Duration {
	n := k.source.Restarts
	switch {
	case !k.hung():
		return min(retryAfter<<min(max(n-k.pol.OnFailure.Restarts, 0), 10), outageDelayMax)
	case k.can.HoldsData:
		return databaseHungFor
	case k.source.RestartedAt.Before(k.source.HealthSince) && !slices.ContainsFunc(slices.Concat(k.standby, k.unready, k.failedStandbys), k.failsAlike):
		return min(hungFor<<min(max(n-k.pol.OnFailure.Restarts, 0), 10), hangDelayMax)
	}
	return min(hangDelayFirst<<min(max(n-1, 0), 10), hangDelayMax)
}

// erasedByRestart returns the standbys whose data a restart of the failed primary would
// erase. A standby that is not reporting counts, because it may still be running.
func (k *situation) erasedByRestart() []*Member {
	if !k.can.Volatile {
		return nil
	}
	var erased []*Member
	for i := range k.in.Members {
		if m := &k.in.Members[i]; m.Role == forestall.RoleStandby && !k.exited(m) {
			erased = append(erased, m)
		}
	}
	return erased
}
