package alerting

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/operation"
	"github.com/forestall/forestall/server/scheduler"
)

// Alert thresholds. See docs/troubleshooting.md.
const (
	stuckAfter  = 2 * time.Minute // and past what the step's own soak or deadline allows
	silentAfter = 15 * time.Second
	maxSkew     = 2 * time.Second // agents' evidence is believed as far ahead as this: consolidate.Skew
)

// settle is how long a new leader ends no alert: it has not yet heard what the
// one before had seen, and must not take its ignorance for the end.
const settle = silentAfter + evidence.TTL

// picture is all that alerts are made of.
type picture struct {
	state        fsm.State
	view         scheduler.View
	decisions    []forestall.Decision // newest of each group
	routes       []forestall.RouteFault
	clocks       map[forestall.ServerID]time.Duration // ahead of the leader's, as far as that is beyond doubt
	leader       forestall.ServerID
	quorumAtRisk bool
	host         func(forestall.NodeID, time.Time) *forestall.HostReport
	flush        func(forestall.ResourceID) evidence.Flush // nil if no progress is known
	now          time.Time
}

// progress returns the flush progress of a standby. One that is no longer reported keeps
// its last value in the store, so old progress counts as unknown.
func (p picture) progress(id forestall.ResourceID) operation.Flush {
	if p.flush == nil {
		return operation.Flush{}
	}
	f := operation.Flush(p.flush(id))
	f.Flushing = f.Flushing && p.now.Sub(f.At) <= evidence.TTL
	return f
}

// alerts is what a human should know, from the same inputs as the planner.
func (p picture) alerts() []forestall.Alert {
	out := append(p.predictionAlerts(), p.environmentAlerts()...)
	add := func(name, severity string, about forestall.Alert, format string, args ...any) {
		about.Name, about.Severity, about.Summary = name, severity, fmt.Sprintf(format, args...)
		out = append(out, about)
	}
	const warning, critical = "warning", "critical"
	for _, d := range p.decisions {
		if op, ok := strings.CutPrefix(d.Class, "recommend-"); ok && pressing(forestall.OperationKind(op)) {
			add("Recommendation", warning, forestall.Alert{Group: d.Group, Subject: op}, "%s", d.Reason)
		}
	}
	for _, op := range p.state.RunningOperations() {
		about, until := forestall.Alert{Group: op.Group, Subject: string(op.ID)}, operation.StepDeadline(p.state, op)
		switch {
		case operation.AwaitsOperator(op, p.now):
			add("ApprovalWanted", warning, about, "%s of %s is waiting for approval: %s", op.Kind, op.Group, op.Reason)
		case !until.IsZero() && p.now.Sub(operation.StepStart(op)) > stuckAfter && p.now.After(until):
			add("OperationStuck", critical, about, "%s has been in step %s since %s; run forestall operation show %[1]s", op.ID, op.Step, operation.StepStart(op).UTC().Format(time.RFC3339))
		}
	}
	if groups := p.state.Recovering(); len(groups) > 0 {
		g, _ := p.state.Group(groups[0])
		next := "run forestall group accept " + string(groups[0])
		if left := p.state.Awaited(); len(left) > 0 {
			next = fsm.MissingInventories(left)
		}
		add("StateRecovered", critical, forestall.Alert{}, "%s: automation is suspended for %d groups, including %s; %s", g.Recovery.Cause, len(groups), groups[0], next)
	}
	for g := range p.state.Groups() {
		about := forestall.Alert{Group: g.Spec.ID}
		if why := p.down(g); why != "" {
			add(GroupDown, critical, about, "%s is down: %s", g.Spec.ID, why)
		}
		if floor := p.floorLost(g); floor > 0 {
			add(noStandbyReady, critical, about, "%s has no ready standby (required: %d)", g.Spec.ID, floor)
		}
		for _, r := range p.state.ResourcesOf(g.Spec.ID) {
			if by := p.view.Seen[r.ID].Glass; by != "" {
				add("GlassBroken", critical, about, "automation of %s is suspended after a break-glass promotion, until an operator chooses which writes to keep: %s", g.Spec.ID, by)
			}
		}
		if n := operation.Blocking(p.state, g, p.progress); n > 0 {
			add(writesWait, critical, about, "commits on %s are blocked: %s is waiting for synchronous standbys (%d missing)", g.Spec.ID, g.Sync.Writer, n)
		}
		if m := g.UnitMove; m != nil && p.state.ActiveOutside(g.Spec.ID, m.To) {
			add(unitApart, warning, about, "%s has not moved to %s with its dependent groups: %s", g.Spec.ID, m.To, m.Reason)
		}
	}
	for _, st := range p.state.Storms() {
		add("Storm", critical, forestall.Alert{Subject: string(st.Environment)}, "storm mode in %s: %s", st.Environment, st.Reason)
	}
	for n := range p.state.Nodes() {
		since := p.view.Since // a node that this leader never heard was silent from then on
		seen := p.view.Nodes[n.ID]
		if seen.Since.After(since) {
			since = seen.Since
		}
		if !seen.Connected && p.now.Sub(since) > silentAfter && !p.state.Parked(n.ID) {
			add("AgentSilent", warning, forestall.Alert{Node: n.ID, Subject: string(n.ID)}, "the agent on %s is not reporting", n.ID)
		}
	}
	for _, f := range p.routes {
		if _, ok := p.state.Group(f.Group); ok {
			add("RouteNotServed", critical, forestall.Alert{Group: f.Group, Node: f.Node, Subject: string(f.Node)}, "%s cannot serve the route of %s: %s", f.Node, f.Group, f.Error)
		}
	}
	off := slices.DeleteFunc(slices.Sorted(maps.Keys(p.clocks)), func(id forestall.ServerID) bool { return p.clocks[id].Abs() <= maxSkew })
	if len(off) > 1 && 2*len(off) > len(p.clocks) { // rather than all of them it is we
		add("ClockOff", critical, forestall.Alert{Subject: string(p.leader)}, "the clock of leader %s differs from %d of %d other servers by more than %s; synchronize it with NTP", p.leader, len(off), len(p.clocks), maxSkew)
		off = nil
	}
	for _, id := range off {
		add("ClockOff", critical, forestall.Alert{Subject: string(id)}, "the clock of %s differs by %s from leader %s; synchronize it with NTP", id, p.clocks[id].Round(100*time.Millisecond), p.leader)
	}
	if p.quorumAtRisk {
		add("QuorumAtRisk", critical, forestall.Alert{}, "losing one more server would lose quorum and stop failovers")
	}
	return out
}

// The alerts that one operation may give cause for and the next one end.
const (
	GroupDown      = "GroupDown"
	noStandbyReady = "NoStandbyReady"
	unitApart      = "UnitApart"
	writesWait     = "WritesWait"
)

// lasts is for how long in a row an alert must be true before a human is told:
// between two operations of a group there is a moment in which none runs.
func lasts(name string) time.Duration {
	switch name {
	case GroupDown:
		return 3 * time.Second
	case noStandbyReady, writesWait:
		return evidence.TTL
	case failureNotAverted:
		return evidence.TTL
	case nodeAtRisk, seriesMissing:
		return 30 * time.Second
	case "DatacenterUnreachable", "FederationLeaderLost":
		return 10 * time.Second
	case unitApart:
		return 15 * time.Minute // the groups before it take their time to soak
	}
	return 0
}

// lasting are the current alerts that have been true for long enough, and since
// when each of them is true, by key. wait gives the times that depend on more than an alert's name.
func lasting(current []forestall.Alert, since map[string]time.Time, now time.Time, wait func(forestall.Alert) time.Duration) ([]forestall.Alert, map[string]time.Time) {
	var out []forestall.Alert
	still := map[string]time.Time{}
	for _, a := range current {
		from, known := since[a.Key()]
		if !known {
			from = now
		}
		if now.Sub(from) >= max(lasts(a.Name), wait(a)) {
			out, from = append(out, a), time.Time{} // a longer wait must not end an alert that is firing
		}
		still[a.Key()] = from
	}
	return out, still
}

// continueFiring marks the alerts that an earlier leader raised as having lasted long enough.
func continueFiring(since map[string]time.Time, kept []forestall.Alert) map[string]time.Time {
	if since == nil {
		since = map[string]time.Time{}
	}
	for _, a := range kept {
		if a.Ended.IsZero() {
			since[a.Key()] = time.Time{}
		}
	}
	return since
}

// pressing reports that a human is told when k is recommended. The rest is
// housekeeping, which may wait for ever: explain shows it.
func pressing(k forestall.OperationKind) bool {
	return k == forestall.PreProvision || k == forestall.Switchover || k == forestall.Failover || k == forestall.Restart || k == forestall.Migrate || k == forestall.Remedy
}

// down says why nothing carries the work of g, or nothing. Neither autonomy nor
// prediction matter: whoever is not allowed to mend it must be told all the more.
// What nobody sees is unknown, which is another alert (rule 7).
func (p picture) down(g forestall.Group) string {
	if g.Deleting {
		return ""
	}
	var bad []string
	for _, r := range p.state.ResourcesOf(g.Spec.ID) {
		if !r.IsActive() {
			continue
		}
		seen := p.view.Seen[r.ID]
		_, held := p.state.HoldAt(p.now, forestall.Maintenance, g.Spec.ID, r.ID)
		switch {
		case held:
			return ""
		case r.Health == forestall.HealthFailed:
			bad = append(bad, fmt.Sprintf("%s failed: %s", r.ID, r.Reason))
		case seen.Unreachable && seen.Commits && slices.Contains(seen.FailingFrom, r.Node):
			bad = append(bad, fmt.Sprintf("%s can commit, but its probes fail on its own host too; check its connection limit and load", r.ID))
		case seen.Unreachable:
			bad = append(bad, fmt.Sprintf("%s is unreachable from other hosts; check the network and firewall of %s", r.ID, r.Node))
		case len(seen.FailingFrom) > 0 && len(seen.PassingFrom) == 0 && p.now.Sub(seen.At) <= evidence.TTL:
			bad = append(bad, fmt.Sprintf("all probes of %s fail", r.ID))
		default:
			return ""
		}
	}
	if p.provided(g) && !p.fires(GroupDown, g) {
		return ""
	}
	switch {
	case bad != nil:
	case len(g.Route.Endpoints) > 0:
		return "it has no active instance"
	case g.Spec.WithDefaults().Policy.Autonomy == forestall.Observe: // nobody is to place it
		return ""
	default:
		return "no instance has started yet"
	}
	return strings.Join(bad, "; ")
}

// mendWithin is for how long an operation that brings the work back is waited
// for without a word.
const mendWithin = 10 * time.Second

// provided reports that an operation is about to have the work of g carried: its
// first placement, of which nobody can miss anything yet, or a quick repair.
func (p picture) provided(g forestall.Group) bool {
	op, ok := p.running(g)
	switch {
	case !ok:
		return false
	case op.Kind == forestall.PreProvision:
		return len(g.Route.Endpoints) == 0
	}
	return (op.Kind == forestall.Restart || moves(op.Kind)) && p.now.Sub(op.CreatedAt) < mendWithin
}

// moves reports that k makes a carrier of a standby.
func moves(k forestall.OperationKind) bool {
	return k == forestall.Switchover || k == forestall.Failover || k == forestall.Failback || k == forestall.Migrate
}

// floorLost is how many standbys g wants at all times, while none of them is
// ready; 0 also while an operation provides or uses the one there is.
func (p picture) floorLost(g forestall.Group) int {
	floor := 0
	for _, r := range g.Spec.Standbys {
		if r.When.Always {
			floor = max(floor, 1, r.Count) // the rules are alternatives
		}
	}
	// A new leader has heard of no readiness yet.
	if g.Deleting || p.now.Sub(p.view.Since) < evidence.TTL {
		return 0
	}
	for _, r := range p.state.ResourcesOf(g.Spec.ID) {
		if seen := p.view.Seen[r.ID]; r.Role == forestall.RoleStandby && (seen.Ready || seen.Running == "yes" && p.state.Successor(r, seen.Flushing)) {
			return 0
		}
	}
	op, ok := p.running(g)
	if ok && !p.fires(noStandbyReady, g) && (op.Kind == forestall.PreProvision || moves(op.Kind)) {
		return 0
	}
	return floor
}

// running is the operation that g is in; a proposal is none yet.
func (p picture) running(g forestall.Group) (forestall.Operation, bool) {
	op, ok := p.state.Operation(g.Operation)
	return op, ok && !op.State.Final() && op.State != forestall.AwaitingApproval
}

// fires reports whether a human was told: an operation that sets out to mend it
// is no end of it.
func (p picture) fires(name string, g forestall.Group) bool {
	a, known := p.state.Alert(forestall.Alert{Name: name, Group: g.Spec.ID}.Key())
	return known && a.Ended.IsZero()
}
