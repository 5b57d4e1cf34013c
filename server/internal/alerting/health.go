package alerting

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

const (
	instanceUnhealthy = "InstanceUnhealthy"
	probeInconclusive = "ProbeInconclusive"

	// relapseAbove is the recently lost share, in percent, above which GroupDown does not end.
	relapseAbove = 20
	// namedTroubles is how many instances an alert describes.
	namedTroubles = 3
)

// healthAlerts returns GroupDown or the lesser troubles of g's active instances, and the probes that cannot run.
// It ignores the autonomy, because an operator needs these alerts most when automation may not repair the group.
func (in ruleInput) healthAlerts(g forestall.Group) (out []forestall.Alert) {
	if g.Deleting {
		return nil
	}
	add := func(name, severity, summary string) {
		out = append(out, forestall.Alert{Name: name, Severity: severity, Group: g.Spec.ID, Summary: summary})
	}
	var troubles, blind []string
	var advice string                   // for the first trouble that has any
	served, began := false, time.Time{} // began is set if a further delay would make the alert late
	for _, r := range in.state.ResourcesOf(g.Spec.ID) {
		if _, held := in.state.HoldAt(in.now, forestall.Maintenance, g.Spec.ID, r.ID); held || in.justRestarting(g, r.ID) || in.stoppedOnPurpose(g, &r) {
			served = served || r.IsActive()
			continue
		}
		seen := in.view.Seen[r.ID]
		if seen.Inconclusive != "" && (r.IsActive() || r.Role == forestall.RoleStandby && seen.Ready) {
			blind = append(blind, fmt.Sprintf("%s cannot be checked (%s)", r.ID, seen.Inconclusive))
		}
		served = served || seen.StandsIn
		if awaitsStart := r.Stopped && in.beingRestored(g); r.IsActive() && !awaitsStart {
			serves, why := facts.Serves(&r, &seen, in.now)
			// An incident lasts until the instance has served for a while.
			serves = serves && (seen.Service.Lost < relapseAbove || !in.isFiring(GroupDown, g))
			if in.overdue(g, &seen.Service) {
				began = seen.Service.Since
			}
			if served = served || serves; why.Kind != "" {
				troubles, advice = append(troubles, why.Sentence(in.now)), cmp.Or(advice, why.Advice())
			}
		}
	}
	if blind != nil {
		add(probeInconclusive, "warning", strings.Join(blind, "; "))
	}
	if r, since := in.repairedLate(g); r != "" {
		served, began, troubles = false, since, append(troubles, string(r)+" failed, and has just been replaced")
	}
	if more := len(troubles) - namedTroubles; more > 0 {
		troubles = append(troubles[:namedTroubles], fmt.Sprintf("other instances with a fault: %d", more))
	}
	if advice != "" {
		advice = "; " + advice
	}
	switch why := strings.Join(troubles, "; "); {
	case served && why != "":
		add(instanceUnhealthy, "warning", why+advice)
	case served, in.beingRestored(g) && !in.isFiring(GroupDown, g):
	case why != "" || withoutInstance(g) != "":
		add(GroupDown, "critical", fmt.Sprintf("%s is down: %s%s", g.Spec.ID, cmp.Or(why, withoutInstance(g)), cmp.Or(in.nextStep(g), advice)))
		out[len(out)-1].Since = began
	}
	return out
}

// overdue reports whether GroupDown must skip its delay to fire within twice the tolerance. Without a router,
// no client confirms the outage, so it must have lasted for all of that time.
func (in ruleInput) overdue(g forestall.Group, loss *facts.Service) bool {
	if !loss.Down {
		return false
	}
	left := 2*g.Spec.Tolerance() - in.now.Sub(loss.Since)
	return loss.GivenUp && left <= minDuration(GroupDown) || g.Spec.Listen == nil && left <= 0
}

// repairedLate returns the only instance of a group without a router, and the start of its outage, if that has just
// ended after about twice the tolerance. With a short tolerance, the alert's delay would hide such an outage.
func (in ruleInput) repairedLate(g forestall.Group) (id forestall.ResourceID, since time.Time) {
	const unseen = 1500 * time.Millisecond // from the fault until the next probe is sent
	if g.Spec.Listen != nil || in.now.Sub(g.MovedAt) > 2*unseen || in.isFiring(GroupDown, g) {
		return "", since
	}
	working := 0
	for _, r := range in.state.ResourcesOf(g.Spec.ID) {
		switch seen := in.view.Seen[r.ID]; {
		case r.IsActive() && !seen.Service.Down:
			working++
		case r.IsActive(), r.Health != forestall.HealthFailed, r.PhaseSince.Before(r.HealthSince), in.now.Sub(r.PhaseSince) > 2*unseen:
		case seen.Service.Lost >= relapseAbove && !seen.FailingSince.IsZero() && seen.ErrorsSince.IsZero():
			for _, p := range g.Spec.WithDefaults().EffectiveProbes() {
				if sent := seen.FailingSince.Add(-p.Timeout.D()); r.PhaseSince.Sub(sent) >= 2*g.Spec.Tolerance()-unseen {
					id, since = r.ID, sent
				}
			}
		}
	}
	if working > 1 {
		return "", since
	}
	return id, since
}

// stoppedOnPurpose reports whether r has stopped as its spec asks, or is being stopped.
func (in ruleInput) stoppedOnPurpose(g forestall.Group, r *forestall.Resource) bool {
	op, _ := in.running(g)
	return g.Spec.Stopped() && (r.Stopped || !r.IsActive() || op.Source == r.ID || in.view.Seen[r.ID].Running == "no")
}

// justRestarting reports whether a rolling restart has only just taken the resource out of service.
func (in ruleInput) justRestarting(g forestall.Group, id forestall.ResourceID) bool {
	op, _ := in.running(g)
	return fsm.Restarting(op) == id && in.now.Sub(op.StepSince) < repairGrace && !in.isFiring(GroupDown, g)
}

// withoutInstance describes a group that has no active instance. It returns "" if none is expected.
func withoutInstance(g forestall.Group) string {
	switch {
	case g.Spec.Stopped(), g.Recovery != nil: // the state may lack instances that run
		return ""
	case len(g.Route.Endpoints) > 0:
		return "it has no active instance"
	case g.ExternalPrimary() != "", g.Spec.WithDefaults().Policy.Autonomy == forestall.Observe: // in observe mode, Forestall does not start the group
		return ""
	}
	return "no instance has started yet"
}
