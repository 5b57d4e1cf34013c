package scheduler

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"iter"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// Decide returns the decision for one group, which may be to do nothing. The result
// depends only on in. The first matching rule of the policy applies.
//
// The decision's Class is the name of that rule, or "recommend-KIND" if only the
// autonomy setting prevents the operation. Guards lists every guard that was
// evaluated. If one of them blocks the operation, Operation is empty, and Source,
// Destination and the placement describe what was considered.
func Decide(in Snapshot) forestall.Decision { return draft(in).Sealed() }

// Draft is a decision without its ID and snapshot. Those are expensive to compute, and
// most decisions repeat the previous one and are not stored.
type Draft struct {
	forestall.Decision
	in      Snapshot
	avoided forestall.NodeID // a risky node that its reason names
}

func draft(in Snapshot) Draft {
	v := newSituation(in).choose()
	d := Draft{Decision: v.Decision, in: in}
	d.Group, d.At, d.Planner = in.Spec.ID, in.Now, Version
	if p := v.proposal.place; p != nil {
		d.avoided = p.avoided
	}
	return d
}

// Sealed returns the complete decision, including its ID and snapshot.
func (d Draft) Sealed() forestall.Decision {
	snapshot, err := json.Marshal(d.trimmed())
	if err != nil { // no valid spec file causes this, and it must not crash the leader
		return forestall.Decision{Group: d.Group, At: d.At, Planner: Version, Class: "unreadable", Reason: "cannot encode the planner's input: " + err.Error()}
	}
	sum := sha256.Sum256(snapshot)
	d.ID, d.Snapshot = forestall.DecisionID(fmt.Sprintf("d%011x-%x", max(0, d.At.UnixMilli()), sum[:6])), snapshot
	return d.Decision
}

// proposal is the operation that a policy rule suggests, and the reason. If act is false, it
// is evaluated only to show which guards would block it.
type proposal struct {
	act        bool
	kind       forestall.OperationKind
	source     *Member
	dest       *Member    // an existing resource
	place      *placement // placement of a new resource
	baseline   *placement // placement of a rollout's baseline instance
	predictive bool
	elective   bool              // a migration off a healthy host, such as a failback
	reset      bool              // a restart that only resets a hung guest
	resume     bool              // a restart that only resumes a paused VM
	handOver   bool              // the source's host is shutting down
	consented  bool              // needs no approval, because the operator applied the spec
	forGroup   forestall.GroupID // the related group that causes this operation, if any
	signal     string            // selects a remedy command
	why        string
	// class replaces that of the rule. final stops a rule that yields from doing so.
	class string
	final bool
}

// forOwnRisk reports whether p is meant to remove the risk that the source's score shows.
func (p proposal) forOwnRisk() bool {
	return p.predictive && p.forGroup == "" && !p.elective && p.kind != forestall.Failback
}

// Rerun repeats a decision from the snapshot stored in d and reports whether the
// result is identical byte for byte. Waited and Outcome, which are set later, are
// copied from d. It returns an error if another planner version made the decision or
// the snapshot has unknown fields.
func Rerun(d forestall.Decision) (again forestall.Decision, identical bool, err error) {
	if d.Planner != Version {
		return again, false, fmt.Errorf("re-run decision %s: it was made by planner %q, but this server runs %q", d.ID, d.Planner, Version)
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

// DecodeSnapshot parses a stored snapshot. It rejects unknown fields, trailing data
// and snapshots of another planner version.
func DecodeSnapshot(b []byte) (Snapshot, error) {
	var in Snapshot
	dec := json.NewDecoder(bytes.NewReader(b))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&in); err != nil {
		return in, fmt.Errorf("decode snapshot: %w", err)
	}
	if dec.More() {
		return in, fmt.Errorf("decode snapshot: unexpected trailing data: %w", forestall.ErrInvalid)
	}
	if in.Planner != Version {
		return in, fmt.Errorf("decode snapshot: it was made by planner %q, but this server runs %q: %w", in.Planner, Version, forestall.ErrInvalid)
	}
	return in, nil
}

// Changed reports whether next must be recorded after prev (safety rule 11). That is
// the case if the operation, the first failing guard, the class or the planner version
// differs. Other decisions are only counted.
func Changed(prev, next forestall.Decision) bool {
	return prev.Planner != next.Planner || prev.Operation != next.Operation || prev.Class != next.Class || firstVeto(prev) != firstVeto(next)
}

func firstVeto(d forestall.Decision) string {
	if g := d.Vetoed(); g != nil {
		return g.Name
	}
	return ""
}

// approvalNeeded starts the reason of a decision that an operator must approve. The operation's
// reason omits it, because that is still shown after the approval.
const approvalNeeded = "approval needed to "

// Start returns the operation that executes d, with the given ID. The caller sets its
// Step with operation.FirstStep, or to operation.StepKill for ClassHung and fsm.StepResume for
// ClassPaused, and proposes it with fsm.StartOperation. d.Operation must not be empty.
func Start(d forestall.Decision, id forestall.OperationID, s fsm.State) forestall.Operation {
	op := forestall.Operation{
		ID: id, Kind: d.Operation, Group: d.Group, Decision: d.ID, State: forestall.Running,
		Source: d.Source, Destination: d.Destination, Predictive: d.Predictive, ForGroup: d.ForGroup,
		RequestedBy: fsm.ActorPlanner, Reason: d.Reason, CreatedAt: d.At, Signal: d.Signal, Horizon: d.Horizon,
	}
	if d.Operation == forestall.PreProvision || d.Operation == forestall.Rollout {
		op.Environment, op.Node, op.Tier = d.Environment, d.Node, d.Tier
	}
	if vm, _ := s.Resource(d.Source); vm.VM.Domain != "" && d.Destination == "" && d.Node != "" {
		op.SourceNode, op.Environment, op.Node = vm.Node, d.Environment, d.Node
	}
	if d.Autonomy == forestall.Approve {
		op.State, op.Reason = forestall.AwaitingApproval, strings.TrimPrefix(d.Reason, approvalNeeded)
	}
	if g, ok := s.Group(d.Group); ok {
		op.Epoch = g.Epoch
		if to := pendingVersion(s, g); to != nil && d.Class == ClassSpecChanged {
			op.Rollout, op.Progress = PlainRollout(to.Artifact), &forestall.RolloutProgress{To: *to}
		}
		if len(g.Route.Endpoints) > 0 {
			op.Restore = &g.Route
		}
	}
	return op
}

// Plan returns a decision for every group, in order of priority and then ID. Each decision
// counts against the budgets and free slots of the following ones, so that all operations
// together stay within the limits.
func Plan(s fsm.State, v View, now time.Time) []forestall.Decision {
	var all []forestall.Decision
	for d := range Drafts(s, v, now) {
		all = append(all, d.Sealed())
	}
	return all
}

// Drafts is like Plan but yields drafts, for callers that store only some of the
// decisions.
func Drafts(s fsm.State, v View, now time.Time) iter.Seq[Draft] {
	return DraftsOf(s, v, s.GroupIDs(), now)
}

// DraftsOf is like Drafts for the given groups only. v must cover them and their
// dependent groups.
func DraftsOf(s fsm.State, v View, groups []forestall.GroupID, now time.Time) iter.Seq[Draft] {
	return func(yield func(Draft) bool) {
		c := newFleetTotals(s, v, now)
		for _, g := range c.byPriority(groups) {
			d := draft(c.snapshot(g))
			c.account(d.Decision)
			if !yield(d) {
				return
			}
		}
	}
}

// pct formats permille as percent: 865 is "86.5", 800 is "80".
func pct(permille int) string {
	return strings.TrimSuffix(fmt.Sprintf("%d.%d", permille/10, permille%10), ".0")
}
