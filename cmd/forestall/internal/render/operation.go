package render

import (
	"fmt"
	"io"
	"slices"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

const OperationHeader = "OPERATION KIND GROUP SOURCE DESTINATION STATE STEP AGE BY"

func OperationRow(o *forestallpb.Operation) []string {
	return []string{o.GetId(), o.GetKind(), o.GetGroup(), o.GetSource(), o.GetDestination() + format.If(o.GetSourceNode() != "", "node "+o.GetNode()), o.GetState(), o.GetStep(), format.Age(o.GetCreatedAt()), o.GetRequestedBy()}
}

func Operation(w io.Writer, o *forestallpb.Operation) {
	OperationSummary(w, o)
	for _, s := range o.GetSteps() {
		fmt.Fprintln(w, StepLine(s))
	}
}

func OperationSummary(w io.Writer, o *forestallpb.Operation) {
	back := ""
	if o.GetNoReturn() && o.GetEndedAt() == nil {
		back = "past the point of no return; it can no longer be rolled back"
	}
	format.Facts(w, "operation", o.GetId(), "kind", o.GetKind(), "group", o.GetGroup(), "from", o.GetSource(), "to", o.GetDestination(), "nodes", format.If(o.GetSourceNode() != "", o.GetSourceNode()+" -> "+o.GetNode()),
		"state", o.GetState(), "reason", o.GetReason(), "requested by", o.GetRequestedBy(), "approved by", o.GetApprovedBy(), "epoch", format.Number(o.GetEpoch()),
		"", back, "to cancel", CancelCommand(o), "to approve", format.If(o.GetState() == string(forestall.AwaitingApproval), "forestall operation approve "+o.GetId()),
		"error", o.GetError(), "outcome", outcome(o.GetOutcome()))
}

// CancelCommand is the command that ends o and undoes it; empty when none can.
func CancelCommand(o *forestallpb.Operation) string {
	switch {
	case o.GetNoReturn() || o.GetState() != string(forestall.Running) && o.GetState() != string(forestall.AwaitingApproval):
		return ""
	case o.GetKind() == string(forestall.Rollout):
		return "forestall rollout abort " + o.GetGroup()
	default:
		return "forestall operation cancel " + o.GetId()
	}
}

// outcome says what became of a prediction; empty while nobody knows.
func outcome(o *forestallpb.Outcome) string {
	if o == nil {
		return ""
	}
	return o.GetLabel() + ": " + o.GetReason()
}

// StepLine is one step: ended ones with their duration and what was seen.
func StepLine(s *forestallpb.StepRecord) string {
	if s.GetEnded() == nil {
		return fmt.Sprintf("  … %s", s.GetName())
	}
	line := fmt.Sprintf("  • %-18s %8s", s.GetName(), s.GetEnded().AsTime().Sub(s.GetBegan().AsTime()).Truncate(1e6))
	if s.GetMessage() != "" {
		line += "  " + s.GetMessage()
	}
	return line
}

// RevertHint says how the newest planned move is taken back; empty where there was none,
// or what it came from is gone.
func RevertHint(r *forestallpb.GetGroupResponse) string {
	id := r.GetGroup().GetSpec().GetId()
	for _, o := range r.GetOperations() {
		kind := forestall.OperationKind(o.GetKind())
		switch {
		case o.GetEndedAt() == nil && (kind == forestall.Switchover || kind == forestall.Failback || kind == forestall.Rollout || kind == forestall.Failover):
			return "" // it says itself how it is stopped
		case o.GetState() != string(forestall.Succeeded):
			continue
		case kind == forestall.Failover:
			return ""
		case kind != forestall.Switchover && kind != forestall.Failback && kind != forestall.Rollout:
			continue
		}
		all := r.GetGroup().GetResources()
		i := slices.IndexFunc(all, func(m *forestallpb.Resource) bool { return m.GetId() == o.GetSource() })
		if i < 0 {
			return ""
		}
		how := "forestall rollout undo " + id
		if there := all[i].GetEnvironment(); kind != forestall.Rollout {
			standby := slices.IndexFunc(all, func(m *forestallpb.Resource) bool {
				return m.GetRole() == string(forestall.RoleStandby) && m.GetEnvironment() == there
			})
			if how = "forestall group switchover " + id; standby >= 0 {
				how += " --to " + all[standby].GetId()
			} else { // what had the work is in quarantine, as it was
				how = "forestall group standby add " + id + " --environment " + there + ", then " + how
			}
		}
		return fmt.Sprintf("to revert %s: %s", o.GetId(), how)
	}
	return ""
}

// LastError is what the newest operation says went wrong; operations are newest first.
func LastError(operations []*forestallpb.Operation) string {
	if len(operations) == 0 || operations[0].GetError() == "" {
		return ""
	}
	o := operations[0]
	return fmt.Sprintf("%s %s: %s", o.GetKind(), o.GetState(), o.GetError())
}
