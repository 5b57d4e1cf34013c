package evidence

import (
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// This file finds out whether a primary may have writes of which no leader knows (docs/adr/0350).

// SetLeaderless records for how long this server had no contact with a leader before it became one. crossSite
// is true for the federation log, whose primaries need no lease grant from a standby in another datacenter.
func (s *Store) SetLeaderless(d time.Duration, crossSite bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leaderless, s.crossSite = d, crossSite
}

// NoteRenewal records when the primary of a group last renewed its lease, and the length of that lease.
func (s *Store) NoteRenewal(id forestall.GroupID, at time.Time, lease time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if g := s.groups[id]; g != nil {
		g.positions.renewedAt, g.positions.lease = at, lease
	}
}

// unreportedLimit is how long a primary may run after its last known position while the lag of its standbys
// still counts as known. A primary whose agent has crashed runs until its lease ends, which must not prevent its failover.
func (p *positions) unreportedLimit() time.Duration {
	return max(p.lease, recentWrites+reportInterval) + TTL - 2*reportInterval
}

// noteWitness records whether the agent of a standby knows of all peer lease grants since before this leader's
// election. Without a leader, the primary needs a grant from each node, so one such agent is enough.
func (s *Store) noteWitness(p *positions, o forestall.Observed) {
	primary, standby := s.resources[p.primary], s.resources[o.Resource]
	if primary != nil && standby != nil && standby.owner != primary.owner && o.GrantsKnownFor.D() > max(o.At.Sub(s.since), 0)+recentWrites {
		p.witnessed = true
	}
}

// positionsOf returns the positions of the standby r. Its lag is unknown while the primary may have run unobserved
// during a long time without a leader.
func (s *Store) positionsOf(g *group, own *standbyPositions, r *resource) forestall.StandbyPositions {
	p, primary, positions := &g.positions, s.resources[g.positions.primary], own.StandbyPositions
	unseen := primary != nil && (primary.keepsWriting || s.crossSite || !p.witnessed)
	if unseen && r.policy.MaxLag > 0 && s.leaderless > p.unreportedLimit() && g.writtenAt.IsZero() && p.grantedAt.IsZero() {
		positions.Required = forestall.UnreportedPosition
	}
	return positions
}

// wroteUnreported reports whether the primary of g has run for longer than unreportedLimit after its last known position.
func (s *Store) wroteUnreported(g *group) bool {
	p, primary := &g.positions, s.resources[g.primary]
	if primary == nil {
		return false
	}
	ranAt := p.renewedAt
	for i := range primary.evidence {
		if e := &primary.evidence[i]; isProbeResult(e.Signal) && e.Value < 0.5 {
			ranAt = latest(ranAt, e.At)
		}
	}
	return ranAt.Sub(latest(primary.observed.At, p.grantedAt, s.since.Add(-recentWrites))) > p.unreportedLimit()
}
