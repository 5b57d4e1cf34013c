package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall"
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
}

// StartRequested is like Start for the request a. The operation names the operator as its
// requester, and its reason lists the overridden guards.
func StartRequested(d forestall.Decision, a Request, id forestall.OperationID, s fsm.State) forestall.Operation {
	op := Start(d, id, s)
	op.RequestedBy, op.Reason, op.Alone = a.By, a.Reason, a.Alone && s.Units()[d.Group] != nil
	if op.BaselineNode = d.BaselineNode; d.BaselineNode != "" {
		op.Baseline = d.Destination + "-base" // unused, as the destination's is
	}
	if op.Kind == forestall.Failover && s.Has(fsm.Availability) {
		op.Manual = &forestall.ManualFailover{AcceptDataLoss: a.AcceptDataLoss, Target: a.Destination, PoweredOff: a.PoweredOff}
	}
	if a.AcceptDataLoss {
		op.Reason += "; data loss accepted"
	}
	if o := overridden(d.Guards); o != "" {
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

// override marks the guards that do not hold with who overrode them, and adds
// them to why.
func (k *situation) override(why string, all []forestall.Guard) string {
	for i := range all {
		if !all[i].OK {
			all[i].Lifts = fmt.Sprintf("overridden by %s: %s", k.in.Asked.By, k.in.Asked.Reason)
		}
	}
	if o := overridden(all); o != "" {
		why += "; " + o
	}
	return why
}

// overridden says which guards do not hold and were overridden, in words.
func overridden(all []forestall.Guard) string {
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

// overridable guards hold automation back, or warn; a person may know better.
// The others say that it cannot be done.
func overridable(name string) bool {
	switch name {
	case "cool-down", "hold", "storm", "destination-ready", "destination-hold-down", "destination-minimum", "failure-domain", "spend", "all-well", "still-failing":
		return true
	}
	return false
}

// askedGuards are those of the planner's own operation, without the ones that
// only say whether to act unasked.
func (k *situation) askedGuards(p proposal) []check {
	switch p.kind {
	case forestall.Switchover, forestall.Failback:
		return []check{operation, writers, carrierThere, standbyThere, waited, coolDown, hold, storm, ready, room, rested, minimum}
	case forestall.Failover:
		return []check{operation, carrierThere, promotable, room, fenceable, lossless, hold, ready}
	case forestall.Restart:
		return []check{operation, carrierThere, keepsStandbyData, stillFailing, hold}
	case forestall.RollingRestart:
		return []check{operation, allRunning, hold}
	case forestall.Remedy:
		return []check{operation, commandThere, hold}
	case forestall.Drill:
		return []check{operation, standbyThere, hold, allWell, ready, room, rested}
	case forestall.Deprovision:
		return []check{operation, spareThere, hold}
	case forestall.PreProvision, forestall.Rollout:
		all := []check{operation, placeThere, hold}
		if k.in.Asked.Destination != "" {
			all[1] = keptThere
		}
		if k.asksRejoin() {
			all[1] = rejoinable
		}
		if p.kind == forestall.Rollout {
			all = append([]check{replaceable, carrierThere, another, coolDown, storm}, all...)
		}
		for _, at := range []*placement{p.place, p.beside} {
			if at == nil {
				continue
			}
			for _, g := range at.checks {
				all = append(all, func(*situation, proposal) forestall.Guard { return g })
			}
		}
		return all
	}
	return []check{operation, hold}
}

// asked is what the person wants, with the gaps filled as the planner would.
func (k *situation) asked() proposal {
	a := k.in.Asked
	p := proposal{act: true, kind: a.Kind, why: "requested by " + a.By + ": " + a.Reason}
	find := func(id forestall.ResourceID, otherwise *Member) *Member {
		if id == "" {
			return otherwise
		}
		for i := range k.in.Members {
			if k.in.Members[i].Resource.ID == id {
				return &k.in.Members[i]
			}
		}
		return nil
	}
	switch a.Kind {
	case forestall.Switchover, forestall.Migrate:
		p.source = find(a.Source, k.worst(false))
		p.dest = find(a.Destination, k.best(forestall.Switchover, p.source))
	case forestall.Failback:
		p.source = find(a.Source, k.astray())
		p.dest = find(a.Destination, k.best(forestall.Failback, p.source, k.in.Spec.Home))
	case forestall.Failover:
		p.source = find(a.Source, k.source)
		p.dest = find(a.Destination, k.failoverTarget(p))
	case forestall.Restart:
		p.source = find(a.Source, k.worst(true))
	case forestall.RollingRestart:
		p.source, p.dest = find(a.Source, nil), find(a.Destination, nil)
	case forestall.Remedy:
		p = k.askedCommand(p, find(a.Source, k.worst(false)))
	case forestall.Drill:
		p.dest = find(a.Destination, k.best(forestall.Drill, nil))
	case forestall.Deprovision:
		p.dest = find(a.Destination, nil)
	case forestall.PreProvision:
		if k.fixed() {
			next := k.enlist()
			p.dest, p.place = next.dest, next.place
			break
		}
		if k.asksRejoin() {
			p.source, p.dest = k.source, find(a.Destination, nil)
			break
		}
		p.source, p.place = k.donor(), k.placeAsked(a.Environment)
	case forestall.Rollout:
		p.source, p.dest = find(a.Source, k.replaced(a.Artifact)), find(a.Destination, nil)
		if p.source != nil && a.Destination == "" { // beside what it is compared with, unless they say otherwise
			p.place = k.try(cmp.Or(a.Environment, p.source.Environment), forestall.Hot)
			if a.Baseline {
				p.beside = k.beside(p.place)
			}
		}
	}
	return p
}

// placeAsked is where a standby goes that a person wants: where they say, else
// where the rules say, else, for the group's first resource, at home.
func (k *situation) placeAsked(env forestall.EnvironmentID) *placement {
	var rules []forestall.StandbyRule
	tier := forestall.Hot
	for _, r := range k.in.Spec.Standbys {
		if k.kind(r) {
			rules = append(rules, r)
		}
		if r.Environment == env {
			tier = r.Tier
		}
	}
	switch {
	case env == "" && k.source == nil:
		return k.placeHome()
	case env == "" && rules == nil:
		return nil
	case env == "":
		return k.placeBy(rules, false)
	}
	p := k.try(env, tier)
	p.checks = append(p.checks, k.otherDomain(env), k.spend(p.hourly))
	return p
}

// beside is where a copy goes that the one of p is compared with: in the same environment,
// on another host, since one that is lost must not take both with it.
func (k *situation) beside(p *placement) *placement {
	after := *k
	after.in.Places = slices.Clone(k.in.Places)
	if e := after.place(p.env); e != nil {
		e.Used, e.Nodes = e.Used+1, slices.Clone(e.Nodes)
		for i, n := range e.Nodes {
			if n.ID == p.node {
				e.Nodes[i].Used = n.Slots
			}
		}
	}
	b := after.try(p.env, forestall.Hot)
	for i := range b.checks {
		b.checks[i].Name = "baseline-capacity"
		b.checks[i].Lifts += "; or omit --baseline"
	}
	b.checks = append(b.checks, k.spend(b.hourly))
	return b
}

// worst is the carrier most in trouble among those that have failed, or have not.
func (k *situation) worst(failed bool) *Member {
	var pick *Member
	for _, m := range k.carry {
		if (m.Health == forestall.HealthFailed) == failed && (pick == nil || k.trouble(m) > k.trouble(pick)) {
			pick = m
		}
	}
	return pick
}

// replaced is the carrier whose work release artifact gets: the worst of those that are
// of another, if any is.
func (k *situation) replaced(artifact string) *Member {
	pick := k.worst(false)
	for _, m := range k.carry {
		if m.Health != forestall.HealthFailed && m.Artifact != artifact && (pick.Artifact == artifact || k.trouble(m) > k.trouble(pick)) {
			pick = m
		}
	}
	return pick
}

// astray is a carrier that is not at home; the source where there is none.
func (k *situation) astray() *Member {
	src := k.worst(false)
	for _, m := range k.carry {
		if !k.atHome(m) && m.Health != forestall.HealthFailed {
			src = m
		}
	}
	return src
}

func carrierThere(k *situation, p proposal) forestall.Guard {
	m, wantFailed := p.source, p.kind == forestall.Failover || p.kind == forestall.Restart
	limit, lifts := "an active instance that has not failed", "use forestall group failover to replace a failed instance"
	if wantFailed {
		limit, lifts = "an active instance that has failed", "use forestall group switchover to move a working instance"
	}
	switch {
	case m != nil && k.manual(p):
		return guard("source", m.IsActive() || k.interrupted() != nil, fmt.Sprintf("%s is %s", m.Resource.ID, m.State()), "an active instance", "omit --from")
	case m == nil && len(k.carry) == 0:
		return guard("source", p.kind == forestall.Failover, "the group has no active instance", limit, "promote a standby with forestall group failover")
	case m == nil && k.in.Asked.Source != "":
		return guard("source", false, string(k.in.Asked.Source)+" is not a resource of this group", limit, "specify one of the group's resources")
	case m == nil:
		return guard("source", false, "no active instance is in the required state", limit, lifts)
	}
	return guard("source", m.IsActive() && (m.Health == forestall.HealthFailed) == wantFailed, fmt.Sprintf("%s is %s", m.Resource.ID, m.State()), limit, lifts)
}

// replaceable: two releases at a time can only serve where many may write.
func replaceable(k *situation, _ proposal) forestall.Guard {
	s := k.in.Spec
	return guard("writer-policy", s.WriterPolicy == forestall.Multi && s.Capabilities().Rollouts, fmt.Sprintf("%s, driver %s", s.WriterPolicy, s.Driver), "writer_policy multi and driver process",
		"rollouts do not support this group; follow the software's own upgrade procedure")
}

// another: the release that is to come is not that of the copy that it replaces.
func another(k *situation, p proposal) forestall.Guard {
	m, asked := p.source, k.in.Asked.Artifact
	limit := "a release other than " + cmp.Or(asked, "the current one")
	switch {
	case k.in.Status.Artifact == "":
		return guard("release", false, "the group spec has no process.artifact", limit, "use ${artifact} in process.command, set process.artifact, and apply the spec")
	case m == nil || asked == "" || m.Artifact != asked: // a kept copy is named, not its release
		return guard("release", true, k.in.Status.Artifact, limit, "")
	}
	return guard("release", false, fmt.Sprintf("%s already runs this release", m.Resource.ID), limit, "specify a different release; to move this one to another host, run forestall group switchover "+string(k.in.Spec.ID))
}

// keptThere: the way back to the release before is open while its copy is kept and works.
func keptThere(k *situation, p proposal) forestall.Guard {
	m, limit, lifts := p.dest, "a healthy instance in quarantine", "start a new rollout of that release"
	switch {
	case m == nil:
		return guard("destination", false, string(k.in.Asked.Destination)+" is not a resource of this group", limit, lifts)
	case m.Claim != "":
		return guard("destination", false, fmt.Sprintf("%s is in use by operation %s", m.Resource.ID, m.Claim), limit, "wait for the end of "+string(m.Claim))
	}
	return guard("destination", m.Phase == forestall.Quarantine && m.Health == forestall.Healthy, fmt.Sprintf("%s is %s/%s", m.Resource.ID, m.Phase, m.Health), limit, lifts)
}

func standbyThere(k *situation, p proposal) forestall.Guard {
	m, limit := p.dest, "a working standby that no other operation is using"
	lifts := "forestall group standby add " + string(k.in.Spec.ID)
	if p.kind == forestall.Failback {
		lifts += " --environment " + string(k.in.Spec.Home)
	}
	switch {
	case m == nil && k.in.Asked.Destination != "":
		return guard("destination", false, string(k.in.Asked.Destination)+" is not a resource of this group", limit, "specify one of the group's resources")
	case m == nil:
		return guard("destination", false, "there is no standby", limit, lifts)
	case m.Claim != "" && !k.released(m, p):
		return guard("destination", false, fmt.Sprintf("%s is in use by operation %s", m.Resource.ID, m.Claim), limit, "wait for the end of "+string(m.Claim))
	}
	ok := m.Role == forestall.RoleStandby && m.Phase == forestall.Steady && m.Health != forestall.HealthFailed
	if planned := p.kind == forestall.Switchover || p.kind == forestall.Failback; ok && planned && (m.Health == forestall.Unknown || k.in.Status.Legacy && m.Health != forestall.Healthy) {
		ok, lifts = false, "wait until the standby is healthy"
	}
	return guard("destination", ok, fmt.Sprintf("%s is %s", m.Resource.ID, m.State()), limit, lifts)
}

func spareThere(k *situation, p proposal) forestall.Guard {
	m, limit := p.dest, "a resource that is not active"
	switch {
	case k.in.Asked.Destination == "":
		return guard("destination", false, "no resource was specified", limit, "specify the standby to remove")
	case m == nil:
		return guard("destination", false, string(k.in.Asked.Destination)+" is not a resource of this group", limit, "specify one of the group's resources")
	case m.Claim != "":
		return guard("destination", false, fmt.Sprintf("%s is in use by operation %s", m.Resource.ID, m.Claim), limit, "wait for the end of "+string(m.Claim))
	}
	return guard("destination", !m.IsActive() && m.Phase != forestall.Activating, fmt.Sprintf("%s is %s", m.Resource.ID, m.State()), limit, "first run forestall group switchover "+string(k.in.Spec.ID))
}

func placeThere(_ *situation, p proposal) forestall.Guard {
	if p.place == nil && p.dest == nil {
		return guard("environment", false, "the group spec has no standby rule", "an environment", "pass --environment")
	}
	return guard("environment", true, string(target(p)), "an environment", "")
}
