package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// Survey evaluates how groups would respond to a failure, against one state and view.
// It computes the fleet totals once, so each group costs about as much as one planner
// decision. A Survey is not safe for concurrent use.
type Survey struct{ c *fleetTotals }

// NewSurvey returns a Survey of s and v at now.
func NewSurvey(s fsm.State, v View, now time.Time) Survey { return Survey{newFleetTotals(s, v, now)} }

// Protection reports whether g would survive the loss of its active host now. It marks
// that host as lost in the planner's input, then runs the real failure detector and the
// real planner. The result is the zero value for a group that is being deleted.
func (s Survey) Protection(g forestall.Group) forestall.Protection {
	if g.Deleting {
		return forestall.Protection{}
	}
	p := protection(s.c.snapshot(g))
	if p.State == forestall.Protected && s.awaitsConfirmation(g) {
		return unprotected("", "the primary has not confirmed its new standby yet, so its lease could not be revoked", "wait for the next lease renewals")
	}
	if p.State == forestall.Unprotected || g.Spec.Listen == nil || len(g.Spec.Listen.Nodes) != 1 {
		return p
	}
	router := g.Spec.Listen.Nodes[0]
	if slices.ContainsFunc(s.c.state.ResourcesOf(g.Spec.ID), func(r forestall.Resource) bool { return r.IsActive() && r.Node == router }) {
		return unprotected("", fmt.Sprintf("the group's only router is on its active host, %s", router), "add another node to listen.nodes")
	}
	return p
}

// awaitsConfirmation reports whether the writer of g may not know about any of its standbys
// yet. With the failsafe policy it would then keep writing even if it lost contact with the
// servers and all peers.
func (s Survey) awaitsConfirmation(g forestall.Group) bool {
	state := s.c.state
	return g.Spec.Leased() && slices.ContainsFunc(state.ResourcesOf(g.Spec.ID), func(r forestall.Resource) bool {
		return r.Role == forestall.RoleWriter && s.c.view.Nodes[r.Node].Fence == "" && state.CheckStopsWithoutGrants(r, "") != nil &&
			!slices.ContainsFunc(state.ResourcesOf(g.Spec.ID), func(m forestall.Resource) bool { return m.Node != r.Node && m.Joined <= g.ControlLoss.Confirmed })
	})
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
		if op.Kind == forestall.Drill && (op.State == forestall.Succeeded || op.State == forestall.FailedOperation) {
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

func protection(in Snapshot) forestall.Protection {
	k := newSituation(in)
	var hosts []forestall.NodeID
	for _, m := range k.active {
		if m.Health != forestall.HealthFailed && k.node(m).Connected && !slices.Contains(hosts, m.Node) {
			hosts = append(hosts, m.Node)
		}
	}
	switch {
	case len(hosts) > 1:
		return forestall.Protection{State: forestall.Protected, Reason: fmt.Sprintf("instances are active on %d hosts", len(hosts))}
	case k.followsExternal() && !slices.ContainsFunc(k.standby, func(m *Member) bool { return k.observed(m) && m.Seen.Ready }):
		return unprotected("destination-ready", "no copy is replicating from the external primary "+in.externalPrimary(), "see forestall explain "+string(in.Spec.ID))
	case k.followsExternal():
		return forestall.Protection{State: forestall.ProtectedManually, Reason: "the group is a standby of the external primary " + in.externalPrimary(), Remedy: k.cutoverAdvice()}
	case k.source == nil && in.Status.Routed:
		return unprotected("", "the group has no active instance", "see forestall explain "+string(in.Spec.ID))
	case k.source == nil && k.singleVM():
		return unprotected("", "the VM is not active yet", "see forestall explain "+string(in.Spec.ID))
	case k.source == nil:
		return k.incomplete("no instance is active yet")
	case len(k.standby) == 0 && !k.singleVM() && !in.Spec.Capabilities().SharedStorage:
		if p, ok := k.onDemand(); ok {
			return p
		}
		return k.incomplete("no standby is ready")
	}
	return afterLoss(in, append(hosts, k.source.Node)[0])
}

// afterLoss returns what would happen if node, which hosts an active instance, were lost.
func afterLoss(in Snapshot, node forestall.NodeID) forestall.Protection {
	alone := needsApprovalWithout(in, node)
	in = withoutHost(in, node)
	k := newSituation(in)
	for _, m := range k.active {
		if p, blocked := k.undetected(m); blocked && m.Node == node {
			return p
		}
		m.Health = forestall.HealthFailed
	}
	if k = newSituation(in); len(k.standby) == 0 && !k.isVM() {
		if k.fixedMembers() {
			return unprotected("destination-ready", fmt.Sprintf("the active member and every standby depend on node %s", node), "give a standby another node in the group spec")
		}
		return unprotected("destination-ready", fmt.Sprintf("every standby is on the active host, %s", node), "add a standby on another host: forestall group standby add "+string(in.Spec.ID)+" --environment ENVIRONMENT")
	}
	d := k.choose()
	d.Destination = cmp.Or(d.Destination, "the restarted VM")
	veto := d.Vetoed()
	const automate = "set policy.autonomy: auto for automatic failover"
	switch sync := in.Spec.Capabilities().Sync; {
	case veto != nil && veto.Name == guardLeaseProof:
		return withoutLeaseProof(d)
	case veto != nil && veto.Name != guardAutonomy:
		return unprotected(veto.Name, fmt.Sprintf("failover would be blocked by guard %s: %s", veto.Name, veto.Value), k.prevention(veto))
	case veto == nil && d.Operation != forestall.Failover:
		return unprotected("", "the planner would not fail over: "+d.Reason, "see forestall explain "+string(in.Spec.ID))
	case sync.Standbys > 0 && !syncStandbysRemain(k, proposal{dest: k.bestStandby(forestall.Failover, k.source)}).OK:
		return unprotected("synchrony",
			fmt.Sprintf("after a failover to %s, commits would block until a standby is back (sync: %d, sync_policy: strict)", d.Destination, sync.Standbys),
			"add a standby, or set postgres.sync_policy: degrade_after 5s")
	case d.Autonomy == forestall.Auto && alone != "":
		return awaitsApproval(d, alone)
	case d.Autonomy == forestall.Auto:
		return forestall.Protection{State: forestall.Protected, Reason: fmt.Sprintf("if %s is lost, %s on %s takes over automatically", node, d.Destination, d.Node)}
	}
	p := forestall.Protection{
		State: forestall.ProtectedManually, Guard: guardAutonomy, Remedy: automate,
		Reason: fmt.Sprintf("a failover to %s needs an operator, because autonomy is %s", d.Destination, d.Autonomy),
	}
	if k.pol.AutonomyFor[forestall.Failover] != "" {
		p.Remedy = "set policy.autonomy_for.failover: auto"
	}
	return p
}

// prevention returns advice for unblocking a guard that would block a future failover. It
// replaces the data-loss guard's own advice, a manual failover, which is wrong while the
// primary works.
func (k *situation) prevention(veto *forestall.Guard) string {
	const accept = "accept the loss of recent writes with policy.autonomy_for.failover: auto"
	switch can := k.in.Spec.Capabilities(); {
	case veto.Name != "acknowledged-writes":
		return veto.Lifts
	case k.pol.OnFailure.MaxLag > 0 && k.pol.AutonomyFor[forestall.Failover] != "":
		return "wait for a standby to catch up, or raise policy.on_failure.max_lag"
	case can.Sync.Standbys > 0:
		return "wait for a synchronous standby to catch up, or repair it"
	case can.Synchronous:
		return "set " + can.Driver + ".sync: 1, or " + accept
	}
	return accept
}

// withoutHost returns a copy of in as it would be shortly after the loss of node: the
// probes of other nodes fail, and the running operation has ended.
func withoutHost(in Snapshot, node forestall.NodeID) Snapshot {
	in.Status.Operation, in.Budgets.Reactive, in.Unit = nil, 0, nil
	in.Places = slices.Clone(in.Places)
	for i := range in.Places {
		p := &in.Places[i]
		if at := slices.IndexFunc(p.Nodes, func(n NodeInfo) bool { return n.ID == node }); at >= 0 {
			p.Nodes = slices.Clone(p.Nodes)
			p.Nodes[at].Alive, p.Nodes[at].Connected = false, false
			p.Failover = "" // see needsApprovalWithout
		}
	}
	in.Members = slices.DeleteFunc(slices.Clone(in.Members), func(m Member) bool { return m.Node == node && !m.IsActive() })
	for i := range in.Members {
		m := &in.Members[i]
		if m.Claim = ""; m.Node != node {
			continue
		}
		was := cmp.Or(m.Seen, &Observation{})
		observers := slices.DeleteFunc(slices.Concat(was.PassingFrom, was.FailingFrom), func(n forestall.NodeID) bool { return n == node })
		m.Health, m.HealthSince, m.Phase, m.PhaseSince, m.Score = forestall.Unknown, in.Now, forestall.Steady, time.Time{}, nil
		m.Seen = &Observation{
			Running: "unknown", Silent: true, Glass: was.Glass, Unfenceable: was.Unfenceable, At: in.Now,
			FailingFrom: observers, FailingSince: in.Now.Add(-in.Spec.Policy.OnFailure.Grace.D()),
			Confirmed: []forestall.NodeID{"the leader"}, // it confirms a failure when the agent stops reporting
		}
	}
	return in
}

// undetected reports whether the failure detector would miss the loss of m's host, and why.
func (k *situation) undetected(m *Member) (forestall.Protection, bool) {
	p := newAssessment(m.Resource, k.pol, View{}, k.in.Holds, k.in.Now)
	p.seen, p.legacy = m.Seen, k.in.Status.Legacy
	switch t, _ := p.assess(); {
	case t.Health == forestall.HealthFailed || m.Seen == nil:
		return forestall.Protection{}, false
	case p.inMaintenance:
		return unprotected("hold", fmt.Sprintf("%s is in maintenance, so failures are ignored", m.ID), "end the maintenance; see forestall automation status"), true
	case len(m.Seen.FailingFrom) == 0:
		return unprotected("observers", fmt.Sprintf("no other node reports probe results for %s, so the loss of %s would not be detected", m.ID, m.Node),
			fmt.Sprintf("check that another agent is connected, can reach %s and has the files that the probes need", m.Address)), true
	}
	have := len(m.Seen.FailingFrom) + len(m.Seen.Confirmed)
	return unprotected("observers", fmt.Sprintf("only %d observers could confirm the loss of %s, and %d are required", have, m.Node, k.pol.OnFailure.Observers),
		fmt.Sprintf("set policy.on_failure.observers: %d, or add an agent", have)), true
}

// incomplete returns the protection status of a group that lacks its active instance or its
// standby. It also reports problems that would leave the group unprotected once both exist, so
// that the operator sees them when first applying the spec.
func (k *situation) incomplete(reason string) forestall.Protection {
	if k.fixedMembers() {
		return k.missingStandby(reason)
	}
	const guard = "destination-ready"
	id := string(k.in.Spec.ID)
	if k.source == nil && k.in.Spec.Instances > 1 {
		return unprotected("", reason, "wait for the instances to start")
	}
	if unready := slices.Concat(k.unready, k.failedStandbys); len(unready) > 0 {
		m := unready[0]
		return unprotected(guard, fmt.Sprintf("%s; %s is %s%s", reason, m.ID, m.State(), because(m.Reason)), "repair the standby; see forestall resource describe "+string(m.ID))
	}
	if k.floor() == 0 && k.copies != nil {
		return unprotected(guard, "every permanent standby is excluded from promotion", "add a standby rule without no_promotion and delay")
	}
	if k.floor() == 0 && len(k.provisioning) == 0 {
		return unprotected(guard, reason+", and the spec keeps no permanent standby", "add a rule with when: {always: true} to standbys")
	}
	remedy := "wait for provisioning; forestall explain " + id + " shows its progress"
	if a := k.autonomy(proposal{kind: forestall.PreProvision}); a != forestall.Auto && (k.source == nil || len(k.provisioning) == 0) {
		return unprotected(guard, fmt.Sprintf("%s, and autonomy %s does not add standbys automatically", reason, a),
			"set policy.autonomy: auto, or run forestall group standby add "+id)
	}
	complete, node := k.provisioned()
	switch {
	case node == "" || k.floor() == 0:
	case len(complete.Members) < 2:
		return unprotected(guard, reason+", and no other host is connected in the group's environments", "start an agent in a standby environment")
	default:
		if then := afterLoss(complete, node); then.State != forestall.Protected {
			return unprotected(then.Guard, reason+"; even with a standby, "+then.Reason, then.Remedy)
		}
	}
	return unprotected(guard, reason, remedy)
}

// provisioned returns a snapshot in which the group has a healthy active instance on
// node, and as many of its permanent standbys as there are other connected hosts.
func (k *situation) provisioned() (in Snapshot, node forestall.NodeID) {
	in, can := k.in, k.in.Spec.Capabilities()
	in.Members, in.Attempts, in.Status.Held = nil, nil, forestall.SyncSet{K: can.Sync.Standbys}
	if k.source != nil {
		node = k.source.Node
	}
	for _, p := range in.Places {
		for _, n := range p.Nodes {
			if node == "" && n.Connected && p.ID == in.Spec.Home {
				node = n.ID
			}
			if n.ID != node && (!n.Connected || len(in.Status.Held.Members) >= k.floor()) {
				continue
			}
			m := Member{
				Resource: forestall.Resource{
					ID: "the standby", Group: in.Spec.ID, Node: n.ID, Environment: p.ID,
					Role: forestall.RoleStandby, Health: forestall.Healthy, Phase: forestall.Steady, Tier: forestall.Hot,
				},
				Seen: &Observation{Running: "yes", Ready: true, ReadyAt: in.Now, At: in.Now, Probed: 1, Passed: 1, PassingFrom: []forestall.NodeID{"peer 1", "peer 2"}},
			}
			if n.ID == node {
				m.ID, m.Role = "the active instance", forestall.RoleWriter
				if can.HoldsData || can.Fenceable && k.source == nil || k.source != nil && k.source.Fenceable != "" { // only a running writer's agent reports a problem
					m.Fenceable = "its guardian"
				}
				if k.source != nil && k.source.Seen != nil {
					m.Seen.Unfenceable = k.source.Seen.Unfenceable
				}
			} else {
				in.Status.Held.Members = append(in.Status.Held.Members, m.ID)
			}
			in.Members = append(in.Members, m)
		}
	}
	return in, node
}
