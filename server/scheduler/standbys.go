package scheduler

import (
	"cmp"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

// bestStandby selects the destination of an operation, from env if that is given. It returns nil if
// there is no standby.
func (k *situation) bestStandby(kind forestall.OperationKind, source *Member, env ...forestall.EnvironmentID) *Member {
	all := k.standby
	if len(env) > 0 {
		all = k.standbysIn(env[0])
	}
	return k.bestOf(all, proposal{kind: kind, source: source})
}

// bestOf returns the candidate with the lowest rankAsDestination for p, and then the lowest ID.
func (k *situation) bestOf(candidates []*Member, p proposal) (best *Member) {
	if len(candidates) == 1 {
		return candidates[0]
	}
	var lowest []int
	for _, p.dest = range candidates {
		if rank := k.rankAsDestination(p); best == nil || cmp.Or(slices.Compare(rank, lowest), cmp.Compare(p.dest.ID, best.ID)) < 0 {
			best, lowest = p.dest, rank
		}
	}
	return best
}

// rankAsDestination returns the sort key of the destination of p. A failover first needs a standby that
// can take over, and then the least loss. Every operation prefers fewer drawbacks, a selected host, a
// higher priority, the same datacenter, the current release, a lower node score and a lower score.
func (k *situation) rankAsDestination(p proposal) []int {
	m := p.dest
	score, known := k.destinationScore(m)
	if !known {
		score = 1001
	}
	rank := []int{0, 0, k.drawbacks(p), count(m.Misplaced), -m.Standby.Priority, k.distance(p.source, m), count(k.runsOldRelease(m)), k.node(m).Risk, score}
	if p.kind == forestall.Failover {
		rank[0], rank[1] = count(!k.usable(m)), int(k.lossIfPromoted(m).Kind)
	}
	return rank
}

// drawbacks counts the failing guards and other findings about the destination of p.
func (k *situation) drawbacks(p proposal) (n int) {
	m, checks := p.dest, []check{destinationReady, destinationCapacity, destinationHoldDown, destinationMinimum}
	if isPlannedMove(p.kind) {
		checks = append(checks, destinationHealthier, unitOrder)
	}
	for _, evaluate := range checks {
		n += count(blocks(evaluate(k, p)))
	}
	if p.kind == forestall.Switchover {
		cures, _ := k.remedyGuard(m.Node, m)
		n += count(blocks(cures))
	}
	if p.kind != forestall.Drill {
		n += 2*count(k.takeoverRank(p.kind, m.Node, m.ID) == checkFailed) + count(k.condition(m).Replication == facts.Stalled)
	}
	return n + count(m.Seen != nil && m.Seen.Mismatch != "")
}

// usable reports whether a failover could activate standby m now.
func (k *situation) usable(m *Member) bool {
	return k.takeover(proposal{kind: forestall.Failover, source: k.source, dest: m}).OK() && k.lossIfPromoted(m).Cause != facts.Stale &&
		(k.holdOn(m) == nil || k.holdOn(k.source) != nil) && !k.failedToActivate(m)
}

// failedToActivate reports whether a recent failover to m failed. That is the only sign that a
// stopped standby cannot start. It is false for databases, whose standby is chosen by its
// data.
func (k *situation) failedToActivate(m *Member) bool {
	a := k.attempt(forestall.Failover)
	return k.failed() && !k.can.HoldsData && slices.Contains(a.Destinations, m.ID) &&
		a.EndedAt.After(k.source.HealthSince) && k.in.Now.Sub(a.EndedAt) < retryWithin
}
