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
	// hungRequests is how many overdue requests show a hang while no further ones arrive.
	hungRequests = 3
)

// measurement is the lost service of one resource, and what its attribution needs.
type measurement struct {
	served.Account
	dueSince time.Time
	cutOff   bool // the probes have shown a total loss, and have not recovered
	// When the probes last showed a loss, and one that the host's link explains.
	probedAt, linkAt time.Time
	droppedAt        time.Time // that link last lost packets, connections or reports; late responses may have another cause
	stalledAt        time.Time // a database last completed nothing, or waited for a synchronous standby
	busyAt           time.Time // a probe last found a database busy, as when it has no free connection
	blockedAt        time.Time // see blockedByClient and poolWaits
	blockedBy        facts.Culprit
	transferAt       time.Time // a transfer last blocked the other requests
	trial            trial
	sharedAt         time.Time // when another member was found to have the loss of this incident
}

// afterRestart returns what still counts after a restart in place, which does not repair the host's link.
func (m *measurement) afterRestart() (kept measurement) {
	if !m.Since.IsZero() && m.linkAt.After(m.Since) {
		kept = measurement{Account: m.Account, linkAt: m.linkAt, droppedAt: m.linkAt}
		kept.Outage = 0
	}
	return kept
}

// measure adds the time since the last tick to the account of r. Routers see what clients get. Probes stand in
// while no request completes, and for the statements of a database session.
func (s *Store) measure(id forestall.ResourceID, r *resource, seen *scheduler.Observation, now time.Time) {
	m, c := &r.service, &r.clients
	if r.tolerance() < m.Tolerance { // the earlier stalls were tolerated, and may exceed the new limit
		m.Sum = 0
	}
	m.Tolerance = r.tolerance()
	lost, link := r.linkLoss(seen, now), true
	silent := len(seen.FailingFrom) > 0 && len(seen.PassingFrom) == 0 && !seen.Serving && !seen.Commits
	// The probes of a standby are inconclusive while its primary is away, and fail on the primary's node.
	silent = silent && (!r.standby || slices.Contains(seen.FailingFrom, r.owner) || s.node(r.owner).notReporting(now))
	since := seen.SilentSince
	if r.onlyLeaderChecks(seen) && r.leaderRefused(now) && !s.node(r.owner).notReporting(now) { // otherwise the leader may be the one that is cut off
		silent, since = true, r.connectedAt.Add(reportInterval)
	}
	if silent || r.rejectsClients(seen) || seen.DiskCrawls {
		lost, link = 1, s.node(r.owner).notReporting(now)
	}
	if silent && r.holdsData {
		m.stalledAt = now
	}
	reconnected := r.stamped.seen.Isolated && r.unreachableSince.IsZero() // the leader or a client may get through before the probes do
	resumed := m.cutOff && (lost < 1 || reconnected || now.Sub(r.allFailedAt) <= reportInterval) && len(seen.PassingFrom) > 0
	// Some probes pass even while most requests are lost to packet loss.
	resumed = resumed && (lost < mostLost || now.Sub(r.link.lossyAt) > TTL)
	if r.link.slowAt.After(m.linkAt) && m.droppedAt.Sub(m.Since) <= reportTimeout { // other nodes' probes were only the first to fail
		m.linkAt = time.Time{}
	}
	silentFor := min(now.Sub(since)+reportInterval, TTL)        // since the first of the failed probes was sent
	if silent && m.Outage > 0 && now.Sub(m.Since) < silentFor { // an earlier, partial loss has dated it too late
		m.Account = served.Account{Tolerance: m.Tolerance, Sum: max(0, m.Sum-m.Outage)}
	}
	switch {
	case silent && m.Outage == 0:
		m.Skip(now)
		m.Lose(1, min(silentFor, now.Sub(m.LostAt)), now)
	case lost >= mostLost && m.Since.IsZero() && now.Sub(r.link.lossyAt) <= TTL: // the last node has only now confirmed the packet loss
		m.Skip(now)
		m.Lose(lost, min(now.Sub(r.link.heavySince), m.Tolerance), now)
	case resumed:
		m.Outage = 0
		c.requests.Resume()
	}
	if m.cutOff = lost == 1 || m.cutOff && !resumed; lost > 0 {
		if m.probedAt = now; link {
			m.linkAt = now
		}
		if link && (!seen.Failure.TimedOut() || now.Sub(r.link.lossyAt) <= TTL || s.node(r.owner).notReporting(now)) {
			m.droppedAt = now
		}
	}
	if r.holdsData && seen.Failure == forestall.ProbeBusy {
		m.busyAt = now
	}
	if r.blockedByClient(seen, now) {
		lost, m.blockedAt, m.blockedBy = 1, now, facts.ByRequest
	} else if r.poolWaits(now) {
		lost, m.blockedAt, m.blockedBy = 1, now, facts.ByWaiting
	}
	unresolved := c.requests.Lost() >= served.Noise
	switch {
	case c.requests.Current(now), unresolved && s.stalled(s.groupOf[id], now)[id] >= hungRequests:
		m.Add(max(lost, c.requests.Lost()), now)
	case lost == 0 && unresolved && now.Sub(c.requests.At) < dropAfter: // a probe cannot vouch for the next request
		m.Skip(now)
	case lost == 0 && !m.Since.IsZero() && !r.failingSince.Before(m.Since) && now.Sub(m.LostAt) < clientMemory: // some probes still fail
		m.Skip(now)
	default:
		m.Add(lost, now)
	}
}

// blockedByClient reports whether a primary writes nothing because of a client's script, global lock or large commit.
func (r *resource) blockedByClient(seen *scheduler.Observation, now time.Time) bool {
	if !r.holdsData || r.address == "" || seen.Commits || now.Sub(r.advancedAt) <= reportTimeout {
		return false
	}
	if r.serial {
		return seen.Busy && len(seen.FailingFrom) > 0 && (seen.Failure == forestall.ProbeBusy || !seen.Serving)
	}
	explained := r.observed.LongFlush || len(seen.FailingFrom) == 0 && len(seen.PassingFrom) > 0
	return explained && r.progressedAt.After(r.committedAt) && now.Sub(r.progressedAt) <= clientMemory
}

// diskCrawls reports whether the probes of the primary r time out because its disk completes only a few flushes a
// second. A disk that is busy with a bulk load is slow too, but then the log grows quickly.
func (g *group) diskCrawls(r *resource, seen *scheduler.Observation, now time.Time) bool {
	const slowFlush, fewBytes = 0.25, 1 << 20 // seconds; in recentWrites
	if !slices.Contains(seen.FailingFrom, r.owner) || r.address == "" || len(g.recent) < 2 || r.observed.LongFlush {
		return false
	}
	flush := r.own("commit.sync.forecast")
	return flush.Measure >= slowFlush && now.Sub(flush.At) <= clientMemory && g.recent[0].position.Behind(g.written) < fewBytes
}

// onlyLeaderChecks reports whether all probes are inconclusive, as when no device of a group responds to SNMP.
func (r *resource) onlyLeaderChecks(seen *scheduler.Observation) bool {
	return seen.Inconclusive != "" && len(seen.FailingFrom)+len(seen.PassingFrom) == 0
}

// rejectsClients reports whether a database fails every new client, although its open sessions may work. An
// error that only a probe gets, and not the status check, may concern just that probe.
func (r *resource) rejectsClients(seen *scheduler.Observation) bool {
	return seen.Fault != "" || r.holdsData && len(seen.PassingFrom) == 0 && slices.ContainsFunc(r.evidence, func(e forestall.Evidence) bool {
		definite := e.Failure == forestall.ProbeNoSession || e.Failure == forestall.ProbeWrongResponse && (!seen.Ready || r.clients.requests.Lost() >= mostLost)
		return definite && e.PassedBefore && e.Vantage == r.owner && slices.Contains(seen.FailingFrom, r.owner)
	})
}

// observeService measures r, and sets seen.Service if it has lost any service.
func (s *Store) observeService(g *group, id forestall.ResourceID, r *resource, seen *scheduler.Observation, now time.Time) {
	seen.DiskCrawls, r.link.onlySmall = g.diskCrawls(r, seen, now), s.dropsLargePackets(g, r, seen, now)
	m, c, earlier := &r.service, &r.clients, r.service.Account
	s.measure(id, r, seen, now)
	seen.Transfers = c.transfers(now) && c.lostAt.After(c.respondedAt)
	seen.Rejecting, seen.LostStatements = now.Sub(c.unfamiliarAt) <= TTL, r.lostStatements(now)
	seen.ClientsServed = len(seen.FailingFrom) > 0 || seen.Unreachable || !m.Since.IsZero()
	seen.ClientsServed = seen.ClientsServed && now.Sub(c.respondedAt) <= reportTimeout && now.Sub(c.lostAt) > TTL && !r.link.onlySmall
	if m.Since.IsZero() {
		m.dueSince, m.trial, m.sharedAt = time.Time{}, trial{}, time.Time{}
		return
	}
	urgent := g.outrunsStandbys(id, r, seen, now)
	if urgent { // the average over a long tolerance lags behind
		m.Recent = max(m.Recent, m.Outage.Seconds()/now.Sub(m.OutageSince).Seconds())
	}
	loss := facts.Service{Since: m.Since, Lost: int(100 * m.Recent), Errors: c.lastError.After(m.Since) && !m.probedAt.After(m.Since)}
	continues := now.Sub(m.LostAt) <= min(2*reportInterval, m.LostAt.Sub(m.Since)/10) || now.Sub(m.trial.futileAt) <= reportTimeout
	loss.Down = m.Recent >= mostLost && (continues || m.Outage > 2*m.Tolerance && now.Sub(m.LostAt) <= clientMemory)
	loss.Down = loss.Down && (!seen.ClientsServed || !m.cutOff && !c.lostAt.Before(m.Since) || r.holdsData)
	// Requests that are only overdue may be long polls, unless the group's clients give up on theirs.
	loss.Down = loss.Down && (!latest(c.endedAt, m.probedAt, m.blockedAt, r.allFailedAt).Before(m.Since) || seen.Transfers || r.overdueFor() >= facts.LongestTransfer ||
		s.anyOther(g, r, func(o *resource) bool { return o.clients.endedAt.After(m.Since) && o.clients.gaveUpAt.After(m.Since) }))
	loss.GivenUp = now.Sub(c.gaveUpAt) <= reportTimeout
	loss.Cause, loss.Compared = s.attribute(g, id, r, seen, now)
	m.Attribute(r.holdsData && loss.Cause == facts.ByLoad, earlier) // a service counts as overloaded until a comparison shows its fault

	// The end of a stall shows in the requests only after a moment. A comparison has taken that long, and
	// errors are no stall.
	loss.Constant = urgent || m.Outage >= m.Tolerance+facts.ConfirmFor || loss.Compared && (m.Outage >= m.Tolerance || loss.Errors && m.Outage >= facts.ConfirmFor)
	own := loss.Cause == facts.ByInstance || loss.Cause == facts.ByLink
	if m.dueSince = cmp.Or(m.dueSince, now); !own || !loss.Constant && !m.Unreliable || m.trial.pending(now) && !loss.Compared {
		m.dueSince = time.Time{}
	}
	loss.DueSince, loss.MoveHelps = m.dueSince, loss.Down && loss.Constant && s.moveHelps(g, r, loss.Cause, now)
	seen.Service = loss
}
