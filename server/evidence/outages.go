package evidence

import (
	"cmp"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/traffic"
	"github.com/forestall/forestall/server/internal/served"
)

// CountOutages passes the traffic since its last call to the record of each group's outages. Call it once a second.
func (s *Store) CountOutages(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for g, t := range s.traffic {
		if now.Sub(t.usedAt) > ratesKeptFor {
			continue
		}
		totals := t.Totals()
		c := s.count(g, totals.Since(t.counted.Group), now)
		if c.Done > 0 || now.Sub(t.counted.at).Abs() > reportInterval*3/2 { // one second without a response may be chance
			c.Partial = c.Partial || t.counted.at.IsZero() && now.Sub(s.since) <= TTL // an outage may have begun before the election
			if !t.firstDoneAt.IsZero() {
				c.FirstAge, c.LastAge = now.Sub(t.firstDoneAt), now.Sub(t.lastDoneAt)
			}
			t.counted, t.firstDoneAt = reading{totals, now}, time.Time{}
			t.outages.Add(c, now.UTC())
		}
	}
}

func (s *Store) count(g forestall.GroupID, more traffic.Group, now time.Time) (c served.Count) {
	for id, counts := range more.Resources {
		c.Done += responses(&counts)
		if r := s.resources[id]; r != nil && responses(&counts) > 0 && r.respondsInVain(counts.Exchanges, now) {
			c.Unproven = true
		}
	}
	commitsWait := s.commitsWait(s.groups[g], now)
	c.Unproven = c.Unproven || commitsWait || s.groups[g] != nil && now.Sub(s.groups[g].awaitedAt) <= 2*reportInterval // a count can span two seconds
	c.Failed = int(more.Unserved())
	// Behind a link that drops large packets, the routers mistake the start of a lost response for a response.
	c.Partial = s.groups[g] != nil && s.anyOther(s.groups[g], nil, func(r *resource) bool { return r.link.onlySmall })
	for node, st := range s.routers[g] {
		if s.node(node).notReporting(now) {
			c.Partial = c.Partial || st.Asked > 0
			continue
		}
		if st.Waiting > 0 {
			c.Waiting = max(c.Waiting, reportInterval)
		}
		for i := range st.Endpoints {
			if e := &st.Endpoints[i]; e.Stalled > 0 || more.Resources[e.Resource].Unanswered > 0 { // clients have waited before they gave up
				c.Waiting = max(c.Waiting, reportInterval, e.LongestWait.D())
			} else if r := s.resources[e.Resource]; r != nil {
				c.Waiting = max(c.Waiting, min(e.LongestWait.D(), r.faultyFor(commitsWait, now)))
			}
		}
	}
	return c
}

// responses returns how many requests have completed.
func responses(c *traffic.Counts) int {
	n := int(c.Completed() + c.Exchanges)
	if c.Served+c.Errors == 0 { // outside HTTP, the first response of each connection has a latency
		for _, count := range c.Latency {
			n += int(count)
		}
	}
	return n
}

// noteResponses dates the responses in a router's report to the middle of its period, which may be much shorter than a second.
func (t *groupTraffic) noteResponses(more traffic.Group, from, to time.Time) {
	for _, counts := range more.Resources {
		if responses(&counts) > 0 {
			t.lastDoneAt = to.Add(-min(to.Sub(from), reportInterval) / 2)
			t.firstDoneAt = cmp.Or(t.firstDoneAt, t.lastDoneAt)
		}
	}
}

// faultyFor returns how long ago the current fault of r can have begun, or 0 if it has none. Without a fault, a request that
// waits in an open session may be a blocking call or a slow query.
func (r *resource) faultyFor(commitsWait bool, now time.Time) time.Duration {
	const countersShowWithin = 20 * time.Second
	switch {
	case r.stamped.seen.LostStatements != "":
		return countersShowWithin
	case r.service.Outage > 0:
		return now.Sub(r.service.OutageSince) + reportTimeout
	case commitsWait:
		return TTL
	}
	return 0
}

// respondsInVain reports whether the responses that the routers have counted may have served no client. They may be only
// the first packets of lost responses, the logins to a database that completes no statement, or the errors of one that is starting.
func (r *resource) respondsInVain(exchanges uint64, now time.Time) bool {
	onlyLogins := r.holdsData && exchanges == 0 && now.Sub(latest(r.service.probedAt, r.service.blockedAt)) <= reportTimeout
	starts := r.holdsData && (r.stamped.seen.ReadOnly || now.Sub(r.startedAt) <= reportTimeout)
	return onlyLogins || starts || r.link.onlySmall
}

// commitsWait reports whether too few synchronous standbys have kept up with the primary's latest report. Unlike
// awaitedStandbys, it counts a delay of two seconds.
func (s *Store) commitsWait(g *group, now time.Time) bool {
	if g == nil || now.Sub(g.writtenAt) > reportTimeout || s.resources[g.primary] == nil {
		return false
	}
	d := s.resources[g.primary].observed.Data
	if d == nil || d.Waits == nil {
		return false
	}
	missing := d.Waits.K
	for _, id := range d.Waits.Members {
		at := g.confirmed[id].at
		if p := g.progress[id]; p.Flushing {
			at = latest(at, p.At)
		}
		if g.writtenAt.Sub(at) <= reportInterval*3/2 {
			missing--
		}
	}
	return missing > 0
}

// Outages returns a group's outages of the last minutes, and the periods in which its counts could have missed one.
func (s *Store) Outages(g forestall.GroupID) (counted, gaps []served.Outage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.traffic[g]; t != nil {
		return t.outages.List(), t.outages.Gaps()
	}
	return nil, nil
}

// OutageDuring returns what the routers of g have counted for a period, as served.Outages.During does.
func (s *Store) OutageDuring(g forestall.GroupID, from, to time.Time) (total served.Outage, counted bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.traffic[g]; t != nil {
		return t.outages.During(from, to)
	}
	return total, false
}
