// Package render draws the API objects that several commands show, such as decisions, scores,
// operations and resources. It makes no API calls.
package render

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
)

// RecommendedCommand returns the command that carries out d, if d is a recommendation.
func RecommendedCommand(d *forestallpb.Decision) string {
	op, ok := strings.CutPrefix(d.GetClass(), "recommend-")
	what := ""
	switch forestall.OperationKind(op) {
	case forestall.Deprovision:
		what = d.GetDestination()
	case forestall.Remedy:
		what = "--signal " + d.GetSignal() + " --from " + d.GetSource()
	case forestall.PreProvision:
		what = "--environment " + d.GetEnvironment()
	}
	return format.If(ok, AdvisedCommand(op, d.GetGroup(), what))
}

// action is what a decision does, in words.
func action(d *forestallpb.Decision) string {
	switch {
	case d.GetOperation() == "":
		return "wait"
	case d.GetDestination() != "" && d.GetSource() == "":
		return fmt.Sprintf("%s to %s", d.GetOperation(), d.GetDestination())
	case d.GetDestination() != "":
		return fmt.Sprintf("%s %s -> %s", d.GetOperation(), d.GetSource(), d.GetDestination())
	case d.GetSource() != "" && d.GetNode() != "":
		return fmt.Sprintf("%s %s to node %s", d.GetOperation(), d.GetSource(), d.GetNode())
	case d.GetEnvironment() != "":
		return fmt.Sprintf("%s in %s", d.GetOperation(), d.GetEnvironment())
	default:
		return fmt.Sprintf("%s %s", d.GetOperation(), d.GetSource())
	}
}

// Decision shows what was chosen, why, and each guard with what lifts it.
func Decision(w io.Writer, style format.Style, d *forestallpb.Decision) {
	weigh := ""
	if d.GetBenefit() != 0 || d.GetCost() != 0 {
		weigh = format.Decimal(d.GetBenefit()) + " expected, against a cost of " + format.Decimal(d.GetCost())
	}
	waited := ""
	if d.GetWaited() > 0 {
		waited = fmt.Sprintf("for %s, %s", format.Age(d.GetAt()), format.Count(d.GetWaited(), "evaluation"))
	}
	autonomy := d.GetAutonomy()
	if d.GetClass() == forestall.ClassManual { // a person's word stands above it
		autonomy = ""
	}
	format.Facts(w, "group", d.GetGroup(), "decision", d.GetId(), "at", format.Timestamp(d.GetAt()), "action", action(d), "reason", d.GetReason(),
		"autonomy", autonomy, "benefit", weigh, "unchanged", waited, "outcome", outcome(d.GetOutcome()), "planner", d.GetPlanner())
	if command := RecommendedCommand(d); command != "" {
		fmt.Fprintln(w, "to do this, run: "+command)
	}
	if len(d.GetGuards()) == 0 {
		return
	}
	asOf := ""
	if at := d.GetAt(); at != nil && time.Since(at.AsTime()) > 5*time.Second { // what they saw is not what is
		asOf = ", as of " + format.Timestamp(at)
	}
	fmt.Fprintln(w, "guards"+format.If(query.IsRoutine(d), " of a predictive move (none is needed)")+asOf)
	var rows [][]string
	for _, g := range d.GetGuards() {
		limit, lifts := " ", " "
		if g.GetLimit() != "" {
			limit = "required: " + g.GetLimit()
		}
		if !g.GetOk() && g.GetLifts() != "" {
			lifts = "to unblock: " + g.GetLifts()
		}
		rows = append(rows, []string{"  " + style.Mark(g.GetOk()) + " " + g.GetName(), g.GetValue(), limit, lifts})
	}
	format.Table(w, "", rows)
}

// AdvisedCommand is the command that does what the planner recommends; what is of a
// standby, which the command must name.
func AdvisedCommand(kind, group, what string) string {
	if what == "" && (kind == string(forestall.Deprovision) || kind == string(forestall.PreProvision)) {
		return "forestall explain " + group + " (it shows the command)"
	}
	return strings.TrimSpace(StartCommand(kind, group) + " " + what)
}

// StandbyKinds maps a verb to the operation that it starts.
var StandbyKinds = map[string]string{"add": "pre-provision", "remove": "deprovision"}

// StartCommand is the command that starts an operation of kind by hand.
func StartCommand(kind, group string) string {
	for verb, k := range StandbyKinds {
		if k == kind {
			kind = "standby " + verb
		}
	}
	return "forestall group " + kind + " " + group
}
