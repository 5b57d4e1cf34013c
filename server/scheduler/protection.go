package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// Survey evaluates how groups would respond to a failure, against one state and view.
// It computes the fleet totals once, so each group costs about as much as one planner
// decision. A Survey is not safe for concurrent use.
type Survey struct {
	c     *fleetTotals
	cache *surveyCache
}

// surveyCache holds the results that the groups of a Survey share.
type surveyCache struct {
	losses map[loss]displacement
	voters []locatedVoter
}

// NewSurvey returns a Survey of s and v at now.
func NewSurvey(s fsm.State, v View, now time.Time) Survey {
	return Survey{newFleetTotals(s, v, now), &surveyCache{losses: map[loss]displacement{}}}
}

// Protection reports whether g would survive the loss of its active host now, and that of its
// active environment. It marks them as lost in the planner's input, runs the real failure detector
// and the real planner, and verifies what the decision needs. The result is the zero value for a
// group that is stopped or being deleted.
func (s Survey) Protection(g forestall.Group) forestall.Protection {
	in := s.snapshot(g)
	p := s.protectionFrom(hostOf, g, in)
	e := p
	if p.State != forestall.Unprotected {
		e = s.protectionFrom(environmentOf, g, in)
	}
	p.Environment = forestall.ProtectionLevel{State: e.State, Guard: e.Guard, Reason: e.Reason, Remedy: e.Remedy, CheckedAt: e.CheckedAt}
	return p
}

// HostProtection is like Protection without the environment level, at half the cost.
func (s Survey) HostProtection(g forestall.Group) forestall.Protection {
	return s.protectionFrom(hostOf, g, s.snapshot(g))
}

// snapshot returns the input for evaluating a loss of g, which ignores its dependent groups.
func (s Survey) snapshot(g forestall.Group) Snapshot {
	in := s.c.groupSnapshot(g)
	in.Status.Grants = grantsOf(s.c.state, g)
	return in
}

func (s Survey) protectionFrom(lossOf func(*Member) loss, g forestall.Group, in Snapshot) forestall.Protection {
	if g.Deleting || g.Spec.Stopped() {
		return forestall.Protection{}
	}
	if l := g.Spec.Listen; l != nil && len(l.Nodes) > 0 { // a misspelled node is reported by the first apply
		if p, missing := s.withoutRouter(&g.Spec, loss{}); missing {
			return p
		}
	}
	p := s.verify(&in, planLoss(in, lossOf))
	for i := 0; p.State != forestall.Unprotected && i < len(in.Members); i++ {
		if m := &in.Members[i]; m.IsActive() {
			if without, missing := s.withoutRouter(&g.Spec, lossOf(m)); missing {
				without.CheckedAt, without.Warning = p.CheckedAt, p.Warning
				return without
			}
		}
	}
	return p
}

// drillGrace is how long a new standby may wait for its first drill.
const drillGrace = 15 * time.Minute

// DrillProblem explains why a failed or overdue drill blocks predictive moves of g. It
// returns "" if none does.
func (s Survey) DrillProblem(g forestall.Group) string {
	k := newSituation(s.c.snapshot(g))
	if g.Deleting || k.pol.Prediction == "off" || len(k.standby) == 0 || recentlyDrilled(k, proposal{kind: forestall.Switchover, predictive: true}).OK {
		return ""
	}
	var last forestall.Operation
	for op := range s.c.state.History(g.Spec.ID) {
		if completedDrill(&op) {
			last = op
		}
	}
	switch {
	case last.State == forestall.FailedOperation:
		return "the last drill failed: " + last.Error
	case slices.ContainsFunc(k.standby, func(m *Member) bool { return !m.OnDemand && k.in.Now.Sub(m.PhaseSince) > drillGrace }):
		return "no drill has passed within policy.drill_age (" + k.pol.DrillAge.Short() + ")"
	}
	return ""
}

func unprotected(guard, reason, remedy string) forestall.Protection {
	return forestall.Protection{State: forestall.Unprotected, Guard: guard, Reason: reason, Remedy: remedy}
}

// planLoss returns the protection against the loss of an active instance's host or environment. It is
// afterLoss for a complete group, except that only a standby or a VM's restart counts as protection.
func planLoss(in Snapshot, lossOf func(*Member) loss) outcome {
	k := newSituation(in)
	var losses []loss
	for _, m := range k.active {
		if m.Health != forestall.HealthFailed && k.node(m).Connected && !slices.Contains(losses, lossOf(m)) {
			losses = append(losses, lossOf(m))
		}
	}
	var p forestall.Protection
	switch {
	case len(losses) > 1 && losses[0].env != "":
		p = forestall.Protection{State: forestall.Protected, Reason: fmt.Sprintf("instances are active in %d environments", len(losses))}
	case len(losses) > 1:
		p = forestall.Protection{State: forestall.Protected, Reason: fmt.Sprintf("instances are active on %d hosts", len(losses))}
	case k.followsExternal() && !slices.ContainsFunc(k.standby, func(m *Member) bool { return k.condition(m).Ready }):
		p = unprotected("destination-ready", "no copy is replicating from the external primary "+in.externalPrimary(), "see forestall explain "+string(in.Spec.ID))
	case k.followsExternal():
		p = forestall.Protection{State: forestall.ProtectedManually, Reason: "the group is a standby of the external primary " + in.externalPrimary(), Remedy: k.cutoverAdvice()}
	case k.source == nil && in.Status.Routed:
		p = unprotected("", "the group has no active instance", "see forestall explain "+string(in.Spec.ID))
	case k.source == nil && k.singleVM():
		p = unprotected("", "the VM is not active yet", "see forestall explain "+string(in.Spec.ID))
	case k.source == nil:
		p = k.incomplete("no instance is active yet")
	case len(k.standby) == 0 && !k.singleVM() && !k.can.SharedStorage && !k.reliesOnReplacement():
		p = k.incomplete("no standby is ready")
	default:
		o := afterLoss(in, append(losses, lossOf(k.source))[0])
		if !o.replaced || k.reliesOnReplacement() {
			return o
		}
		p = cmp.Or(o.missed, k.lacksStandby(o.lost))
	}
	return outcome{Protection: p}
}

// reliesOnReplacement reports whether the cost optimizer keeps no standby for a service, so that a
// replacement starts automatically after a failure.
func (k *situation) reliesOnReplacement() bool {
	return replacedOnDemand(k.in.Spec) && k.floor() == 0 && k.standbyCount() == 0 &&
		k.autonomy(proposal{kind: forestall.Failover}) == forestall.Auto && k.autonomy(proposal{kind: forestall.PreProvision}) == forestall.Auto
}

// lacksStandby returns the status of a group that has no standby which could take over after l.
func (k *situation) lacksStandby(l loss) forestall.Protection {
	const guard = "destination-ready"
	add := "forestall group standby add " + string(k.in.Spec.ID) + " --environment ENVIRONMENT"
	survivor := slices.IndexFunc(k.standby, func(m *Member) bool { return !l.covers(m.Environment, m.Node) })
	switch {
	case len(k.standby) == 0:
		return k.incomplete("no standby is ready")
	case survivor >= 0:
		m := k.standby[survivor]
		return unprotected(guard, string(m.ID)+" could not take over", "repair the standby; see forestall resource describe "+string(m.ID))
	case k.can.FixedMembers:
		return unprotected(guard, fmt.Sprintf("the active member and every standby depend on %s", l), "give a standby another node in the group spec")
	case l.env != "":
		return unprotected(guard, fmt.Sprintf("every standby is in the active environment, %s", l), "add a standby elsewhere: "+add)
	}
	return unprotected(guard, fmt.Sprintf("every standby is on the active host, %s", l), "add a standby on another host: "+add)
}
