package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// Request is an operator's request for an operation. The planner fills in the fields
// that are left empty. For a Snapshot with a request, Decide determines only whether
// the operation is allowed and which guards it overrides.
type Request struct {
	By          string                  `json:"by"`
	Reason      string                  `json:"reason"`
	Kind        forestall.OperationKind `json:"kind"`
	Source      forestall.ResourceID    `json:"source,omitempty"`
	Destination forestall.ResourceID    `json:"destination,omitempty"`
	Environment forestall.EnvironmentID `json:"environment,omitempty"` // where to place a new standby
	Alone       bool                    `json:"alone,omitempty"`       // do not move dependent groups
	Artifact    string                  `json:"artifact,omitempty"`    // release to roll out
	Baseline    bool                    `json:"baseline,omitempty"`    // compare with a new instance of the old release
	// AcceptDataLoss and PoweredOff apply to a failover; see forestall.ManualFailover.
	AcceptDataLoss bool             `json:"accept_data_loss,omitempty"`
	PoweredOff     forestall.NodeID `json:"powered_off,omitempty"`
	Node           forestall.NodeID `json:"node,omitempty"`   // destination of a VM
	Signal         string           `json:"signal,omitempty"` // selects a remedy command
	// Progress holds the target of a rollout that covers the whole group.
	Progress *forestall.RolloutProgress `json:"progress,omitempty"`
}

// StartRequested is like Start for the request a. The operation names the operator as its
// requester, and its reason lists the overridden guards.
func StartRequested(d forestall.Decision, a Request, id forestall.OperationID, s fsm.State) forestall.Operation {
	op := Start(d, id, s)
	op.RequestedBy, op.Reason, op.Alone = a.By, a.Reason, a.Alone && s.Units()[d.Group] != nil
	op.Progress = a.Progress
	if op.BaselineNode = d.BaselineNode; d.BaselineNode != "" {
		op.Baseline = d.Destination + "-base" // unused, because the destination's ID is unused
	}
	if op.Kind == forestall.Failover {
		op.Manual = &forestall.ManualFailover{AcceptDataLoss: a.AcceptDataLoss, Target: a.Destination, PoweredOff: a.PoweredOff}
	}
	if a.AcceptDataLoss {
		op.Reason += "; data loss accepted"
	}
	if o := describeOverrides(d.Guards); o != "" {
		op.Reason += "; " + o
	}
	return op
}

// Binding returns the first failing guard of d that an operator cannot override, or
// nil.
func Binding(d forestall.Decision) *forestall.Guard {
	for i, g := range d.Guards {
		if !g.OK && !overridable(g.Name) {
			return &d.Guards[i]
		}
	}
	return nil
}

// markOverridden notes the operator's override on each failing guard that allows one. If the request is
// allowed, it returns their list as a suffix for the reason.
func (k *situation) markOverridden(all []forestall.Guard, allowed bool) string {
	note := "no action needed: a manual operation overrides this guard"
	if allowed {
		note = fmt.Sprintf("overridden by %s: %s", k.in.Asked.By, k.in.Asked.Reason)
	}
	for i, g := range all {
		if !g.OK && overridable(g.Name) {
			all[i].Lifts = note
		}
	}
	if o := describeOverrides(all); o != "" && allowed {
		return "; " + o
	}
	return ""
}

// describeOverrides lists the failing guards that an operator can override, or returns "".
func describeOverrides(all []forestall.Guard) string {
	var parts []string
	for _, g := range all {
		if !g.OK && overridable(g.Name) {
			parts = append(parts, fmt.Sprintf("%s (%s)", g.Name, g.Value))
		}
	}
	if parts == nil {
		return ""
	}
	return "overrides " + strings.Join(parts, ", ")
}

// overridable reports whether an operator may override a guard. Such guards only restrain
// automation or give a warning. The other guards mean that the operation is impossible.
func overridable(name string) bool {
	switch name {
	case "cool-down", "hold", "storm", "destination-ready", "destination-hold-down", "destination-minimum", "failure-domain", "spend", "all-well", "still-failing":
		return true
	}
	return false
}

// requestedProposal turns the operator's request into a proposal. Omitted fields get the
// values that the planner would choose.
func (k *situation) requestedProposal() proposal {
	a := k.in.Asked
	p := proposal{act: true, kind: a.Kind, why: "requested by " + a.By + ": " + a.Reason}
	find := func(id forestall.ResourceID, otherwise *Member) *Member {
		if id == "" {
			return otherwise
		}
		return k.member(id)
	}
	switch a.Kind {
	case forestall.Switchover, forestall.Migrate:
		p.source = find(a.Source, k.worstActive(false))
		if p.source == nil && a.Source == "" && k.suspended(k.source) {
			p.source = k.source
		}
		p.dest = find(a.Destination, k.bestStandby(forestall.Switchover, p.source))
	case forestall.Failback:
		p.source = find(a.Source, k.failbackSource())
		p.dest = find(a.Destination, k.bestStandby(forestall.Failback, p.source, k.in.Spec.Home))
	case forestall.Failover:
		p.source = find(a.Source, k.source)
		p.dest = find(a.Destination, k.failoverTarget(p))
	case forestall.Restart:
		p.source = find(a.Source, k.worstActive(true))
	case forestall.RollingRestart:
		p.source, p.dest = find(a.Source, nil), find(a.Destination, nil)
	case forestall.RestoreBackup:
		p.source = k.source
	case forestall.Remedy:
		p = k.requestedCommand(p, find(a.Source, k.worstActive(false)))
	case forestall.Drill:
		p.dest = find(a.Destination, k.bestStandby(forestall.Drill, nil))
	case forestall.Deprovision:
		p.dest = find(a.Destination, nil)
	case forestall.PreProvision:
		if k.can.FixedMembers {
			next := k.adoptMember()
			p.dest, p.place = next.dest, next.place
			break
		}
		if k.requestsRejoin() {
			p.source, p.dest = k.source, find(a.Destination, nil)
			break
		}
		p.source, p.place = k.copySource(), k.placeRequested(a.Environment)
	case forestall.Rollout:
		if a.Progress != nil {
			p.source, p.dest = find(a.Source, nil), find(a.Destination, nil)
			return k.requestedRound(p)
		}
		p.source, p.dest = find(a.Source, k.rolloutSource(a.Artifact)), find(a.Destination, nil)
		if p.source != nil && a.Destination == "" { // by default, in the environment of the instance that it is compared with
			p.place = k.placeIn(cmp.Or(a.Environment, p.source.Environment), forestall.Hot)
			if a.Baseline {
				p.baseline = k.placeBaseline(p.place)
			}
		}
	}
	return p
}

// placeRequested places a standby that an operator requested: in env if it is set, otherwise
// according to the standby rules. A group's first resource goes to its home environment.
func (k *situation) placeRequested(env forestall.EnvironmentID) *placement {
	rules, tier := k.standbyRules(), k.defaultTier()
	for _, r := range k.in.Spec.Standbys {
		if r.Environment == env {
			tier = r.Tier
		}
	}
	missing := slices.DeleteFunc(k.missingCopies(), func(c declaredCopy) bool { return env != "" && c.Environment != env })
	switch {
	case env == "" && k.source == nil:
		return k.placeHome()
	case len(missing) > 0 && k.source != nil:
		return k.placeMissing(missing)
	case env == "" && len(rules) == 0:
		return nil
	case env == "":
		return k.placeBy(rules, false)
	}
	p := k.placeAmong(env, tier, k.in.Spec.Selects)
	p.checks = append(p.checks, k.otherDomain(env), k.spend(p.hourly))
	return p
}

// placeBaseline places the baseline instance that the canary at p is compared with. It uses
// another host in the same environment, so that the loss of one host does not affect both.
func (k *situation) placeBaseline(p *placement) *placement {
	after := *k
	after.in.Places = slices.Clone(k.in.Places)
	if e := after.environment(p.env); e != nil {
		e.Used, e.Nodes = e.Used+1, slices.Clone(e.Nodes)
		for i, n := range e.Nodes {
			if n.ID == p.node {
				e.Nodes[i].Used = n.Slots
			}
		}
	}
	b := after.placeIn(p.env, forestall.Hot)
	for i := range b.checks {
		b.checks[i].Name = "baseline-capacity"
		b.checks[i].Lifts += "; or omit --baseline"
	}
	b.checks = append(b.checks, k.spend(b.hourly))
	return b
}

// worstActive returns the active instance with the highest severity, among either the failed
// instances or the others.
func (k *situation) worstActive(failed bool) *Member {
	var pick *Member
	for _, m := range k.active {
		if (m.Health == forestall.HealthFailed) == failed && (pick == nil || k.severity(m) > k.severity(pick)) {
			pick = m
		}
	}
	return pick
}

// rolloutSource returns the active instance that a rollout of artifact replaces: the one with
// the highest severity, preferring those that run another release.
func (k *situation) rolloutSource(artifact string) *Member {
	pick := k.worstActive(false)
	for _, m := range k.active {
		if m.Health != forestall.HealthFailed && m.Artifact != artifact && (pick.Artifact == artifact || k.severity(m) > k.severity(pick)) {
			pick = m
		}
	}
	return pick
}

// failbackSource returns a working active instance outside the home environment. If there is
// none, it returns the working instance with the highest severity.
func (k *situation) failbackSource() *Member {
	src := k.worstActive(false)
	for _, m := range k.active {
		if !k.atHome(m) && m.Health != forestall.HealthFailed {
			src = m
		}
	}
	return src
}

func sourceValid(k *situation, p proposal) forestall.Guard {
	m, wantFailed := p.source, p.kind == forestall.Failover || p.kind == forestall.Restart
	limit, lifts := "an active instance that has not failed", "use forestall group failover to replace a failed instance"
	if wantFailed {
		limit, lifts = "an active instance that has failed", "use forestall group switchover to move a working instance"
	}
	if p.kind == forestall.Migrate && k.suspended(m) {
		return guard("source", true, fmt.Sprintf("%s is paused, and stays paused", m.ID), limit, "")
	}
	if vm := cmp.Or(m, k.source); p.kind == forestall.Migrate && k.condition(vm).Paused != "" { // a failover would discard its memory
		return guard("source", false, fmt.Sprintf("%s is paused", vm.ID), "a running VM", fmt.Sprintf("run virsh resume %s on %s", vm.VM.Domain, vm.Node))
	}
	switch {
	case m != nil && k.manual(p):
		return guard("source", m.IsActive() || k.interrupted() != nil, fmt.Sprintf("%s is %s", m.ID, m.State()), "an active instance", "omit --from")
	case m == nil && len(k.active) == 0:
		return guard("source", p.kind == forestall.Failover, "the group has no active instance", limit, "promote a standby with forestall group failover")
	case m == nil && k.in.Asked.Source != "":
		return guard("source", false, string(k.in.Asked.Source)+" is not a resource of this group", limit, "specify one of the group's resources")
	case m == nil:
		return guard("source", false, "no active instance is in the required state", limit, lifts)
	}
	return guard("source", m.IsActive() && (m.Health == forestall.HealthFailed) == wantFailed, fmt.Sprintf("%s is %s", m.ID, m.State()), limit, lifts)
}

// rolloutSupported requires a multi-writer group, because two releases serve at the same time
// during a rollout.
func rolloutSupported(k *situation, _ proposal) forestall.Guard {
	s := k.in.Spec
	return guard("writer-policy", s.WriterPolicy == forestall.Multi && s.Capabilities().Rollouts, fmt.Sprintf("%s, driver %s", s.WriterPolicy, s.Driver), "writer_policy multi and driver process",
		"rollouts do not support this group; follow the software's own upgrade procedure")
}

// releaseDiffers checks that the new release is not the one that the replaced instance runs.
func releaseDiffers(k *situation, p proposal) forestall.Guard {
	m, asked := p.source, k.in.Asked.Artifact
	limit := "a release other than " + cmp.Or(asked, "the current one")
	switch target := k.in.Asked.Progress; {
	case target != nil && m != nil && m.Revision != target.To.Revision && (target.Undo || asked == k.in.Status.Artifact):
		return guard("release", true, fmt.Sprint("revision ", m.Revision), "another release or revision", "")
	case k.in.Status.Artifact == "":
		return guard("release", false, "the group spec has no process.artifact", limit, "use ${artifact} in process.command, set process.artifact, and apply the spec")
	case m == nil || asked == "" || m.Artifact != asked: // a rollback names a quarantined instance instead of a release
		return guard("release", true, k.in.Status.Artifact, limit, "")
	}
	return guard("release", false, fmt.Sprintf("%s already runs this release", m.ID), limit, "specify a different release; to move this one to another host, run forestall group switchover "+string(k.in.Spec.ID))
}

// rollbackTargetValid checks that the instance of the previous release is still in quarantine
// and healthy.
func rollbackTargetValid(k *situation, p proposal) forestall.Guard {
	m, limit, lifts := p.dest, "a healthy instance in quarantine", "start a new rollout of that release"
	switch {
	case m == nil:
		return guard("destination", false, string(k.in.Asked.Destination)+" is not a resource of this group", limit, lifts)
	case m.Claim != "":
		return guard("destination", false, fmt.Sprintf("%s is in use by operation %s", m.ID, m.Claim), limit, "wait for the end of "+string(m.Claim))
	}
	return guard("destination", m.Phase == forestall.Quarantine && m.Health == forestall.Healthy, fmt.Sprintf("%s is %s/%s", m.ID, m.Phase, m.Health), limit, lifts)
}

// standbyValid checks that an operator has chosen a standby that may be promoted.
func standbyValid(k *situation, p proposal) forestall.Guard {
	const limit = "a working standby that no other operation is using"
	lifts := "forestall group standby add " + string(k.in.Spec.ID)
	if p.kind == forestall.Failback {
		lifts += " --environment " + string(k.in.Spec.Home)
	}
	m, eligible := p.dest, k.takeover(p).Eligible
	switch {
	case m == nil && k.in.Asked.Destination != "":
		return k.notAMember(limit)
	case m == nil && len(k.unpromotable) > 0 && len(k.standby) == 0:
		return excludedFromPromotion(k.unpromotable[0])
	case m == nil:
	case m.Standby.NoPromotion:
		return excludedFromPromotion(m)
	case m.Claim != "":
		lifts = "wait for the end of " + string(m.Claim)
	case eligible.OK && isPlannedMove(p.kind) && m.Health == forestall.Unknown:
		eligible.OK, lifts = false, "wait until the standby is healthy"
	}
	return guard("destination", eligible.OK, eligible.Why, limit, lifts)
}

// notAMember is the failing "destination" guard for a request that names an unknown resource.
func (k *situation) notAMember(limit string) forestall.Guard {
	return guard("destination", false, string(k.in.Asked.Destination)+" is not a resource of this group", limit, "specify one of the group's resources")
}

func removalTargetValid(k *situation, p proposal) forestall.Guard {
	m, limit := p.dest, "a resource that is not active"
	switch {
	case k.in.Asked.Destination == "":
		return guard("destination", false, "no resource was specified", limit, "specify the standby to remove")
	case m == nil:
		return k.notAMember(limit)
	case m.Claim != "":
		return guard("destination", false, fmt.Sprintf("%s is in use by operation %s", m.ID, m.Claim), limit, "wait for the end of "+string(m.Claim))
	}
	return guard("destination", !m.IsActive() && m.Phase != forestall.Activating, fmt.Sprintf("%s is %s", m.ID, m.State()), limit, "first run forestall group switchover "+string(k.in.Spec.ID))
}

// targetValid checks where an operator wants a standby or a new release.
func targetValid(k *situation, p proposal) forestall.Guard {
	switch {
	case k.requestsRejoin():
		return rejoinable(k, p)
	case k.in.Asked.Destination != "":
		return rollbackTargetValid(k, p)
	case p.place == nil && p.dest == nil:
		return guard("environment", false, "the group spec has no standby rule", "an environment", "pass --environment")
	}
	return guard("environment", true, string(target(p)), "an environment", "")
}
