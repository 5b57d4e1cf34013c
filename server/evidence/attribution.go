package evidence

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/internal/served"
	"github.com/forestall/forestall/server/scheduler"
)

const (
	// A trial begins after at most trialAfter of lost service. It lasts for trialFor, and until the instance would have
	// lost trialLosses of its requests. It is repeated after dropAfter.
	trialAfter, trialFor, trialLosses = 2 * time.Second, 3 * time.Second, 4
	// backlogFor is how long a transfer that has ended explains the loss of the requests that waited behind it.
	backlogFor = 10 * time.Second
	// sharedAtMost is how long a loss that has followed the workload rules out another repair.
	sharedAtMost = time.Hour
)

// trial diverts the requests of an instance to other members, for comparison.
type trial struct {
	began, ended time.Time
	tried        []*resource // the members that are diverted together
	done, lost   int         // the totals of the other members when it began
	passed       bool
	futileAt     time.Time // the other members were last losing most of the diverted requests
}

func (t *trial) diverts() bool { return !t.began.IsZero() && t.ended.IsZero() }

func (t *trial) failed() bool { return !t.ended.IsZero() && !t.passed }

// pending reports whether the instance's first requests after the trial are still awaited.
func (t *trial) pending(now time.Time) bool {
	return !t.began.IsZero() && now.Sub(t.began) < 2*dropAfter
}

// attribute returns the cause of the service that r is losing, and whether a comparison has shown it.
func (s *Store) attribute(g *group, id forestall.ResourceID, r *resource, seen *scheduler.Observation, now time.Time) (_ facts.Culprit, compared bool) {
	m, c := &r.service, &r.clients
	recent := func(t time.Time) bool { return now.Sub(t) < served.Calm(m.Tolerance) }
	shared := s.othersLose(g, id, r, now)
	switch {
	case recent(m.linkAt) && m.busyAt.After(m.linkAt): // the link is back, and the database is busy with the clients that waited for it
		return facts.ByLoad, false
	case recent(m.linkAt):
		m.trial = trial{}
		return facts.ByLink, false
	case !recent(m.probedAt) && s.losesByExpiry(id, now):
		m.trial = trial{}
		return facts.ByExpiry, false
	case recent(m.blockedAt) && seen.Running == "yes":
		return m.blockedBy, false
	case r.onlyLeaderChecks(seen) && !recent(c.lostAt):
		return facts.ByObserver, false
	case c.requests.Overloaded(now):
		m.trial = trial{}
		return facts.ByLoad, false
	}
	compared = s.compare(g, r, now)
	blocked := s.blockedByRequest(g, id, r, now)
	if blocked && c.transfers(now) {
		m.transferAt = now
	}
	switch {
	case blocked && !shared, now.Sub(m.transferAt) < backlogFor:
		return facts.ByRequest, compared
	case compared:
		return facts.ByInstance, true
	case shared, m.trial.failed(), s.othersFailProbes(g, r, now):
		return facts.ByShared, false
	case recent(m.probedAt):
	case len(seen.PassingFrom) > 0 && !recent(c.lastError) && (c.sparesRouter(m.Since) || r.holdsData && recent(c.failedAt)):
		return facts.ByObserver, false
	case r.holdsData, recent(c.slowAt), seen.Failure == forestall.ProbeBusy:
		return facts.ByLoad, false
	case c.endedAt.Before(m.Since) && r.overdueFor() < facts.LongestTransfer: // an open request may be a long poll
		return facts.ByRequest, false
	}
	return facts.ByInstance, false
}

// moveHelps reports whether another member would serve the clients that r loses without a fault of its own. Either
// a transfer occupies its only worker, its sessions wait, or all routers with clients reach a standby, but not r.
func (s *Store) moveHelps(g *group, r *resource, cause facts.Culprit, now time.Time) bool {
	if cause == facts.ByRequest {
		return r.multi && r.clients.transfers(now) && !s.covered(g, r)
	}
	return cause == facts.ByWaiting || cause == facts.ByObserver && now.Sub(r.clients.lostAt) <= TTL && s.anyOther(g, r, func(other *resource) bool {
		for n, router := range r.clients.routers {
			idle := now.Sub(latest(router.doneAt, router.lostAt)) > clientMemory
			if !idle && (!slices.Contains(r.failingFrom, n) || !other.path[n] || slices.Contains(other.failingFrom, n)) {
				return false
			}
		}
		return other.standby && other.works
	})
}

// compare runs a trial while r loses requests that another member could take. It reports whether they were served
// there, and r still loses them afterwards, or its clients stay there, as a connection pool does.
func (s *Store) compare(g *group, r *resource, now time.Time) bool {
	m, t := &r.service, &r.service.trial
	tested := !t.diverts() && (r.clients.respondedAt.After(t.ended) || now.Sub(t.ended) > TTL) // a diverted instance can lose nothing
	switch {
	case !m.dueSince.IsZero():
	case !r.comparable, m.Outage == 0 && now.Sub(m.LostAt) > TTL && tested, !t.ended.IsZero() && now.Sub(t.ended) > dropAfter:
		*t = trial{}
	case t.began.IsZero() && m.Sum >= s.trialDelay(g, r) && now.Sub(r.clients.lostAt) <= reportTimeout && s.covered(g, r):
		s.beginTrial(g, r, now)
	}
	if t.began.IsZero() {
		return false
	}
	done, lost, servedAt := s.totalsWithout(g, t.tried)
	expected := float64(done-t.done+lost-t.lost) * max(m.Recent, r.clients.requests.Lost())
	if m.dueSince.IsZero() && t.diverts() && (now.Sub(t.began) >= trialFor && expected >= trialLosses || now.Sub(t.began) >= dropAfter) {
		t.ended, t.passed = now, true
	}
	if t.diverts() && lost-t.lost > done-t.done {
		t.futileAt = now
	}
	if t.passed && now.Sub(t.ended) <= reportTimeout { // the last requests become overdue only now
		t.passed = float64(lost-t.lost) < expected/trialLosses
	}
	if t.failed() && !t.futileAt.IsZero() {
		m.sharedAt = cmp.Or(m.sharedAt, now)
	}
	clientsStay := servedAt.Sub(t.ended) > TTL && latest(r.clients.respondedAt, m.probedAt).Before(t.began)
	return t.passed && (clientsStay || r.clients.lostAt.Sub(t.ended) > reportInterval*3/2)
}

// trialDelay returns how much service r loses before a trial. It is less while another instance serves all of its
// requests, because the loss is then not a stall that all share.
func (s *Store) trialDelay(g *group, r *resource) time.Duration {
	if s.anyOther(g, r, func(o *resource) bool {
		return o.service.Since.IsZero() && o.clients.respondedAt.Sub(r.service.Since) > reportInterval/2
	}) {
		return trialAfter / 2
	}
	return trialAfter
}

// beginTrial diverts r. If a third member can take the requests, the running trials of other members begin again. Their
// requests went to r, which loses requests too, so those trials would prove nothing.
func (s *Store) beginTrial(g *group, r *resource, now time.Time) {
	tried := []*resource{r}
	if s.anyOther(g, r, func(other *resource) bool { return other.takesRequests() && !other.service.trial.diverts() }) {
		for _, id := range g.members {
			if other := s.resources[id]; other != nil && other.service.trial.diverts() {
				tried = append(tried, other)
			}
		}
	}
	done, lost, _ := s.totalsWithout(g, tried)
	for _, each := range tried {
		each.service.trial = trial{began: now, tried: tried, done: done, lost: lost, futileAt: each.service.trial.futileAt}
	}
}

// totalsWithout returns the requests that the other members have completed and lost, and when one last responded.
func (s *Store) totalsWithout(g *group, tried []*resource) (done, lost int, servedAt time.Time) {
	for _, id := range g.members {
		if other := s.resources[id]; other != nil && !slices.Contains(tried, other) {
			done, lost, servedAt = done+other.clients.done, lost+other.clients.lost, latest(servedAt, other.clients.respondedAt)
		}
	}
	return done, lost, servedAt
}

type period struct{ from, to time.Time }

// othersLose reports whether another active member has lost service too, at the same time or just before. In the
// second case, the loss has followed a move.
func (s *Store) othersLose(g *group, id forestall.ResourceID, r *resource, now time.Time) bool {
	m := &r.service
	maps.DeleteFunc(g.lostAt, func(_ forestall.ResourceID, p period) bool { return now.Sub(p.to) > 3*served.Calm(m.Tolerance) })
	if r.address != "" && m.Sum >= max(m.Tolerance*2/3, facts.ConfirmFor) && m.linkAt.Before(m.Since) && r.observed.Running != "no" {
		g.lostAt[id] = period{cmp.Or(g.lostAt[id].from, now), m.LostAt}
	}
	for other, p := range g.lostAt {
		if other != id && p.from.Before(now) { // the result must not depend on the order of the members
			m.sharedAt = cmp.Or(m.sharedAt, now)
		}
	}
	return now.Sub(m.sharedAt) < sharedAtMost
}

// othersFailProbes reports whether all probes of r and of another running member fail, and no member works. The
// cause is then something that they share.
func (s *Store) othersFailProbes(g *group, r *resource, now time.Time) bool {
	return now.Sub(r.allFailedAt) <= reportTimeout && s.anyOther(g, r, func(o *resource) bool {
		return now.Sub(o.allFailedAt) <= reportTimeout && o.observed.Running == "yes" && !s.node(o.owner).notReporting(now)
	}) && !s.anyOther(g, r, func(o *resource) bool { return o.works && now.Sub(o.allFailedAt) > reportTimeout })
}

func (s *Store) anyOther(g *group, r *resource, is func(*resource) bool) bool {
	return slices.ContainsFunc(g.members, func(id forestall.ResourceID) bool {
		other := s.resources[id]
		return other != nil && other != r && is(other)
	})
}

// blockedByRequest reports whether one request may occupy the only worker of r: no other completes, and it either
// advances, or has waited since before the outage and still has time.
func (s *Store) blockedByRequest(g *group, id forestall.ResourceID, r *resource, now time.Time) bool {
	since := r.service.OutageSince
	if r.holdsData || r.service.Outage == 0 || r.clients.respondedAt.Sub(since) > reportTimeout {
		return false
	}
	return r.clients.transfers(now) || now.Sub(since) < s.requestTime(g, r) && s.waitsSince(id, since, now)
}

// requestTime returns how long one request may block r.
func (s *Store) requestTime(g *group, r *resource) time.Duration {
	if r.multi && !s.covered(g, r) {
		return min(r.drain.D(), slowRequest)
	}
	return r.drain.D()
}
