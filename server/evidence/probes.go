package evidence

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/scoring/consolidate"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/scheduler"
)

// failureOrder lists the failures of a probe by how much they show about the resource, least first.
var failureOrder = []forestall.ProbeFailure{forestall.ProbeNoConnection, forestall.ProbeRefused, forestall.ProbeNoResponse, forestall.ProbeNoSession, forestall.ProbeBusy, forestall.ProbeWrongResponse}

// classifyProbes adds to seen how the probes fail, and whether that is proof of a failure.
//
// A probe is decisive if it has passed before, now passes nowhere, and the network does not explain that.
// Other nodes' weaker probes, such as a TCP connect, then do not count as passing.
func (s *Store) classifyProbes(r *resource, seen *scheduler.Observation, now time.Time) {
	var errorAt, passedAt time.Time
	for i := range r.evidence {
		switch e := &r.evidence[i]; {
		case e.Failure == forestall.ProbeInconclusive && s.current(e, now):
			seen.Inconclusive = describeProbe(e)
		case len(seen.FailingFrom) == 0 || !isProbeResult(e.Signal) || !s.current(e, now):
		case e.Value < 0.5:
			if slices.Contains(seen.PassingFrom, e.Vantage) {
				passedAt = latest(passedAt, e.At)
			}
		default:
			if seen.FailureWhy == "" || slices.Index(failureOrder, e.Failure) > slices.Index(failureOrder, seen.Failure) {
				seen.Failure, seen.FailureWhy = e.Failure, describeProbe(e)
				seen.FailingProbe, seen.FailureStatus = strings.TrimPrefix(e.Signal, "probe."), e.Status
			}
			// A firewall can refuse another node's connections, so that counts only after the tolerance.
			own := e.Vantage == r.owner
			definite := e.Failure == forestall.ProbeWrongResponse || e.Failure == forestall.ProbeRefused && (own && !r.observed.Starting || seen.Silent)
			if !e.PassedBefore || !own && !definite || s.passesSomewhere(r, e.Signal, now) {
				continue
			}
			if seen.PassingFrom = nil; definite {
				errorAt = e.At
			}
		}
	}
	if len(seen.PassingFrom) > 0 {
		r.passedAt = latest(r.passedAt, passedAt)
		seen.JustRecovered = now.Sub(r.allFailedAt) < facts.ConfirmFor
	} else if len(seen.FailingFrom) > 0 {
		if r.allFailedAt = now; seen.Failure.TimedOut() {
			r.timedOutAt = now
		}
	}
	if errorAt.IsZero() || r.errorsSince.IsZero() {
		r.errorsSince = errorAt
	}
	seen.ErrorsSince = r.errorsSince
}

// current reports whether e is fresh, and its node would have reported a change.
func (s *Store) current(e *forestall.Evidence, now time.Time) bool {
	return e.Fresh(now, consolidate.Skew) && !s.node(e.Vantage).notReporting(now)
}

func (s *Store) passesSomewhere(r *resource, signal string, now time.Time) bool {
	return slices.ContainsFunc(r.evidence, func(e forestall.Evidence) bool { return e.Signal == signal && e.Value < 0.5 && s.current(&e, now) })
}

func describeProbe(e *forestall.Evidence) string {
	name := strings.TrimSuffix(strings.TrimPrefix(e.Signal, "probe."), forestall.InconclusiveSuffix)
	return strings.TrimSuffix(fmt.Sprintf("probe %s on %s: %s", name, e.Vantage, forestall.Abridge(e.Reason, 200)), ": ")
}

// supersede drops a node's earlier result of a probe that has become inconclusive, or the reverse.
func (r *resource) supersede(e *forestall.Evidence) {
	if name, inconclusive := strings.CutSuffix(e.Signal, forestall.InconclusiveSuffix); inconclusive || isProbeResult(name) {
		if inconclusive {
			r.checkedUntil = latest(r.checkedUntil, e.At.Add(dropAfter))
		}
		r.evidence.remove(func(old forestall.Evidence) bool {
			return old.Vantage == e.Vantage && old.Signal != e.Signal && strings.TrimSuffix(old.Signal, forestall.InconclusiveSuffix) == name && old.At.Before(e.At)
		})
	}
}

// probeResults returns the nodes from which fresh probes fail, and those from which they pass.
// One failing probe makes a node count as failing. A node that is not reporting is in neither
// list, because a lost host cannot retract its last passing result.
func (s *Store) probeResults(r *resource, now time.Time) (failing, passing []forestall.NodeID, newest time.Time) {
	for i := range r.evidence {
		e := &r.evidence[i]
		if !isProbeResult(e.Signal) || !e.Fresh(now, consolidate.Skew) {
			continue
		}
		if e.At.After(newest) {
			newest = e.At
		}
		switch seen := slices.Contains(failing, e.Vantage); {
		case s.node(e.Vantage).notReporting(now) || seen:
		case e.Value >= 0.5:
			failing = append(failing, e.Vantage)
			passing = slices.DeleteFunc(passing, func(n forestall.NodeID) bool { return n == e.Vantage })
		case !slices.Contains(passing, e.Vantage):
			passing = append(passing, e.Vantage)
		}
	}
	slices.Sort(failing)
	slices.Sort(passing)
	return failing, passing, newest
}

// trackFailing is like probeResults, and also updates the time since which probes have been
// failing.
func (s *Store) trackFailing(r *resource, now time.Time) (failing, passing []forestall.NodeID, newest time.Time) {
	failing, passing, newest = s.probeResults(r, now)
	switch {
	case len(failing) == 0:
		r.failingSince = time.Time{}
	case r.failingSince.IsZero():
		r.failingSince = now
		for _, e := range r.evidence {
			if slices.Contains(failing, e.Vantage) && strings.HasPrefix(e.Signal, "probe.") && e.Value >= 0.5 && e.At.Before(r.failingSince) {
				r.failingSince = e.At
			}
		}
	}
	return failing, passing, newest
}
