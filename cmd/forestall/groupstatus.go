package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
	"github.com/forestall/forestall/internal/spec/specdiff"
)

// protection returns a group's protection state and its reason on one line.
func protection(p *forestallpb.Protection) string {
	label := map[forestall.ProtectionState]string{forestall.ProtectedManually: "manual failover only", forestall.Unprotected: "UNPROTECTED"}
	return format.If(p.GetState() != "", cmp.Or(label[forestall.ProtectionState(p.GetState())], p.GetState())+": "+p.GetReason())
}

// groupState returns the state of g, marked if it is only the last known one.
func groupState(g *forestallpb.Group) string {
	return g.GetState() + format.If(g.GetStale(), " (stale)")
}

func drawProtection(w io.Writer, p *forestallpb.Protection) {
	format.Facts(w, "protection", protection(p), "to fix", p.GetRemedy(), "warning", p.GetExposure())
}

// drawChanges lists the changed fields of a spec, and how each takes effect.
func drawChanges(w io.Writer, group string, changes []*forestallpb.SpecChange) {
	if len(changes) == 0 {
		return
	}
	effects := map[specdiff.Effect]string{
		specdiff.Live:    "takes effect immediately",
		specdiff.Reload:  "reloaded, or listed as pending by forestall group describe " + group,
		specdiff.Restart: "pending until you run forestall group restart " + group,
		specdiff.Replace: "applies to new resources; see forestall group describe " + group,
	}
	fmt.Fprintln(w, "changes:")
	for _, c := range changes {
		fmt.Fprintf(w, "  %s: %s -> %s (%s)\n", c.GetField(), cmp.Or(c.GetFrom(), "unset"), cmp.Or(c.GetTo(), "unset"), cmp.Or(effects[specdiff.Effect(c.GetEffect())], c.GetEffect()))
	}
}

// drawPending lists the parts of the spec that are not in effect on resources.
func drawPending(w io.Writer, resources ...*forestallpb.Resource) {
	var rows [][]string
	next := ""
	for _, r := range resources {
		if err := r.GetConfig().GetError(); err != "" {
			rows = append(rows, []string{r.GetId(), "", "REJECTED: " + strings.ReplaceAll(err, "\n", "; ")})
			next = "to fix: correct the spec or the file and apply it again; the previous configuration stays in effect\n"
		}
		for _, p := range r.GetConfig().GetPending() {
			rows = append(rows, []string{r.GetId(), p.GetField(), p.GetDetail() + format.If(p.GetPrimaryFirst(), " (the primary restarts first)")})
		}
		if r.GetConfigStatus() == string(specdiff.PendingRestart) {
			next = cmp.Or(next, "to apply: forestall group restart "+r.GetGroup()+"\n")
		}
	}
	if rows != nil {
		fmt.Fprintln(w, "\npending changes")
		format.Table(w, "RESOURCE FIELD CHANGE", rows)
		fmt.Fprint(w, next)
	}
}

// unconfirmed names the resources whose agents have not loaded the group's current spec.
func unconfirmed(g *forestallpb.Group) string {
	var names []string
	for _, r := range g.GetResources() {
		if r.GetConfigStatus() == string(specdiff.Applying) {
			names = append(names, r.GetId()+" on "+r.GetNode())
		}
	}
	return format.If(names != nil, "the spec is not yet loaded by "+strings.Join(names, ", "))
}

// rejected returns the first reload error among the group's resources.
func rejected(g *forestallpb.Group) string {
	for _, r := range g.GetResources() {
		if err := r.GetConfig().GetError(); err != "" {
			return r.GetId() + " rejected the configuration: " + err
		}
	}
	return ""
}

// drawReplication shows the replication status of database resources.
func drawReplication(w io.Writer, resources ...*forestallpb.Resource) {
	if !slices.ContainsFunc(resources, func(r *forestallpb.Resource) bool { return r.GetReplication() != nil }) {
		return
	}
	var rows [][]string
	for _, r := range resources {
		x, lag := r.GetReplication(), ""
		if x.GetRole() == "replica" {
			lag = size(x.GetLagBytes()) + format.If(x.GetLag() != nil, ", "+format.ProtoDuration(x.GetLag()))
		}
		pending := format.If(r.GetConfig() != nil, format.YesNo(r.GetConfigStatus() == string(specdiff.PendingRestart)))
		rows = append(rows, []string{r.GetId(), r.GetNode(), cmp.Or(x.GetRole(), "unknown"), format.If(x.GetLsn() != "", fmt.Sprint(x.GetTimeline())), x.GetLsn(), lag, x.GetSyncState(), pending})
	}
	fmt.Fprintln(w, "\nreplication")
	format.Table(w, "RESOURCE NODE ROLE TIMELINE LSN LAG SYNC PENDING-RESTART", rows)
}

func size(bytes int64) string {
	switch {
	case bytes >= 1<<20:
		return fmt.Sprintf("%.1f MiB", float64(bytes)/(1<<20))
	case bytes >= 1<<10:
		return fmt.Sprintf("%.1f KiB", float64(bytes)/(1<<10))
	}
	return fmt.Sprintf("%d B", bytes)
}

// headline returns the most important fact about a group now, and the remedy if there is
// one. d is the planner's current decision, and running the group's operation or nil.
func headline(g *forestallpb.Group, d *forestallpb.Decision, running *forestallpb.GetOperationResponse) (fact, remedy string) {
	id, p := g.GetSpec().GetId(), g.GetProtection()
	state := id + " is " + g.GetState()
	if !slices.ContainsFunc(g.GetResources(), query.IsActive) {
		state = id + " has no active instance"
	}
	active := g.GetState() == string(forestall.Active)
	exposed := p != nil && p.GetState() != string(forestall.Protected)
	switch o := running.GetOperation(); {
	case o.GetState() == string(forestall.AwaitingApproval):
		return fmt.Sprintf("%s; a %s is waiting for approval: %s", state, o.GetKind(), o.GetReason()), "forestall operation approve " + o.GetId()
	case o != nil && o.GetEndedAt() == nil:
		return fmt.Sprintf("%s; a %s is at step %s: %s", state, o.GetKind(), o.GetStep(), cmp.Or(running.GetWaiting(), o.GetReason())), ""
	case recommended(d) != "":
		return state + "; " + d.GetReason(), recommended(d)
	case !active && strings.HasPrefix(d.GetClass(), "failed"), !active && len(g.GetRoute().GetEndpoints()) == 0:
		return state + "; " + d.GetReason(), ""
	case !active && exposed: // the failure may not be confirmed yet
		return state + " and cannot fail over automatically: " + p.GetReason(), p.GetRemedy()
	case len(g.GetRouteFaults()) > 0:
		f := g.GetRouteFaults()[0]
		return fmt.Sprintf("%s, but node %s cannot serve its route: %s", state, f.GetNode(), f.GetError()), ""
	case !query.IsRoutine(d) && (d.GetClass() != "drill" || !exposed && g.GetConfigStatus() == string(specdiff.Applied)):
		return state + "; " + d.GetReason(), ""
	case rejected(g) != "":
		return state + ", but " + rejected(g), "correct the spec or the file and apply it again"
	case exposed:
		return state + "; " + protection(p), p.GetRemedy()
	case g.GetConfigStatus() == string(specdiff.PendingRestart):
		return state + "; configuration changes are pending a restart", "forestall group restart " + id
	case !active:
		return state + "; no move is planned: " + d.GetReason(), ""
	}
	return state + format.If(p != nil, " and protected") + "; no action is needed", ""
}
