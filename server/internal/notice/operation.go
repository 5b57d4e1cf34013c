package notice

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/diagnosis"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/scheduler"
)

// pastTense lists the kinds of operation that get a notice.
var pastTense = map[forestall.OperationKind]string{
	forestall.Failover: "failed over", forestall.Switchover: "switched over", forestall.Failback: "failed back",
	forestall.Migrate: "migrated", forestall.Restart: "restarted",
}

// Wanted reports whether op gets a notice. A cancelled operation has changed nothing. The addition
// of an instance for the load has the notice of its scaling, and gets another only if it fails. Of the
// failed attempts to end one outage, only the first gets a notice.
func Wanted(s fsm.State, op forestall.Operation) bool {
	switch {
	case op.RequestedBy != fsm.ActorPlanner, !op.State.Final(), op.State == forestall.Cancelled:
		return false
	case s.AddsForLoad(op):
		return op.State != forestall.Succeeded
	case op.State != forestall.Succeeded && firstAttempt(s, op).ID != op.ID:
		return false
	}
	return pastTense[op.Kind] != ""
}

// firstAttempt returns the failover that left the group of op without an active instance, if op is a further
// attempt to activate one. Otherwise it returns op.
func firstAttempt(s fsm.State, op forestall.Operation) forestall.Operation {
	first := op
	if op.Kind != forestall.Failover || op.Source != "" {
		return op
	}
	for earlier := range s.History(op.Group) {
		switch {
		case earlier.ID == op.ID:
			return first
		case earlier.Kind != forestall.Failover:
		case earlier.State == forestall.Succeeded:
			first = op
		case earlier.Source != "":
			first = earlier
		}
	}
	return op
}

// ended is a finished operation, with what the planner saw when it started it.
type ended struct {
	forestall.Operation
	can                 forestall.Capabilities
	source, destination forestall.Resource
}

// OfOperation returns the notice of an operation for which Wanted is true. AddDowntime completes it.
func OfOperation(s fsm.State, op forestall.Operation) Notice {
	e := read(s, op)
	n := Notice{
		ID: string(op.ID), At: op.EndedAt, Action: string(op.Kind), Result: string(op.State), Group: op.Group, Operation: op.ID,
		From: string(cmp.Or(op.SourceNode, e.source.Node)), To: string(cmp.Or(e.destination.Node, op.Node)), Reason: op.Reason, Error: op.Error,
	}
	if d, ok := s.Decision(op.Decision); ok {
		if cause, ok := diagnosis.CauseOf(&d); ok {
			n.Reason = cause.Sentence(d.At)
		}
	}
	switch {
	case s.AddsForLoad(op):
		n.Action, n.From, n.Severity, n.DataLoss = Scale, "", Warning, None
		n.Summary = fmt.Sprintf("%s could not add an instance for its load", op.Group)
		n.setDowntime(0, None)
		return n
	case op.Relocates():
		n.To = string(op.Node)
	case op.Kind == forestall.Restart:
		n.To = n.From
	}
	if op.Escalated {
		n.Reason += "; an instance failed during the move, which continued as a failover"
	}
	if op.ApprovedBy != "" {
		n.Reason += " (approved by " + op.ApprovedBy + ")"
	}
	n.Summary = e.summary(n.From, n.To)
	n.DataLoss, n.DataLossDetail = e.loss()
	switch {
	case op.State == forestall.FailedOperation, n.DataLoss == Possible:
		n.Severity = Critical
	case op.State == forestall.Undone, e.repairs():
		n.Severity = Warning
	default:
		n.Severity = Info
	}
	return n
}

func read(s fsm.State, op forestall.Operation) ended {
	g, _ := s.Group(op.Group)
	d, _ := s.Decision(op.Decision)
	if op.Destination == op.Source && op.State == forestall.FailedOperation { // the fallback to the source has failed too
		op.Destination = cmp.Or(d.Destination, op.Destination)
	}
	e := ended{Operation: op, can: g.Spec.WithDefaults().Capabilities()}
	e.source, _ = s.Resource(op.Source)
	e.destination, _ = s.Resource(op.Destination)
	var then scheduler.Snapshot
	if json.Unmarshal(d.Snapshot, &then) != nil {
		return e
	}
	if before := then.Spec.Capabilities(); facts.LeastLoss(&before) > facts.LeastLoss(&e.can) { // the spec has changed since
		e.can = before
	}
	for _, m := range then.Members {
		switch m.ID {
		case op.Source:
			e.source = m.Resource
		case op.Destination:
			e.destination = m.Resource
		}
	}
	return e
}

// repairs reports whether the operation responded to a failure.
func (e ended) repairs() bool { return e.Kind == forestall.Failover || e.Kind == forestall.Restart }

func (e ended) summary(from, to string) string {
	var where string
	if e.Kind == forestall.Restart {
		from, to = "", ""
		where = " on " + string(cmp.Or(e.source.Node, "its host"))
	}
	if from != "" {
		where += " from " + from
	}
	if to != "" {
		where += " to " + to
	}
	switch e.State {
	case forestall.Succeeded:
		return fmt.Sprintf("%s %s%s", e.Group, pastTense[e.Kind], where)
	case forestall.Undone:
		return fmt.Sprintf("the %s of %s%s was rolled back", problem.Noun(e.Kind), e.Group, where)
	}
	return fmt.Sprintf("the %s of %s%s failed", problem.Noun(e.Kind), e.Group, where)
}

// verb returns the name of a step without its number and attempt.
func verb(step forestall.StepRecord) string {
	if i := strings.IndexAny(step.Name, "-."); i >= 0 {
		return step.Name[:i]
	}
	return step.Name
}

// firstStep returns the position of the first step with one of the verbs, or -1.
func (e ended) firstStep(verbs ...string) int {
	return slices.IndexFunc(e.Steps, func(s forestall.StepRecord) bool { return slices.Contains(verbs, verb(s)) })
}

// abandonedPromotion reports whether a destination was fenced after its promotion had begun.
func (e ended) abandonedPromotion() bool {
	i := e.firstStep("activate")
	return i >= 0 && slices.ContainsFunc(e.Steps[i:], func(s forestall.StepRecord) bool { return verb(s) == "fence" })
}

// loss returns the worst that the operation's guards have allowed. An automatic failover never
// accepts more than facts.LeastLoss.
func (e ended) loss() (kind, detail string) {
	asynchronous := facts.LeastLoss(&e.can) != facts.LossNone
	switch vm := e.can.Migration != nil; {
	case e.Kind == forestall.Migrate && e.State != forestall.FailedOperation:
		return None, "the guest kept running"
	case vm && e.Relocates() && e.repairs() && e.State == forestall.Succeeded:
		return Possible, "the guest booted again, and lost what it had not written to its disks"
	case vm:
		return Unknown, "if the guest booted again, it lost what it had not written to its disks"
	case !e.can.HoldsData:
		return Unknown, "Forestall does not manage the data of this group"
	case e.Kind == forestall.Restart && e.can.Volatile:
		return Possible, "it keeps no log of its writes, so those since its last snapshot are lost"
	case e.Kind == forestall.Restart && !e.can.Synchronous:
		return Possible, "writes that it had not yet flushed to its disk may be lost"
	case e.Kind == forestall.Restart && e.State == forestall.Succeeded:
		return None, "the same primary recovered from its own log"
	case e.Kind == forestall.Restart:
		return Unknown, "the primary has not recovered"
	case !e.NoReturn:
		return None, "no standby was promoted"
	case e.Manual != nil && e.Manual.AcceptDataLoss && !e.Final.Known():
		return Possible, "an operator accepted the loss of the writes that the new primary had not received"
	case e.abandonedPromotion() && (asynchronous || e.State != forestall.Succeeded):
		return Possible, "a standby failed during its promotion, and may have acknowledged writes that no other member has"
	case e.State != forestall.Succeeded:
		return Unknown, "the operation did not finish"
	case e.Final.Known() || e.Kind != forestall.Failover:
		return None, "the primary stopped cleanly, and the new one has all of its writes"
	case asynchronous:
		return Possible, fmt.Sprintf("replication is asynchronous, so the writes that %s had not received are lost", e.Destination)
	}
	return None, "replication is synchronous, and the new primary has every acknowledged write"
}
