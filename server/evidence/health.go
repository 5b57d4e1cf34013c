package evidence

import (
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/served"
	"github.com/forestall/forestall/server/scheduler"
)

// This file finds out whether a resource completes any work. service.go measures how much (docs/adr/0329).

// slowRequest is how long one request may block an instance whose other clients have nowhere else to go.
const slowRequest = 10 * time.Second

// observe completes seen, which holds the resource's probe results and its agent's report.
func (s *Store) observe(g *group, id forestall.ResourceID, r *resource, seen *scheduler.Observation, now time.Time) {
	for _, n := range seen.PassingFrom {
		r.setPath(n, true)
	}
	g.probesWork = g.probesWork || r.path[r.owner]
	r.failingFrom = seen.FailingFrom
	seen.Silent = min(now.Sub(s.node(r.owner).reported), now.Sub(s.since)) >= r.tolerance()
	seen.StoppedByShutdown = s.stoppedByShutdown(r)
	if d := r.observed.Data; d != nil {
		seen.Unfenceable, seen.Mismatch, seen.OtherCollation = d.Unfenceable, d.Mismatch, d.OtherCollation
		seen.Unprotected, seen.Overridden, seen.FrozenBy = d.Unprotected, d.Overridden, d.FrozenBy
		seen.PositionLost = d.Unflushed && !d.Received.Known()
	}
	if c := r.observed.Checksums; c != nil && len(c.Failed) > 0 && seen.Mismatch == "" {
		seen.Mismatch = "it has read a corrupt page"
	}
	g.observeReplication(r, seen, now)
	s.comparePositions(g, id, r, seen, now)
	seen.Unchecked = r.observed.Running == "unknown" && now.Sub(r.observed.At) <= TTL
	if seen.Unchecked && len(seen.FailingFrom) == 0 {
		seen.Inconclusive = "status check on " + string(r.owner) + ": " + r.observed.ReadyWhy
	}
	if r.address != "" {
		seen.Overload, seen.AwaitedStandbys = g.overload, s.awaitedStandbys(g, r, seen, now)
	}
	if seen.AwaitedStandbys > 0 {
		g.awaitedAt = now
	}
	s.classifyProbes(r, seen, now)
	seen.BlockedFrom, seen.UndecidedOn = s.blockedFrom(r, seen, now), s.undecidedOn(r, seen, now)
	s.observeLife(g, r, seen, now)
	if s.node(r.owner).poweredOff() && len(seen.PassingFrom) == 0 && !seen.Serving { // the device may be another host's
		seen.HostOff, seen.Silent = true, true
	}
	s.observeBusy(g, id, r, seen, now)
	s.confirm(g, r, seen, now)
	s.observeService(g, id, r, seen, now)
	s.observeDiversion(r, seen, now)
}

// tolerance returns the group's grace period, or the time after which a report is late if that is longer.
func (r *reach) tolerance() time.Duration { return max(r.policy.Grace.D(), reportTimeout) }

// observeLife finds out since when a resource whose probes fail has completed nothing at all.
func (s *Store) observeLife(g *group, r *resource, seen *scheduler.Observation, now time.Time) {
	if len(seen.FailingFrom) == 0 {
		return
	}
	c := &r.clients
	if seen.Running == "yes" && !s.node(r.owner).notReporting(now) && (c.transfers(now) || c.requests.Overloaded(now) && !r.holdsData) {
		r.progressedAt = now
	}
	if d := r.observed.Data; d != nil && d.Role == forestall.RoleStandby && seen.Failure == forestall.ProbeBusy { // only new sessions are rejected
		r.progressedAt = latest(r.progressedAt, r.observed.At)
	}
	alive := latest(r.committedAt, r.progressedAt, c.servedAt)
	seen.SilentSince = latest(r.failingSince, alive)
	if r.passedAt.After(r.failingSince) { // the next probe was not due earlier
		seen.SilentSince = latest(seen.SilentSince, r.passedAt.Add(reportInterval))
	}
	if !seen.ErrorsSince.IsZero() { // background work does not contradict a definite error
		seen.Serving = now.Sub(c.servedAt) <= reportTimeout && (c.lastError.Before(seen.ErrorsSince) || s.othersFailProbes(g, r, now) || c.requests.Overloaded(now))
		return
	}
	justNow := now.Sub(alive) <= reportTimeout && seen.Running == "yes" && !s.node(r.owner).notReporting(now)
	lasts := r.policy.Grace.D()
	if seen.Failure == forestall.ProbeBusy && alive.Equal(c.servedAt) && c.requests.Lost() < served.Noise { // it is not silent, and clients may be rare
		lasts = max(lasts, clientMemory)
	}
	seen.Serving = justNow || alive.After(r.failingSince) && now.Sub(alive) < lasts
}

// observeBusy finds out whether a start, or one long command or request may explain the silence of a running resource.
func (s *Store) observeBusy(g *group, id forestall.ResourceID, r *resource, seen *scheduler.Observation, now time.Time) {
	if seen.Running != "yes" && !r.observed.Starting || s.node(r.owner).notReporting(now) {
		return
	}
	if r.observed.Data == nil {
		r.busyAt = r.observed.At
	}
	switch {
	case r.observed.Starting:
		seen.Busy, seen.BusyFor = true, forestall.Duration(r.startLimit)
	case r.serial && now.Sub(r.busyAt) <= TTL: // the agent may get a response before the probes do
		seen.Busy = true
	case r.multi && len(seen.FailingFrom) > 0 && s.waitsSince(id, seen.SilentSince.Add(reportInterval), now):
		seen.Busy, seen.BusyFor = true, forestall.Duration(s.requestTime(g, r))
	}
}

// onlySlow reports whether the risks are only the symptoms of a client's lock, of a current failure of all probes, or
// of a recent high load, in which some probes pass. A VM's wait for the CPU is caused by its hypervisor.
func (r *resource) onlySlow(risks []scheduler.Risk, now time.Time) bool {
	const significant = 400 // permille

	locked := now.Sub(r.service.blockedAt) < dropAfter
	throttled := r.holdsData && len(risks) > 0 && risks[0].Series == "cpu.withheld" // a primary keeps its sessions, however low its quota
	if !locked && !throttled && now.Sub(r.allFailedAt) > reportInterval && now.Sub(latest(r.timedOutAt, r.loadedAt)) > dropAfter {
		return false
	}
	return !slices.ContainsFunc(risks, func(risk scheduler.Risk) bool {
		cpu := strings.HasSuffix(risk.Series, "stall.cpu") || strings.HasPrefix(risk.Series, "cpu.")
		perSession := r.holdsData && (strings.HasPrefix(risk.Series, "threads") || strings.HasPrefix(risk.Series, "files."))
		piledUp := (perSession || strings.HasPrefix(risk.Series, "connections.")) && now.Sub(r.timedOutAt) <= dropAfter
		symptom := strings.HasPrefix(risk.Series, "probe.") || cpu && !r.virtual || piledUp
		if locked { // the sessions that pile up behind it take everything except disk space
			symptom = !strings.HasSuffix(risk.Series, scheduler.DiskSeries)
		}
		return risk.Permille >= significant && !symptom
	})
}

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }
