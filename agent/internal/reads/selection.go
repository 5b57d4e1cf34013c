package reads

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/api/forestall"
)

const (
	// freshFor is how long a status check describes the present.
	freshFor = 3 * time.Second
	// maxSilence is the longest time that a standby keeps its readers without a status check,
	// as during a restart of its agent.
	maxSilence = 10 * time.Second
	// reconnectWithin is how long a standby may be disconnected from a running primary.
	reconnectWithin = 2 * time.Second
	// failoverWithin is how long a standby may be disconnected while the primary's state is
	// unknown, and again after a promotion.
	failoverWithin = 30 * time.Second

	// A standby that lost its readers must qualify for a hold-down time to get them back. That
	// time doubles with each loss, and is reset after stableAfter without one.
	minHoldDown = 5 * time.Second
	maxHoldDown = 80 * time.Second
	stableAfter = 5 * time.Minute
)

// selection decides which standbys of one group get readers. It has no clock and does no I/O.
type selection struct {
	maxLag time.Duration
	copies []assignment.Copy
	states map[forestall.ResourceID]*copyState
	log    history

	primary     forestall.DataState // from the latest status check of a primary
	primaryAt   time.Time           // time of that check
	promotedAt  time.Time           // when a primary was first seen on a new timeline
	noPrimaryAt time.Time           // when the group was last known to have no primary
	began       time.Time           // time of the first status check
}

// copyState holds what this node knows about one copy.
type copyState struct {
	problem   string    // why the last request to its agent failed
	checkID   time.Time // start of the latest status check, by its agent's clock
	checkedAt time.Time // the same, by this node's clock
	stopped   bool

	data           forestall.DataState // from the latest check that the database responded to
	dataAt         time.Time
	disconnectedAt time.Time // zero while it replicates
	replicated     bool      // it has been seen replicating

	// ready is true for a standby in phase steady. It stays true while the standby is connected to
	// a new primary in phase provisioning, unless that stops it or replaces its data.
	ready bool

	serving   bool
	lostAt    time.Time // when it last lost its readers
	holdDown  time.Duration
	heldUntil time.Time
}

// verdict is the decision on one copy.
type verdict struct {
	assignment.Copy

	reason string // why it gets no readers; empty if it does
	down   bool   // its open transactions cannot finish
}

func (s *selection) assign(copies []assignment.Copy, maxLag time.Duration) {
	before := s.states
	s.copies, s.maxLag, s.states = copies, maxLag, map[forestall.ResourceID]*copyState{}
	for _, c := range copies {
		s.states[c.Resource] = cmp.Or(before[c.Resource], &copyState{})
	}
}

// observe records a status check that began at the given time, by this node's clock.
func (s *selection) observe(id forestall.ResourceID, o forestall.Observed, at time.Time) {
	st := s.states[id]
	if st.problem = ""; st.checkID.Equal(o.At) {
		return
	}
	if s.began.IsZero() {
		s.began = at
	}
	st.checkID, st.checkedAt = o.At, at
	if o.Running == "no" {
		st.stopped = true
		return
	}
	if o.Data == nil {
		return
	}
	st.data, st.dataAt, st.stopped = *o.Data, at, false
	if o.Data.Role == forestall.RoleWriter {
		if at.Before(s.primaryAt) { // a late response about a former primary
			return
		}
		if before := cmp.Or(s.primary.Replayed, s.log.end()); before.Known() && before.CompareTimeline(o.Data.Replayed) != 0 {
			s.promotedAt = at
		}
		s.primary, s.primaryAt = *o.Data, at
		s.log.add(o.Data.Replayed, at, s.maxLag+maxSilence)
		return
	}
	if o.Data.Source != "" {
		st.disconnectedAt, st.replicated = time.Time{}, true
	} else if st.disconnectedAt.IsZero() {
		st.disconnectedAt = at
	}
	// Without the primary's agent, the most advanced standby shows where the log ends.
	if at.Sub(s.primaryAt) > freshFor && at.Sub(s.began) > pollEvery && s.log.end().Less(o.Data.Received) {
		s.log.add(o.Data.Received, at, s.maxLag+maxSilence)
	}
}

// decide returns a verdict for each copy. leaderCurrent is true if the list of copies is known
// to be up to date. With fallback, readers can wait for a hold-down on the primary.
func (s *selection) decide(now time.Time, leaderCurrent, fallback bool) []verdict {
	if s.lacksPrimary(now, leaderCurrent) {
		s.noPrimaryAt = now
	}
	verdicts, alternative := make([]verdict, len(s.copies)), fallback
	for i, c := range s.copies {
		s.states[c.Resource].updateReady(c)
		reason, down := s.exclusion(c, now)
		verdicts[i] = verdict{c, reason, down}
		alternative = alternative || reason == "" && !c.Failed && !now.Before(s.states[c.Resource].heldUntil)
	}
	for i, v := range verdicts {
		switch st := s.states[v.Resource]; {
		case v.reason != "":
			st.exclude(now)
		case alternative && v.Failed: // it may only be overloaded, so it remains the last resort
			verdicts[i].reason = "failed"
			st.exclude(now)
		case alternative && now.Before(st.heldUntil):
			verdicts[i].reason = fmt.Sprintf("recovered; must stay within the lag limit for %s", st.holdDown)
		default:
			st.serving, st.heldUntil = true, time.Time{}
		}
	}
	return verdicts
}

func (st *copyState) updateReady(c assignment.Copy) {
	if c.Phase == forestall.Provisioning {
		st.ready = st.ready && !st.stopped && st.data.Replayed.Known()
	} else {
		st.ready = c.Role == forestall.RoleStandby && c.Phase == forestall.Steady
	}
}

func (st *copyState) exclude(now time.Time) {
	if st.serving {
		if now.Sub(st.lostAt) > stableAfter {
			st.holdDown = 0
		}
		st.serving, st.lostAt, st.holdDown = false, now, min(max(2*st.holdDown, minHoldDown), maxHoldDown)
	}
	st.heldUntil = now.Add(st.holdDown)
}

// lacksPrimary reports whether the leader, or else every copy's agent, confirms that no primary
// is working. A disconnected standby then misses no writes.
func (s *selection) lacksPrimary(now time.Time, leaderCurrent bool) bool {
	working := func(c assignment.Copy) bool {
		return c.Role == forestall.RoleWriter && !c.Failed && c.Phase != forestall.Fencing
	}
	mayWrite := func(st *copyState) bool {
		return now.Sub(st.checkedAt) > freshFor || !st.stopped && st.data.Role != forestall.RoleStandby
	}
	return leaderCurrent && !slices.ContainsFunc(s.copies, working) || !slices.ContainsFunc(slices.Collect(maps.Values(s.states)), mayWrite)
}

// exclusion returns why c does not qualify for readers, or "" if it does.
func (s *selection) exclusion(c assignment.Copy, now time.Time) (reason string, down bool) {
	st := s.states[c.Resource]
	lag, measured := s.log.lag(st.data.Replayed, st.dataAt)
	silent := now.Sub(st.dataAt) > min(s.maxLag+freshFor, maxSilence)
	down = st.stopped || c.Failed && now.Sub(st.dataAt) > freshFor
	switch {
	case c.Failed && down:
		reason = "failed"
	case st.stopped:
		reason = "not running"
	case c.Role == forestall.RoleWriter, c.Phase == forestall.Activating, st.data.Role == forestall.RoleWriter && !silent:
		reason = "primary"
	case !st.ready:
		reason = fmt.Sprintf("not a ready standby (%s)", c.Phase)
	case c.Delayed:
		reason = "delayed standby"
	case silent && st.problem != "":
		reason = "lag unknown: " + st.problem
	case silent:
		reason = "lag unknown: the database does not respond to its agent"
	case !st.data.Replayed.Known():
		reason = "loading its data"
	case s.missesWrites(st, now):
		reason = "not replicating from the primary"
	case lag > s.maxLag:
		reason = fmt.Sprintf("replay lag exceeds %s", s.maxLag)
	case !measured:
		reason = "lag not measured yet"
	}
	return reason, down
}

// missesWrites reports whether a standby is disconnected from a primary that may be working.
func (s *selection) missesWrites(st *copyState, now time.Time) bool {
	switch {
	case st.disconnectedAt.IsZero():
		return false
	case now.Sub(s.promotedAt) < failoverWithin: // it is being connected to the new primary
		return false
	case s.primaryAt.Sub(st.disconnectedAt) > reconnectWithin:
		return true
	case now.Sub(s.noPrimaryAt) < failoverWithin:
		return false
	}
	return !st.replicated || now.Sub(st.disconnectedAt) > failoverWithin
}
