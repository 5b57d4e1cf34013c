package scheduler

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// preempts reports whether starting p would end the running operation.
func (k *situation) preempts(op *RunningOperation, p proposal) bool {
	next := forestall.Operation{Kind: p.kind}
	if k.manual(p) {
		next.Manual = &forestall.ManualFailover{}
	}
	old := forestall.Operation{Kind: op.Kind, State: op.State, NoReturn: op.NoReturn}
	return !op.Deleting && (fsm.Preempts(k.in.Spec.WriterPolicy, old, next) || fsm.InterruptsUpkeep(old, next))
}

// interrupted returns the running move if it has fenced the primary and not yet promoted
// another one.
func (k *situation) interrupted() *RunningOperation {
	if op := k.in.Status.Operation; op != nil && op.NoReturn && len(k.active) == 0 {
		return op
	}
	return nil
}

// failoverTarget returns the default destination of a manual failover: the best standby if its
// node is connected, or else the connected resource that is likely to have the most data.
func (k *situation) failoverTarget(p proposal) *Member {
	best := k.bestStandby(forestall.Failover, p.source)
	if home := k.bestStandby(forestall.Failover, nil, k.in.Spec.Home); k.followsExternal() && home != nil && k.running(home) {
		best = home
	}
	if k.multiWriter() || best != nil && k.node(best).Connected {
		return best
	}
	former := slices.SortedStableFunc(slices.Values(k.quarantined), func(a, b *Member) int { return b.PhaseSince.Compare(a.PhaseSince) })
	var promoting []*Member
	for i, m := range k.in.Members {
		if facts.Unfenced(&m.Resource) {
			promoting = append(promoting, &k.in.Members[i])
		}
	}
	all := slices.Concat(k.standby, k.unready, k.provisioning, k.failedStandbys, promoting, former)
	if k.interrupted() != nil {
		all = slices.Concat(former, promoting, all)
	}
	for _, m := range all {
		if fsm.Promotable(m.Resource) && !m.Standby.NoPromotion && k.node(m).Connected {
			return m
		}
	}
	return best
}

// promotable checks the destination of a manual failover. A single writer can fail over
// to any copy of its data; keepsAcknowledgedWrites decides whether that needs the operator's consent.
func promotable(k *situation, p proposal) forestall.Guard {
	m := p.dest
	if m == nil || m.Standby.NoPromotion || k.multiWriter() {
		return standbyValid(k, p)
	}
	if m.Diverged {
		return guard("destination", false, string(m.ID)+" has data from before a restore", "a copy of the restored data", "wait until it has rejoined as a standby")
	}
	return guard("destination", fsm.Promotable(m.Resource), fmt.Sprintf("%s is %s", m.ID, m.State()),
		"a standby or a former primary", "choose another resource with --to")
}

// blockedCommits warns that the primary promoted by p will wait for a synchronous standby.
func (k *situation) blockedCommits(p proposal) string {
	sync := k.can.Sync
	switch {
	case p.kind != forestall.Failover || p.dest == nil || sync.Standbys == 0 || k.syncCandidates() > sync.Standbys:
		return ""
	case sync.Degrades:
		return fmt.Sprintf("; commits on the new primary wait up to %s for a synchronous standby (sync_policy)", sync.DegradeAfter)
	}
	return "; commits on the new primary wait until a synchronous standby is available (sync_policy: strict)"
}

// Back-off of repeated failovers. Failovers are consecutive if each replaces the instance
// that the previous one activated, and that instance did not last for helpedAfter.
const (
	freeFailovers = 2 // consecutive failovers without a delay
	backOffFirst  = 15 * time.Second
	backOffMax    = 5 * time.Minute
	helpedAfter   = 30 * time.Second
)

// delay returns the back-off between the last of these consecutive failovers and the next one.
func (s Streak) delay() time.Duration {
	if s.Count < freeFailovers {
		return 0
	}
	return min(backOffFirst<<min(s.Count-freeFailovers, 10), backOffMax)
}

// Streak describes a group's latest run of consecutive automatic failovers.
type Streak struct {
	Count       int                  `json:"count"`       // number of failovers
	Destination forestall.ResourceID `json:"destination"` // resource that the last one activated
	EndedAt     time.Time            `json:"ended_at"`    // when the last one ended
}

// backOff delays a failover if the previous failovers did not fix the fault. A lost host and a
// crashed database are always replaced at once.
func backOff(k *situation, p proposal) forestall.Guard {
	const name = "failover-backoff"
	m := p.source
	i := slices.IndexFunc(k.in.Streaks, func(s Streak) bool { return m != nil && s.Destination == m.ID })
	if i < 0 || k.in.Streaks[i].Count < freeFailovers || m.HealthSince.Sub(k.in.Streaks[i].EndedAt) >= helpedAfter {
		return guard(name, true, "no repeated failovers", "", "")
	}
	if k.cutOff(m) || m.Seen == nil || k.can.HoldsData && k.exited(m) {
		return guard(name, true, "not applied to a lost or isolated host, or a crashed database", "", "")
	}
	s := k.in.Streaks[i]
	return guard(name, k.in.Now.Sub(s.EndedAt) >= s.delay(), fmt.Sprintf("%d consecutive failovers, the last %s ago", s.Count, k.age(s.EndedAt)), s.delay().String()+" since the last failover",
		"check the dependencies that all instances share, or run forestall group failover "+string(k.in.Spec.ID))
}
