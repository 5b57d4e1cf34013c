package alerting

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

const (
	instanceUnhealthy = "InstanceUnhealthy"
	probeInconclusive = "ProbeInconclusive"
)

// trouble returns what is wrong with the active instance r, or "". down is true if it does not serve its
// clients. An instance without observations is unknown, which raises another alert (safety rule 7).
func (in ruleInput) trouble(r *forestall.Resource) (why string, down bool) {
	seen := in.view.Seen[r.ID]
	is := facts.ConditionOf(r, false, &seen, in.now)
	worksLocally := is.Reach == facts.PartlyReachable || seen.Commits && !slices.Contains(seen.FailingFrom, r.Node)
	probe := cmp.Or(seen.FailureWhy, "its probes fail")
	switch {
	case is.Impaired && seen.Fault != "":
		return fmt.Sprintf("%s cannot store writes: %s", r.ID, seen.FaultWhy), true
	case is.Reach == facts.Isolated, seen.Unreachable && worksLocally:
		return fmt.Sprintf("%s works on its own host, but is unreachable from other hosts; check the network and firewall of %s", r.ID, r.Node), true
	case r.Health == forestall.HealthFailed:
		return fmt.Sprintf("%s failed: %s", r.ID, r.Reason), true
	case seen.Rejecting:
		return fmt.Sprintf("%s returns only server errors to its clients; check its log and its dependencies", r.ID), true
	case is.Impaired:
		return fmt.Sprintf("%s serves its clients, but fails a check (%s)", r.ID, probe), false
	case is.Reach == facts.Overloaded:
		return fmt.Sprintf("%s completes work, but its probes fail (%s); check its load, connection limit and dependencies", r.ID, probe), false
	case is.Failing() && seen.Busy:
		return fmt.Sprintf("%s runs but does not respond; it may be busy with a slow command or request", r.ID), in.now.Sub(seen.SilentSince) >= repairGrace
	case is.Failing():
		return fmt.Sprintf("all probes of %s fail (%s)", r.ID, cmp.Or(seen.FailureWhy, "no response")), true
	case seen.Unreachable:
		return fmt.Sprintf("%s is unreachable from other hosts; check that %s runs, and its network and firewall", r.ID, r.Node), true
	}
	return "", false
}

// healthAlerts returns GroupDown or the lesser troubles of g's active instances, and the probes that cannot run.
// It ignores the autonomy, because an operator needs these alerts most when automation may not repair the group.
func (in ruleInput) healthAlerts(g forestall.Group) (out []forestall.Alert) {
	if g.Deleting || g.Spec.Stopped() {
		return nil
	}
	add := func(name, severity, summary string) {
		out = append(out, forestall.Alert{Name: name, Severity: severity, Group: g.Spec.ID, Summary: summary})
	}
	var troubles, blind []string
	served := false
	for _, r := range in.state.ResourcesOf(g.Spec.ID) {
		if _, held := in.state.HoldAt(in.now, forestall.Maintenance, g.Spec.ID, r.ID); held || in.justRestarting(g, r.ID) {
			served = served || r.IsActive()
			continue
		}
		seen := in.view.Seen[r.ID]
		if seen.Inconclusive != "" && (r.IsActive() || r.Role == forestall.RoleStandby && seen.Ready) {
			blind = append(blind, fmt.Sprintf("%s cannot be checked (%s)", r.ID, seen.Inconclusive))
		}
		served = served || seen.StandsIn
		if awaitsStart := r.Stopped && in.beingRestored(g); r.IsActive() && !awaitsStart {
			why, down := in.trouble(&r)
			if served = served || !down; why != "" {
				troubles = append(troubles, why)
			}
		}
	}
	if blind != nil {
		add(probeInconclusive, "warning", strings.Join(blind, "; "))
	}
	switch why := strings.Join(troubles, "; "); {
	case served && why != "":
		add(instanceUnhealthy, "warning", why)
	case served, in.beingRestored(g) && !in.isFiring(GroupDown, g):
	case why != "" || withoutInstance(g) != "":
		add(GroupDown, "critical", fmt.Sprintf("%s is down: %s", g.Spec.ID, cmp.Or(why, withoutInstance(g))))
	}
	return out
}

// justRestarting reports whether a rolling restart has only just taken the resource out of service.
func (in ruleInput) justRestarting(g forestall.Group, id forestall.ResourceID) bool {
	op, _ := in.running(g)
	return fsm.Restarting(op) == id && in.now.Sub(op.StepSince) < repairGrace && !in.isFiring(GroupDown, g)
}

// withoutInstance describes a group that has no active instance. It returns "" if none is expected.
func withoutInstance(g forestall.Group) string {
	switch {
	case g.Recovery != nil: // the state may lack instances that run
		return ""
	case len(g.Route.Endpoints) > 0:
		return "it has no active instance"
	case g.ExternalPrimary() != "", g.Spec.WithDefaults().Policy.Autonomy == forestall.Observe: // in observe mode, Forestall does not start the group
		return ""
	}
	return "no instance has started yet"
}
