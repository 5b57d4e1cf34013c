package evidence

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/traffic"
	"github.com/forestall/forestall/server/scheduler"
)

const (
	// clientMemory is how long a client's request counts as evidence.
	clientMemory = 15 * time.Second
	// reportInterval is the period that one report of a router covers.
	reportInterval = time.Second
	// A resource rejects its clients after rejectCount server errors in a row, which span rejectSpan.
	rejectCount, rejectSpan = 5, 2 * time.Second
	// compareFor is how long its requests then go to another instance, for comparison.
	compareFor = 3 * time.Second
)

// clients records what the clients of a resource get through the routers.
type clients struct {
	failedAt time.Time // a connection failed
	activeAt time.Time // a connection carried data, or may have

	servedAt       time.Time // an HTTP request was served; the start of the report that showed it
	servedRemoteAt time.Time // the same, through another node's router
	dialedRemoteAt time.Time // another node's router opened a connection, timed likewise

	errors                  uint64 // HTTP server errors since the last served request
	firstErrorAt, lastError time.Time
	rejectedAt              time.Time // when those errors reached rejectCount and rejectSpan
}

// noteClients records the traffic since a router's previous report as evidence about its endpoints.
func (s *Store) noteClients(node forestall.NodeID, st *forestall.RouterStatus, since traffic.Group, at time.Time) {
	for _, e := range st.Endpoints {
		r := s.resources[e.Resource]
		if r == nil {
			continue
		}
		more, metered := since.Resources[e.Resource], r.metered || r.holdsData && countsOpenConnections(st, &e)
		if r.holdsData { // a database that refuses or delays new sessions is reachable, and its open ones may be writing
			more.Errors, more.Failed = 0, more.Failed-min(more.Failed, more.Unanswered)
		}
		switch {
		case more.Failed > 0 && more.Served == 0: // Failed includes timeouts, such as those of long polls
			r.clients.failedAt = at
		case slices.Contains(r.failingFrom, node): // its open connections may hang
		case more.Bytes > 0, more.Total > 0, more.Served > 0:
			r.clients.activeAt = at
		case e.Open > 0 && !metered && (e.Served == 0 || e.LongestWait > 0): // an idle HTTP connection does not count, because its client may be cut off
			r.clients.activeAt = at
		}
		if node != r.owner && more.Total > 0 {
			r.clients.dialedRemoteAt = at.Add(-reportInterval)
		}
		r.clients.noteResponses(more, e, node != r.owner, at)
	}
}

// countsOpenConnections reports whether e.Bytes includes the open connections of a TCP route. An integration
// may count them only when they close. So does the router of an earlier release, which reports no latencies.
func countsOpenConnections(st *forestall.RouterStatus, e *forestall.EndpointStatus) bool {
	return len(st.Unchecked) == 0 && e.Latency != forestall.LatencyCounts{}
}

func (c *clients) noteResponses(more traffic.Counts, e forestall.EndpointStatus, remote bool, at time.Time) {
	if more.Errors > 0 {
		if c.errors == 0 || at.Sub(c.lastError) > clientMemory {
			c.errors, c.firstErrorAt, c.rejectedAt = 0, at, time.Time{}
		}
		c.errors, c.lastError = c.errors+more.Errors, at
	}
	switch {
	case more.Served > 0:
		c.errors, c.rejectedAt, c.servedAt = 0, time.Time{}, at.Add(-reportInterval)
		if remote {
			c.servedRemoteAt = c.servedAt
		}
	case e.Served == 0 && e.Total > e.Errors+e.Failed+e.Abandoned+uint64(max(e.Open, 0)): // an earlier release's router, which does not count served requests
		c.errors, c.rejectedAt = 0, time.Time{}
	case c.rejectedAt.IsZero() && c.errors >= rejectCount && c.lastError.Sub(c.firstErrorAt) >= rejectSpan:
		c.rejectedAt = at
	}
}

// rejected reports whether the clients get only server errors, the last one within the given time.
func (c *clients) rejected(within time.Duration, now time.Time) bool {
	return !c.rejectedAt.IsZero() && now.Sub(c.lastError) <= within
}

// checkResponses reports a resource as failing if it keeps rejecting clients that another member
// has served, whatever its probes show. Without that comparison, the cause may be the requests or a
// dependency that all members share.
func (s *Store) checkResponses(g *group, r *resource, seen *scheduler.Observation, now time.Time) {
	c := &r.clients
	seen.Rejecting = c.rejected(TTL, now)
	if !r.comparable || !c.rejected(dropAfter, now) || c.lastError.Sub(c.rejectedAt) <= compareFor {
		return
	}
	if slices.ContainsFunc(g.members, func(id forestall.ResourceID) bool {
		other := s.resources[id]
		return other != nil && other.clients.servedAt.After(c.rejectedAt) && other.clients.lastError.Before(c.firstErrorAt)
	}) {
		seen.FailingFrom, seen.PassingFrom, seen.Confirmed = []forestall.NodeID{clientsObserver}, nil, []forestall.NodeID{leaderObserver}
		seen.FailingSince, seen.ErrorsSince, seen.Serving = c.firstErrorAt, c.firstErrorAt, false
		seen.Failure, seen.FailureWhy = forestall.ProbeWrongResponse, "it returns only server errors to clients that another instance serves"
	}
}

// waitsSince reports whether a request that was sent to the resource by the given time still waits
// for its response.
func (s *Store) waitsSince(id forestall.ResourceID, sent, now time.Time) bool {
	for name, st := range s.routers[s.groupOf[id]] {
		n := s.node(name)
		for _, e := range st.Endpoints {
			if e.Resource == id && e.LongestWait > 0 && !n.notReporting(now) && !n.reported.Add(-e.LongestWait.D()).After(sent) {
				return true
			}
		}
	}
	return false
}
