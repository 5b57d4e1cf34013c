package evidence

import (
	"cmp"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/internal/served"
	"github.com/forestall/forestall/server/scheduler"
)

// This file measures the service that a resource loses. attribution.go finds the cause (docs/adr/0329).

const (
	// mostLost is a little below one half, because the average approaches the true share from below.
	mostLost = 0.45
	// quickProbe is the duration of a local probe that rules out a slow instance as the reason why other nodes time out.
	quickProbe = 250 * time.Millisecond
	// hungRequests is how many overdue requests show a hang while no further ones arrive.
	hungRequests = 3
)

// measurement is the lost service of one resource, and what its attribution needs.
type measurement struct {
	served.Account
	dueSince time.Time
	cutOff   bool // the probes have shown a total loss, and have not recovered
	// When the probes last showed a loss, and one that the host's link explains.
	probedAt, linkAt      time.Time
	slowAt                time.Time                      // its own node's probes last failed or were slow
	missedAt, missedSince map[forestall.NodeID]time.Time // by a probing node or the leader: last, and without a pass since
	trial                 trial
	sharedAt              time.Time // when another member was found to have the loss of this incident
}

// measure adds the time since the last view to the account of r. Routers see what clients get. Probes stand in
// while no request completes, and for the statements of a database session.
func (s *Store) measure(id forestall.ResourceID, r *resource, seen *scheduler.Observation, now time.Time) {
	m, c := &r.service, &r.clients
	m.Tolerance = r.tolerance()
	lost, link := s.linkLoss(r, seen, now), true
	silent := len(seen.FailingFrom) > 0 && len(seen.PassingFrom) == 0 && !seen.Serving && !seen.Commits
	// The probes of a standby are inconclusive while its primary is away, and fail on the primary's node.
	silent = silent && (!r.standby || slices.Contains(seen.FailingFrom, r.owner) || s.node(r.owner).notReporting(now))
	if silent || r.rejectsClients(seen) {
		lost, link = 1, s.node(r.owner).notReporting(now)
	}
	resumed := m.cutOff && (lost < 1 || now.Sub(r.allFailedAt) <= reportInterval) && len(seen.PassingFrom) > 0
	switch {
	case silent && m.Outage == 0: // it began when the first of the failed probes was sent
		m.Skip(now)
		m.Lose(1, min(now.Sub(seen.SilentSince)+reportInterval, now.Sub(m.LostAt), TTL), now)
	case resumed:
		m.Outage = 0
		c.requests.Resume()
	}
	if m.cutOff = lost == 1 || m.cutOff && !resumed; lost > 0 {
		if m.probedAt = now; link {
			m.linkAt = now
		}
	}
	unresolved := c.requests.Lost() >= served.Noise
	switch {
	case c.requests.Current(now), unresolved && s.stalled(s.groupOf[id], now)[id] >= hungRequests:
		m.Add(max(lost, c.requests.Lost()), now)
	case lost == 0 && unresolved && now.Sub(c.requests.At) < dropAfter: // a probe cannot vouch for the next request
		m.Skip(now)
	default:
		m.Add(lost, now)
	}
}

// rejectsClients reports whether a database fails every new client, although its open sessions may work. An
// error that only a probe gets, and not the status check, may concern just that probe.
func (r *resource) rejectsClients(seen *scheduler.Observation) bool {
	return seen.Fault != "" || r.holdsData && len(seen.PassingFrom) == 0 && slices.ContainsFunc(r.evidence, func(e forestall.Evidence) bool {
		definite := e.Failure == forestall.ProbeNoSession || e.Failure == forestall.ProbeWrongResponse && !seen.Ready
		return definite && e.PassedBefore && e.Vantage == r.owner && slices.Contains(seen.FailingFrom, r.owner)
	})
}

// linkLoss returns the share of the other nodes that do not reach a resource which works on its own host. It is 0
// unless all of them, and at least two observers, have recently missed it.
func (s *Store) linkLoss(r *resource, seen *scheduler.Observation, now time.Time) float64 {
	m, failing := &r.service, r.witnesses(seen.FailingFrom)
	for _, n := range seen.PassingFrom {
		delete(m.missedSince, n)
	}
	if len(seen.FailingFrom) == 0 {
		return 0
	}
	if m.missedAt == nil {
		m.missedAt, m.missedSince = map[forestall.NodeID]time.Time{}, map[forestall.NodeID]time.Time{}
	}
	for _, n := range seen.FailingFrom {
		m.missedAt[n], m.missedSince[n] = now, cmp.Or(m.missedSince[n], now)
	}
	if r.leaderRefused(now) {
		m.missedAt[leaderObserver] = now
	}
	if slices.ContainsFunc(r.evidence, func(e forestall.Evidence) bool {
		remote := r.watched && e.Failure == forestall.ProbeNoConnection // it may be on another host than its agent
		return e.Vantage == r.owner && isProbeResult(e.Signal) && !remote && (e.Value >= 0.5 || e.Measure > quickProbe.Seconds())
	}) {
		m.slowAt = now
	}
	// A miss is remembered only while the failures come and go. Beside a path that is always broken, a stall would
	// otherwise count for longer than it lasts.
	memory, nodes := clientMemory, failing+r.witnesses(seen.PassingFrom)
	if slices.ContainsFunc(seen.FailingFrom, func(n forestall.NodeID) bool { return now.Sub(m.missedSince[n]) > 2*TTL }) {
		memory = reportInterval
	}
	recent := func(t time.Time) bool { return now.Sub(t) < memory }
	unaffected := slices.ContainsFunc(seen.PassingFrom, func(n forestall.NodeID) bool { return n != r.owner && !recent(m.missedAt[n]) })
	confirmed := nodes > 1 || now.Sub(m.missedAt[leaderObserver]) < max(memory, TTL)
	if failing == 0 || unaffected || !confirmed || now.Sub(m.slowAt) < clientMemory || now.Sub(r.clients.servedRemoteAt) <= reportTimeout {
		return 0
	}
	reached := 1 - float64(failing)/float64(nodes)
	if seen.Failure == forestall.ProbeNoConnection { // a request needs at least a second round trip
		reached *= reached
	}
	return 1 - reached
}

// observeService measures r, and sets seen.Service if it has lost any service.
func (s *Store) observeService(g *group, id forestall.ResourceID, r *resource, seen *scheduler.Observation, now time.Time) {
	s.measure(id, r, seen, now)
	m, c := &r.service, &r.clients
	seen.Rejecting = now.Sub(c.unfamiliarAt) <= TTL
	seen.ClientsServed = len(seen.FailingFrom) > 0 || !m.Since.IsZero()
	seen.ClientsServed = seen.ClientsServed && now.Sub(c.respondedAt) <= reportTimeout && now.Sub(c.lostAt) > TTL
	if m.Since.IsZero() {
		m.dueSince, m.trial, m.sharedAt = time.Time{}, trial{}, time.Time{}
		return
	}
	loss := facts.Service{Since: m.Since, Lost: int(100 * m.Recent), Errors: c.lastError.After(m.Since) && !m.probedAt.After(m.Since)}
	loss.Down = m.Recent >= mostLost && (now.Sub(m.LostAt) <= reportInterval*2 || m.Outage > 2*m.Tolerance && now.Sub(m.LostAt) <= clientMemory)
	loss.Down = loss.Down && (!seen.ClientsServed || !m.cutOff || r.holdsData)
	loss.Cause, loss.Compared = s.attribute(g, id, r, seen, now)

	// The end of a stall shows in the requests only after a moment. A comparison has taken that long, and
	// errors are no stall.
	loss.Constant = m.Outage >= m.Tolerance+facts.ConfirmFor || loss.Compared && (m.Outage >= m.Tolerance || loss.Errors && m.Outage >= facts.ConfirmFor)
	own := loss.Cause == facts.ByInstance || loss.Cause == facts.ByLink
	if m.dueSince = cmp.Or(m.dueSince, now); !own || !loss.Constant && !m.Unreliable || m.trial.pending(now) && !loss.Compared {
		m.dueSince = time.Time{}
	}
	loss.DueSince = m.dueSince
	seen.Service = loss
}
