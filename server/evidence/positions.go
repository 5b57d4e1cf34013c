package evidence

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler"
)

// This file maintains the positions with which a standby is compared before its promotion (docs/adr/0350).
// They start from the stored ones, and the leader stores them again.

// Intervals at which changed positions are stored. The long one only bounds the age of the record that
// reveals a rollback of a disk, if all servers and hosts stop at once.
const (
	storeInDoubtEvery = 3 * time.Second
	storeEvery        = 5 * time.Minute
)

// positions lasts until another primary is promoted, so it outlives the fencing of its own.
type positions struct {
	primary forestall.ResourceID
	// failedAt is when the primary was marked failed, or zero. blocked is true if no operation repairs it.
	failedAt  time.Time
	blocked   bool
	stopped   bool               // its last report shows that it accepts no writes
	cutOffAt  time.Time          // its first report since no other node reaches it, or zero
	countedAt time.Time          // the last report with a position that counted
	granted   forestall.Position // the highest one from peer grants that has been considered
	grantedAt time.Time          // when that was last news
	witnessed bool               // an agent knows of all peer grants since before the election
	renewedAt time.Time          // its last lease renewal
	lease     time.Duration
	window    []primaryReport // of the last recentWrites in which it could have clients, oldest first
	standbys  map[forestall.ResourceID]*standbyPositions
}

type standbyPositions struct {
	forestall.StandbyPositions
	storedAt time.Time
}

// track follows the cluster state. primary is zero while the group has none.
func (p *positions) track(primary forestall.Resource, members []forestall.Resource) {
	if primary.ID != "" && primary.ID != p.primary {
		*p = positions{primary: primary.ID}
	}
	if p.blocked = false; primary.Health == forestall.HealthFailed {
		p.failedAt, p.blocked = primary.HealthSince, primary.Claim == ""
	} else if primary.ID != "" {
		p.failedAt = time.Time{}
	}
	for i := range members {
		switch m := &members[i]; {
		case m.Role != forestall.RoleStandby || m.Diverged:
			delete(p.standbys, m.ID)
		case p.standbys[m.ID] == nil:
			if p.standbys == nil {
				p.standbys = map[forestall.ResourceID]*standbyPositions{}
			}
			p.standbys[m.ID] = &standbyPositions{StandbyPositions: m.Positions}
		}
	}
}

// notePositions updates the positions of g from an accepted observation, after noteFlush.
func (s *Store) notePositions(g *group, o forestall.Observed) {
	p, d := &g.positions, o.Data
	switch own := p.standbys[o.Resource]; {
	case own != nil:
		if d != nil && (own.Replayed.Less(d.Replayed) || g.streams(d) && o.Ready && d.Received.Contains(own.Primary)) {
			own.Replayed = d.Replayed
		}
		if s.noteWitness(p, o); o.Granted.Primary.Known() && g.primarySilent(o.At) {
			g.noteGrants(s.resources[p.primary], own, o.Granted, o.At)
		}
	case o.Resource != g.primary:
	case d != nil && d.Role == forestall.RoleWriter:
		if p.stopped = false; !d.Received.Known() {
			break
		}
		if window := p.windowOf(s.resources[p.primary], o.At); window > 0 {
			p.countedAt = o.At
			p.window = slices.DeleteFunc(append(p.window, primaryReport{d.Received, o.At}), func(r primaryReport) bool {
				return o.At.Sub(r.at) > window || d.Received.Less(r.position)
			})
			for _, each := range p.standbys {
				each.Required, each.Primary, each.OffsetSize = each.Required.Min(d.Received), d.Received, d.OffsetSize
			}
		}
	case o.Running == "no" || d != nil && d.Role == forestall.RoleStandby:
		if p.stopped = true; len(p.window) > 0 { // its last position is still current
			p.window[len(p.window)-1].at = o.At
		}
	}
	g.raiseRequired(o.At)
}

// noteGrants records the positions from the peer grants of the silent primary r, which the agent of the standby own has reported.
func (g *group) noteGrants(r *resource, own *standbyPositions, granted forestall.StandbyPositions, at time.Time) {
	p := &g.positions
	for _, each := range p.standbys {
		each.Primary = each.Primary.Max(granted.Primary)
	}
	// Probes need a moment to show that it is cut off. The agent repeats these positions.
	if at.Sub(g.writtenAt) <= TTL {
		return
	}
	writes := p.granted.Less(granted.Primary)
	if writes && granted.Primary == own.Primary {
		p.grantedAt = at
	}
	if p.granted = p.granted.Max(granted.Primary); p.counts(r, writes || p.failedAt.IsZero(), true, at) {
		p.countedAt = at
		for _, each := range p.standbys {
			each.Required = each.Required.Max(granted.Required)
		}
	}
}

// windowOf returns for how long a standby may lack what the primary r reports at a time, or 0 if that position
// does not count. A primary that fails the probes of all other nodes but accepts their connections, as when it
// drops large packets, may still serve small writes. Its failover gets all the time that the policy allows to begin.
func (p *positions) windowOf(r *resource, at time.Time) time.Duration {
	switch {
	case p.counts(r, true, false, at):
		return recentWrites + reportInterval
	case (p.failedAt.IsZero() || p.blocked) && slices.ContainsFunc(r.evidence, func(e forestall.Evidence) bool {
		return e.Vantage != r.owner && e.Failure.TimedOut() && at.Sub(e.At) <= TTL
	}):
		return recentWrites + TTL - reportInterval/2
	}
	return 0
}

// outrunsStandbys reports whether the failover of such a primary cannot wait for a longer tolerance, because its standbys
// would then lack too much.
func (g *group) outrunsStandbys(id forestall.ResourceID, r *resource, seen *scheduler.Observation, now time.Time) bool {
	var replicatedAt time.Time
	for _, p := range g.progress {
		replicatedAt = latest(replicatedAt, p.At)
	}
	onlyConnects := seen.Unreachable && seen.Failure.TimedOut() && now.Sub(r.service.linkAt) <= reportInterval
	return id == g.primary && r.acceptsLoss && onlyConnects && min(r.service.Outage, now.Sub(replicatedAt)) >= recentWrites
}

// counts reports whether the standbys must reach a position of the primary r. While no other node reaches it, its
// own probes keep writing, which must not prevent its failover. That takes about the tolerance. If it still writes
// after that, the writes may be those of clients on its host.
// silent is true if the leader has lost it too, which confirms the probes.
func (p *positions) counts(r *resource, writes, silent bool, at time.Time) bool {
	if r == nil {
		return true
	}
	pooled := at.Sub(r.clients.exchangedAt) <= reportInterval // open sessions can work although all probes fail
	switch cutOff := !r.unreachableSince.IsZero() || silent && !r.unreachedSince.IsZero(); {
	case !pooled && !p.cutOffAt.IsZero() && (cutOff || !p.failedAt.IsZero()): // it is not probed while it is being fenced
	case pooled, !cutOff, r.unreachedSince.Sub(p.countedAt) > TTL: // this position may include writes from before the cut
		p.cutOffAt = time.Time{}
		return true
	default:
		p.cutOffAt = at
	}
	return writes && at.Sub(p.cutOffAt) > r.tolerance()+recentWrites
}

// primarySilent reports whether this leader has no current position from the primary's agent.
func (g *group) primarySilent(now time.Time) bool { return now.Sub(g.writtenAt) > reportTimeout }

// raiseRequired requires the standbys to have the primary's oldest position in the window. After a leader
// change or a gap in its reports that position is recent, so they first get time to report it.
func (g *group) raiseRequired(now time.Time) {
	p := &g.positions
	if g.primary == "" || len(p.window) == 0 || now.Sub(p.window[0].at) < reportTimeout && !p.stopped {
		return
	}
	for id, own := range p.standbys {
		required, flush := p.window[0].position, g.progress[id]
		if g.writtenAt.Sub(flush.advancedAfter) <= recentWrites && !flush.highest.Less(own.Required) {
			required = required.Min(flush.highest) // it keeps replicating, so only policy.on_failure.max_lag limits its lag
		}
		own.Required = own.Required.Max(required)
	}
}

// comparePositions sets what follows from the latest position of the standby r.
func (s *Store) comparePositions(g *group, id forestall.ResourceID, r *resource, seen *scheduler.Observation, now time.Time) {
	p := &g.positions
	own := p.standbys[id]
	if own == nil {
		return
	}
	if g.raiseRequired(now); r.policy.MaxLag > 0 && s.wroteUnreported(g) {
		own.Required = forestall.UnreportedPosition // the primary's next report lowers it
	}
	seen.Flapping = g.progress[id].flaps(now)
	has := own.Replayed.Max(g.progress[id].highest) // while it is stopped; a promotion needs a current position
	if d := r.observed.Data; d != nil && d.Received.Known() {
		has = d.Received
	}
	// Without a stored position, an earlier leader may have known a reason not to fail over.
	unproven := r.holdsData && !own.Primary.Known() && p.blocked && p.failedAt.Before(s.since)
	lags := r.policy.MaxLag > 0 && g.primarySilent(now) && own.Lag(has) > r.policy.MaxLag
	seen.Behind, seen.RolledBack = unproven || lags || has.Less(s.positionsOf(g, own, r).Required), has.Less(own.Replayed)
}

// Latest returns the latest report about a resource, and updates the comparison of its position in seen,
// which is from an earlier view.
func (s *Store) Latest(id forestall.ResourceID, seen *scheduler.Observation, now time.Time) (forestall.Observed, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r, g := s.resources[id], s.groups[s.groupOf[id]]
	if r == nil || g == nil || r.observed.At.IsZero() {
		return forestall.Observed{}, false
	}
	s.comparePositions(g, id, r, seen, s.present(now))
	return r.observed, true
}

// Replayed returns the highest position that a standby has replayed under the current primary, even if it
// has stopped or lost data since. It is zero if that is unknown.
func (s *Store) Replayed(id forestall.ResourceID) forestall.Position {
	s.mu.Lock()
	defer s.mu.Unlock()
	if g := s.groups[s.groupOf[id]]; g != nil && g.positions.standbys[id] != nil {
		return g.positions.standbys[id].Replayed
	}
	return forestall.Position{}
}

// PositionsToStore returns the positions of the standby m, and whether the caller should store them now.
// They change with every write, so they are stored promptly only while the next leader could otherwise
// reach another verdict.
func (s *Store) PositionsToStore(m forestall.Resource, synchronous bool, now time.Time) (_ forestall.StandbyPositions, due bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r, g, stored := s.resources[m.ID], s.groups[m.Group], m.Positions
	if r == nil || g == nil || g.positions.standbys[m.ID] == nil {
		return stored, false
	}
	own, d := g.positions.standbys[m.ID], r.observed.Data
	var has forestall.Position // zero unless it is current
	if now = s.present(now); d != nil && now.Sub(r.observed.At) <= reportTimeout {
		has = d.Received
	}
	current := s.positionsOf(g, own, r)
	if current == stored || now.Sub(s.since) < reportTimeout { // a new leader lacks most reports
		return stored, false
	}
	behind, primaryLost := has.Less(current.Required), g.positions.stopped || g.primarySilent(now)
	every := storeEvery
	switch {
	case behind && !has.Less(stored.Required), own.Primary != stored.Primary && (primaryLost || !stored.Primary.Known()):
		every = 0
	case primaryLost, behind && !synchronous && m.Tier == forestall.Hot && !m.Standby.NoPromotion,
		has.Less(own.Replayed) && own.Replayed != stored.Replayed, own.Replayed.Less(stored.Replayed), current.Required.Less(stored.Required):
		every = storeInDoubtEvery
	}
	if due = now.Sub(latest(own.storedAt, s.since)) >= every; due {
		own.storedAt = now
	}
	return current, due
}
