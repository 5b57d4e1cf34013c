package scheduler

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"iter"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// Decide says what to do about one group and why; to wait is a decision too. It
// is a function of in alone. The first case of the policy that holds wins.
//
// Its Class is the case's name, or "recommend-KIND" where autonomy is all that
// withholds the operation. Guards are all of those asked for the operation that
// was considered, also when one of them vetoed it; Source, Destination and
// placement then name what was considered, and Operation is empty.
func Decide(in Snapshot) forestall.Decision { return draft(in).Sealed() }

// Draft is a decision without its id and snapshot, which cost as much as the rest:
// most decisions are to go on as before, and nobody keeps those.
type Draft struct {
	forestall.Decision
	in Snapshot
}

func draft(in Snapshot) Draft {
	d := look(in).choose()
	d.Group, d.At, d.Planner = in.Spec.ID, in.Now, Version
	return Draft{d, in}
}

// Sealed is the whole decision.
func (d Draft) Sealed() forestall.Decision {
	snapshot, err := json.Marshal(d.in)
	if err != nil { // a spec that no file can hold; never the reason to stop a leader
		return forestall.Decision{Group: d.Group, At: d.At, Planner: Version, Class: "unreadable", Reason: "what is known has no canonical form: " + err.Error()}
	}
	sum := sha256.Sum256(snapshot)
	d.ID, d.Snapshot = forestall.DecisionID(fmt.Sprintf("d%011x-%x", max(0, d.At.UnixMilli()), sum[:6])), snapshot
	return d.Decision
}

// choose asks the cases in order. A case that yields lets later ones act when it
// is vetoed itself, and has the last word when none of them wants to.
func (k *situation) choose() forestall.Decision {
	if k.in.Asked != nil {
		return k.settle(forestall.ClassByHand, k.asked())
	}
	var vetoed *forestall.Decision
	for _, c := range policy() {
		if !c.when(k) {
			continue
		}
		p := c.do(k)
		d := k.settle(c.class, p)
		switch {
		case d.Operation != "" || !c.yields && (vetoed == nil || p.act):
			return d
		case !c.yields:
			return *vetoed
		case vetoed == nil:
			vetoed = &d
		}
	}
	panic("scheduler: the last case of the policy always holds")
}

// proposal is what a case would do, and why. Without act it is what the case
// considers only to show which guards stand in its way.
type proposal struct {
	act        bool
	kind       forestall.OperationKind
	source     *Member
	dest       *Member    // an existing resource
	place      *placement // of a new one
	beside     *placement // of the baseline that a rollout's is compared with
	predictive bool
	consented  bool              // applying the spec was the consent
	sake       forestall.GroupID // of the unit, for which it is done; empty: its own
	why        string
}

// settle turns a proposal into a decision: act when every guard holds.
func (k *situation) settle(class string, p proposal) forestall.Decision {
	if p.place != nil && p.place.why != "" {
		p.why += "; " + p.place.why
	}
	p.why += k.retinue(p) + k.blockedCommits(p)
	d := forestall.Decision{Operation: p.kind, Autonomy: k.autonomy(p), Predictive: p.predictive, ForGroup: p.sake, Class: class, Reason: p.why}
	if p.source != nil {
		d.Source = p.source.Resource.ID
	}
	if p.dest != nil {
		d.Destination, d.Environment, d.Node, d.Tier = p.dest.Resource.ID, p.dest.Environment, p.dest.Node, p.dest.Tier
	}
	if p.place != nil {
		d.Destination, d.Environment, d.Node, d.Tier = k.in.Status.NextID, p.place.env, p.place.node, p.place.tier
	}
	if p.beside != nil {
		d.BaselineNode = p.beside.node
	}
	d.Benefit, d.Cost = k.weigh(p)
	var vetoes []forestall.Guard
	checks := k.guardsFor(p)
	d.Guards = make([]forestall.Guard, 0, len(checks))
	for _, ask := range checks {
		g := ask(k, p)
		if !g.OK && (k.in.Asked == nil || !overridable(g.Name)) {
			vetoes = append(vetoes, g)
		}
		d.Guards = append(d.Guards, g)
	}
	switch {
	case k.in.Asked == nil:
	case len(vetoes) == 0:
		p.why = k.override(p.why, d.Guards)
	default: // what another guard bars: these would not
		for i, g := range d.Guards {
			if !g.OK && overridable(g.Name) {
				d.Guards[i].Lifts = "nothing is needed: an order by hand overrides it"
			}
		}
	}
	what := k.describe(p, d)
	switch {
	case !p.act:
		d.Operation = ""
	case len(vetoes) == 0 && d.Autonomy == forestall.Approve:
		d.Reason = "asks to " + what + ": " + p.why
	case len(vetoes) == 0:
		d.Reason = what + ": " + p.why
	case len(vetoes) == 1 && vetoes[0].Name == guardAutonomy && d.Autonomy == forestall.Recommend:
		d.Operation, d.Class = "", "recommend-"+string(p.kind)
		d.Reason = "recommends to " + what + ": " + p.why
	default:
		d.Operation = ""
		g := vetoes[0]
		d.Reason = fmt.Sprintf("%s; would %s, but %s vetoes: %s (limit %s): %s", p.why, what, g.Name, g.Value, g.Limit, g.Lifts)
		if n := len(vetoes) - 1; n > 0 {
			d.Reason += fmt.Sprintf("; and %d more", n)
		}
	}
	return d
}

// describe says a proposal in words, to follow "would". What is not found yet has
// no name: the guards say what stands in its way.
func (k *situation) describe(p proposal, d forestall.Decision) string {
	dest := cmp.Or(string(d.Destination), "a standby")
	switch p.kind {
	case forestall.PreProvision:
		if p.place == nil && p.dest == nil {
			return "provision a standby"
		}
		if p.dest != nil {
			return fmt.Sprintf("have %s follow %s again", d.Destination, d.Source)
		}
		where := fmt.Sprintf("in %s", d.Environment)
		if d.Node != "" {
			where = fmt.Sprintf("on %s %s", d.Node, where)
		}
		return fmt.Sprintf("provision %s (%s) %s", d.Destination, d.Tier, where)
	case forestall.Restart:
		return fmt.Sprintf("restart %s in place", cmp.Or(string(d.Source), "a carrier"))
	case forestall.RollingRestart:
		return "restart " + cmp.Or(string(d.Source), "every resource, one at a time")
	case forestall.Deprovision:
		return "retire " + dest
	case forestall.Drill:
		return "rehearse " + dest
	}
	if d.Source == "" {
		return fmt.Sprintf("%s to %s", p.kind, dest)
	}
	return fmt.Sprintf("%s from %s to %s", p.kind, d.Source, dest)
}

// Rerun decides again on the snapshot stored in d. It reports whether the
// outcome is the same, byte for byte; only what came later, Waited and Outcome,
// is taken from d. A decision of another planner version is an error that names
// it, and so is a snapshot with anything this planner does not know.
func Rerun(d forestall.Decision) (again forestall.Decision, identical bool, err error) {
	if d.Planner != Version {
		return again, false, fmt.Errorf("re-run decision %s: made by planner %q, this is %q", d.ID, d.Planner, Version)
	}
	in, err := DecodeSnapshot(d.Snapshot)
	if err != nil {
		return again, false, fmt.Errorf("re-run decision %s: %w", d.ID, err)
	}
	again = Decide(in)
	again.Waited, again.Outcome = d.Waited, d.Outcome
	was, err := json.Marshal(d)
	if err != nil {
		return again, false, fmt.Errorf("re-run decision %s: %w", d.ID, err)
	}
	is, err := json.Marshal(again)
	return again, err == nil && bytes.Equal(was, is), err
}

// DecodeSnapshot reads canonical JSON back, strictly: an unknown field, another
// planner's version or anything after it is an error.
func DecodeSnapshot(b []byte) (Snapshot, error) {
	var in Snapshot
	dec := json.NewDecoder(bytes.NewReader(b))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&in); err != nil {
		return in, fmt.Errorf("decode snapshot: %w", err)
	}
	if dec.More() {
		return in, fmt.Errorf("decode snapshot: something follows it: %w", forestall.ErrInvalid)
	}
	if in.Planner != Version {
		return in, fmt.Errorf("decode snapshot: made by planner %q, this is %q: %w", in.Planner, Version, forestall.ErrInvalid)
	}
	return in, nil
}

// Changed reports whether next is worth recording after prev (rule 11): its
// operation, first failing guard or class differs, or another planner made it: a
// server re-runs its own only. Else it only counts.
func Changed(prev, next forestall.Decision) bool {
	return prev.Planner != next.Planner || prev.Operation != next.Operation || prev.Class != next.Class || firstVeto(prev) != firstVeto(next)
}

func firstVeto(d forestall.Decision) string {
	if g := d.Vetoed(); g != nil {
		return g.Name
	}
	return ""
}

// Start is the operation that carries d out, to be proposed with
// fsm.StartOperation under the given id; its Step is the caller's
// (operation.FirstStep). d.Operation must not be empty.
func Start(d forestall.Decision, id forestall.OperationID, s fsm.State) forestall.Operation {
	op := forestall.Operation{
		ID: id, Kind: d.Operation, Group: d.Group, Decision: d.ID, State: forestall.Running,
		Source: d.Source, Destination: d.Destination, Predictive: d.Predictive, ForGroup: d.ForGroup,
		RequestedBy: fsm.ActorPlanner, Reason: d.Reason, CreatedAt: d.At,
	}
	if d.Operation == forestall.PreProvision || d.Operation == forestall.Rollout {
		op.Environment, op.Node, op.Tier = d.Environment, d.Node, d.Tier
	}
	if d.Autonomy == forestall.Approve {
		op.State = forestall.AwaitingApproval
	}
	if g, ok := s.Group(d.Group); ok {
		op.Epoch = g.Epoch
		if len(g.Route.Endpoints) > 0 {
			op.Restore = &g.Route
		}
	}
	return op
}

// Plan decides for every group, in order of their ids. What it decides first
// counts in the budgets and free slots that the next group sees, so that all of
// the operations together respect them.
func Plan(s fsm.State, v View, now time.Time) []forestall.Decision {
	var all []forestall.Decision
	for d := range Drafts(s, v, now) {
		all = append(all, d.Sealed())
	}
	return all
}

// Drafts is Plan for whoever keeps few of the decisions.
func Drafts(s fsm.State, v View, now time.Time) iter.Seq[Draft] {
	return func(yield func(Draft) bool) {
		c := count(s, v, now)
		for g := range s.Groups() {
			d := draft(c.snap(g))
			c.take(d.Decision)
			if !yield(d) {
				return
			}
		}
	}
}

// pct writes permille as percent: 865 is "86.5", 800 is "80".
func pct(permille int) string {
	return strings.TrimSuffix(fmt.Sprintf("%d.%d", permille/10, permille%10), ".0")
}
