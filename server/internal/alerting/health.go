package alerting

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/internal/verdict"
)

const (
	instanceUnhealthy = "InstanceUnhealthy"
	probeInconclusive = "ProbeInconclusive"

	// namedTroubles is how many instances an alert describes.
	namedTroubles = 3
)

// healthAlerts returns the alerts that report the verdict on g, and its probes that cannot run.
// It ignores the autonomy, because an operator needs these alerts most when automation may not repair the group.
func (in ruleInput) healthAlerts(g forestall.Group) (out []forestall.Alert) {
	v := in.view.Verdicts[g.Spec.ID]
	add := func(name, severity, summary string) {
		if summary != "" {
			out = append(out, forestall.Alert{Name: name, Severity: severity, Group: g.Spec.ID, Summary: summary})
		}
	}
	add(probeInconclusive, "warning", in.unchecked(g))
	add("GroupOverloaded", "critical", v.Overload.Sentence(in.now))
	if v.CommitsWait.Kind != "" {
		add(writesWait, "critical", fmt.Sprintf("commits on %s are blocked: %s", g.Spec.ID, v.CommitsWait.Sentence(in.now)))
		out[len(out)-1].Node = in.lostNode(writesWait, g, in.nodesOf(g)...)
	}

	faults := slices.DeleteFunc(slices.Clone(v.Faults), func(p problem.Problem) bool { // maintenance and AgentSilent cover these
		return in.inMaintenance(g, forestall.ResourceID(p.Subject)) || p.Kind == problem.NotReporting && !v.Down()
	})
	// An incident lasts until an instance has served for a while.
	firing, serving := in.isFiring(GroupDown, g), v.Serving
	for _, m := range v.Members {
		switch held := in.inMaintenance(g, m.ID); {
		case held && !m.Serves:
			serving++
		case !held && m.Serves && firing && m.Lost.Lost >= facts.Noticeable:
			serving--
		}
	}
	if v.Unrouted && !v.Down() && v.Routes[0].Kind == problem.RouterLost { // RouteNotServed covers the routers that report
		serving, faults = 0, v.Routes
	}
	unhealthy := v.Loop.Sentence(in.now) + problem.Prefixed("; ", v.Loop.Advice())
	switch why, advice := in.describe(v.Cause, faults); {
	case len(faults) == 0:
	case serving > 0:
		unhealthy = why + advice
	case firing || !in.beingRestored(g):
		add(GroupDown, "critical", fmt.Sprintf("%s is down: %s%s", g.Spec.ID, why, cmp.Or(in.nextStep(g), advice)))
		out[len(out)-1].Since = in.overdueSince(g, &v)
		out[len(out)-1].Node = in.lostNode(GroupDown, g, forestall.NodeID(faults[0].Node))
	}
	add(instanceUnhealthy, "warning", unhealthy)
	return out
}

// describe returns the first faults after their cause, and the first advice as a suffix.
func (in ruleInput) describe(cause problem.Problem, faults []problem.Problem) (why, advice string) {
	var texts []string
	for _, p := range append([]problem.Problem{cause}, faults[:min(len(faults), namedTroubles)]...) {
		if p.Kind != "" {
			texts, advice = append(texts, p.Sentence(in.now)), cmp.Or(advice, p.Advice())
		}
	}
	if more := len(faults) - namedTroubles; more > 0 {
		texts = append(texts, fmt.Sprintf("other instances with a fault: %d", more))
	}
	return strings.Join(texts, "; "), problem.Prefixed("; ", advice)
}

func (in ruleInput) inMaintenance(g forestall.Group, id forestall.ResourceID) bool {
	_, held := in.state.HoldAt(in.now, forestall.Maintenance, g.Spec.ID, id)
	return held
}

// unchecked describes the probes of g that cannot run.
func (in ruleInput) unchecked(g forestall.Group) string {
	var texts []string
	op, _ := in.running(g)
	for _, r := range in.state.ResourcesOf(g.Spec.ID) {
		seen := in.view.Seen[r.ID]
		runs := r.IsActive() || r.Role == forestall.RoleStandby && seen.Ready
		if seen.Inconclusive != "" && runs && !g.Deleting && !g.Spec.Stopped() && fsm.Restarting(op) != r.ID && !in.inMaintenance(g, r.ID) {
			texts = append(texts, fmt.Sprintf("%s cannot be checked (%s)", r.ID, seen.Inconclusive))
		}
	}
	return strings.Join(texts, "; ")
}

// overdueSince returns the start of an outage if GroupDown must skip its delay to fire within twice the tolerance, and otherwise the
// zero time. A router's clients must have got errors or given up, because their requests may still complete.
func (in ruleInput) overdueSince(g forestall.Group, v *verdict.Verdict) time.Time {
	for _, m := range slices.Backward(v.Members) {
		loss := &m.Lost
		dated := loss.Cause != facts.ByObserver || in.now.Sub(loss.Since) >= 2*g.Spec.Tolerance() // the leader's own checks are too rare to date it
		if loss.Down && (loss.GivenUp || loss.Errors || g.Spec.Listen == nil && dated) && in.late(g, loss) {
			return loss.Since
		}
	}
	if v.Unserved >= 2*g.Spec.Tolerance() { // after a repair that has not helped, the outage is older than the fault of the new instance
		return in.now.Add(-v.Unserved)
	}
	return time.Time{}
}

func (in ruleInput) late(g forestall.Group, loss *facts.Service) bool {
	return !loss.Since.IsZero() && in.now.Sub(loss.Since) >= 2*g.Spec.Tolerance()-downDelay(g.Spec)
}
