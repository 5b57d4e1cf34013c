package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// verdict is a decision with what led to it.
type verdict struct {
	forestall.Decision
	proposal proposal
	// allowed is true if the operation starts, or if only the autonomy recommend prevents that.
	allowed bool
	// demand is for the hosts that a provider must create first.
	demand Demand
}

// choose applies the policy table. The first rule that covers the workload and matches decides. If it
// yields and starts nothing, a later rule may act; otherwise its own decision is returned.
func (k *situation) choose() verdict {
	if k.in.Asked != nil {
		return k.evaluate(forestall.ClassManual, k.requestedVMMove(k.requestedProposal()))
	}
	var first *verdict
	var demand Demand
	workload := workloadOf(&k.can)
	for _, r := range policy {
		if r.covers&workload == 0 || !r.when(k) {
			continue
		}
		v := k.evaluate(r.class, r.do(k))
		demand = cmp.Or(v.demand, demand)
		switch {
		case v.Operation == "" && r.yields && !v.proposal.final:
			first = cmp.Or(first, &v)
			continue
		case first != nil && !v.proposal.act:
			v = *first
		}
		v.demand = demand
		return v
	}
	panic("scheduler: no policy rule matched")
}

// evaluate turns a proposal into a decision, which has an operation only if all guards pass.
func (k *situation) evaluate(class string, p proposal) verdict {
	if p.place != nil && p.place.why != "" {
		p.why += "; " + p.place.why
	}
	p.why += k.describeFollowers(p) + k.blockedCommits(p)
	d := k.decisionFor(p)
	d.Class = cmp.Or(p.class, class)
	k.explainRemedy(&p, &d)
	d.Guards = k.guardsFor(p)
	var vetoes []forestall.Guard
	for _, g := range d.Guards {
		if !g.OK && (k.in.Asked == nil || !overridable(g.Name)) {
			vetoes = append(vetoes, g)
		}
	}
	if k.in.Asked != nil {
		p.why += k.markOverridden(d.Guards, len(vetoes) == 0)
	}
	v := verdict{Decision: d, proposal: p}
	if p.act {
		k.conclude(&v, vetoes)
	}
	return v
}

// decisionFor returns the decision's fields that describe p. It has no operation yet.
func (k *situation) decisionFor(p proposal) forestall.Decision {
	d := forestall.Decision{Autonomy: k.autonomy(p), Predictive: p.predictive, ForGroup: p.forGroup, Reason: p.why}
	if p.source != nil {
		d.Source = p.source.ID
	}
	if p.dest != nil {
		d.Destination, d.Environment, d.Node, d.Tier = p.dest.ID, p.dest.Environment, p.dest.Node, p.dest.Tier
	}
	if p.place != nil {
		d.Destination, d.Environment, d.Node, d.Tier = cmp.Or(p.place.id, k.in.Status.NextID), p.place.env, p.place.node, p.place.tier
	}
	if p.relocates() {
		d.Destination = ""
	}
	if p.baseline != nil {
		d.BaselineNode = p.baseline.node
	}
	d.Benefit, d.Cost = k.benefitAndCost(p)
	return d
}

// conclude sets the operation and the reason of v. A host costs money, so a missing one is only
// recommended unless the autonomy is auto.
func (k *situation) conclude(v *verdict, vetoes []forestall.Guard) {
	p, what := v.proposal, k.describe(v.proposal, v.Decision)
	others := len(vetoes) - count(v.Autonomy == forestall.Recommend)
	lacksOnlyHost := k.in.Asked == nil && others == 1 && vetoes[0].Name == guardHostReady
	switch {
	case len(vetoes) == 0:
		v.Operation, v.allowed, v.Reason = p.kind, true, what+": "+p.why
		if v.Autonomy == forestall.Approve {
			v.Reason = approvalNeeded + v.Reason
		}
	case others == 0:
		v.Class, v.allowed, v.Reason = "recommend-"+string(p.kind), true, "recommendation: "+what+": "+p.why
	case lacksOnlyHost && v.Autonomy == forestall.Auto:
		v.Reason = fmt.Sprintf("waiting for a host of size %s to %s: %s", p.place.size, what, p.why)
		failed := slices.DeleteFunc(slices.Clone(k.active), func(m *Member) bool { return m.Health != forestall.HealthFailed })
		v.demand = Demand{p.place.env, p.place.size, max(1, len(failed), k.floor()-k.standbyCount()), fmt.Sprintf("for group %s: %s", k.in.Spec.ID, p.why)}
	case lacksOnlyHost:
		v.Class = "recommend-" + string(p.kind)
		v.Reason = fmt.Sprintf("recommendation: run forestall host create %s --size %s, then %s: %s", p.place.env, p.place.size, what, p.why)
	default:
		g := vetoes[0]
		v.Reason = fmt.Sprintf("%s; cannot %s: blocked by guard %s: %s (required: %s); to unblock: %s", p.why, what, g.Name, g.Value, g.Limit, g.Lifts)
		if n := len(vetoes) - 1; n > 0 {
			v.Reason += fmt.Sprintf("; other blocking guards: %d", n)
		}
	}
}

// describe returns a proposal as a verb phrase, such as "provision a standby". Resources and
// nodes that have not been chosen get a generic name; the guards explain why.
func (k *situation) describe(p proposal, d forestall.Decision) string {
	source, dest := string(d.Source), cmp.Or(string(d.Destination), "a standby")
	switch {
	case p.relocates():
		return describeMove(p)
	case p.reset:
		return "reset " + source
	case p.resume:
		return "resume " + source
	}
	switch p.kind {
	case forestall.PreProvision:
		return k.describeProvision(p, d)
	case forestall.StopVM, forestall.StartVM:
		return fmt.Sprintf("%s %s", p.kind, source)
	case forestall.Restart:
		return fmt.Sprintf("restart %s in place", cmp.Or(source, "the active instance"))
	case forestall.RollingRestart:
		if k.in.Asked == nil {
			return "drain and remove " + source
		}
		return "restart " + cmp.Or(source, "every resource, one at a time")
	case forestall.Deprovision:
		return "remove " + dest
	case forestall.RestoreBackup:
		return "restore a backup on " + cmp.Or(source, "the primary")
	case forestall.Remedy:
		return fmt.Sprintf("run the command for %s on %s", cmp.Or(p.signal, "a signal"), cmp.Or(source, "a resource"))
	case forestall.Drill:
		return "run a drill on " + dest
	}
	verb := twoWords.Replace(string(p.kind))
	if source == "" {
		return fmt.Sprintf("%s to %s", verb, dest)
	}
	return fmt.Sprintf("%s from %s to %s", verb, source, dest)
}

// twoWords turns the kind of an operation into a verb, such as "fail over".
var twoWords = strings.NewReplacer("over", " over", "back", " back", "out", " out")

func (k *situation) describeProvision(p proposal, d forestall.Decision) string {
	switch {
	case p.place == nil && p.dest == nil:
		return "provision a standby"
	case k.can.FixedMembers:
		return "adopt " + cmp.Or(string(d.Destination), "a standby") + " on " + cmp.Or(string(d.Node), "its node")
	case p.dest != nil:
		return fmt.Sprintf("rejoin %s as a standby of %s", d.Destination, d.Source)
	case d.Node == "":
		return fmt.Sprintf("provision %s (%s) in %s", d.Destination, d.Tier, d.Environment)
	}
	return fmt.Sprintf("provision %s (%s) on %s in %s", d.Destination, d.Tier, d.Node, d.Environment)
}
