package operation

import (
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// This file translates an operation's inputs for package facts.

// evidence returns s.Evidence. For a caller that does not set it, it returns what the other fields show.
func (s Observation) evidence() *facts.Observation {
	if s.Evidence != nil {
		return s.Evidence
	}
	return &facts.Observation{Running: s.Running, Ready: s.Ready, ReadOnly: s.Role == forestall.RoleStandby, RolledBack: s.rolledBack(), At: s.At}
}

func (r run) copyOf(res forestall.Resource) facts.Copy {
	if res.ID == "" {
		return facts.Copy{}
	}
	return facts.CopyOf(&res, r.spec.Capabilities().HoldsData, r.v.Seen[res.ID].evidence(), r.now)
}

func (r run) members() (all []facts.Copy) {
	for _, m := range r.s.ResourcesOf(r.op.Group) {
		all = append(all, r.copyOf(m))
	}
	return all
}

// loss returns what a promotion of m in place of the source would lose.
func (r run) loss(m forestall.Resource) facts.Loss {
	rec := facts.RecordOf(r.s, r.g)
	if rec.Move != nil && !rec.Move.CleanStop && facts.Unfenced(&r.dst) {
		rec.Move.Destination = "" // m could only follow its fencing, and fenceSuccessor decides about its writes
	}
	var members []facts.Member
	for _, res := range r.s.ResourcesOf(r.op.Group) {
		members = append(members, facts.Member{Resource: &res, Seen: r.v.Seen[res.ID].evidence()})
	}
	return facts.LossOf(facts.PromotionOf(&r.spec, rec, members, facts.Member{Resource: &m, Seen: r.v.Seen[m.ID].evidence()}, r.now))
}

// acceptedLoss returns the worst loss that an operator or the spec has accepted for the operation.
// The planner's failover has passed its guards or an approval.
func (r run) acceptedLoss() facts.LossKind {
	switch {
	case fsm.AcceptsLoss(r.op):
		return facts.LossUnbounded
	case r.op.Kind == forestall.Failover && r.op.Manual == nil:
		return facts.LossRecent
	}
	return facts.AcceptedLoss(&r.spec.Policy)
}

// fencing returns how res could be fenced without its agent or a fence device.
func (r run) fencing(res forestall.Resource) facts.Fencing {
	return facts.FencingOf(facts.Writer{Copy: r.copyOf(res), Spec: &r.spec, Can: new(r.spec.Capabilities()), NeverLeased: r.neverLeased(res)})
}
