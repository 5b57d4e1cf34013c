package diagnosis

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/verdict"
	"github.com/forestall/forestall/server/operation"
	"github.com/forestall/forestall/server/scheduler"
)

type step = forestallpb.NextStep

const (
	maxSteps = 3
	// slowStep is how much longer than the tolerance a step of a repair may take before an operator should look.
	slowStep = 10 * time.Second
	// repeatAfter is how long a planned restart that has not ended a fault is not advised again.
	repeatAfter = 10 * time.Minute
)

// Repair tells an operator what to do about the faults of g, up to the first step that has a command. It returns ""
// if there is nothing to do. It needs none of in.Evidence, in.Alerts and in.Traffic.
func Repair(in Input, g forestall.Group) string {
	var texts []string
	for _, s := range examine(in, g).nextSteps() {
		if texts = append(texts, s.GetText()); s.GetCommand() != "" {
			return fmt.Sprintf("%s (run %s)", strings.Join(texts, ", or "), s.GetCommand())
		}
	}
	return strings.Join(texts, ", or ")
}

// nextSteps answers the fourth question.
func (k *group) nextSteps() []*step {
	var all []*step
	switch {
	case k.awaitsOperator():
		all = append(all, k.approve())
	case k.Recovery != nil:
		all = append(all, &step{Text: "check what runs, and accept it to resume automation", Command: "forestall group accept " + string(k.id)})
	case k.failure != nil:
		all = k.afterFailedStart()
	case k.op.ID != "" && k.op.Kind != forestall.Drill && k.op.Kind != forestall.Rollout && !k.predatesFault():
		if h, _, held := operation.Hold(k.State, k.op, k.Now); held && !fsm.Migrating(k.op) {
			all = append(all, endHold(h))
		} else if k.Now.Sub(operation.StepStart(k.op)) > k.Spec.Tolerance()+slowStep && k.Down() {
			if k.op.Kind == forestall.Restart && k.op.Step == operation.StepVerify { // it has not helped, and a failover need not wait for it
				all = slices.DeleteFunc(k.repairs(), func(s *step) bool { return s.GetAction() != string(forestall.Failover) })
			}
			all = append(all, describeOperation("see why the "+problem.Noun(k.op.Kind)+" is waiting", k.op.ID))
		}
	case k.Cause.Kind == problem.DependencyDown:
		id := k.Cause.Subject
		all = append(all, &step{Text: k.Cause.Advice(), Command: "forestall group describe " + id, Action: "describe", Subject: id})
	case k.Cause.AtLimit():
		all = append(all, k.stopCulprit())
	case cmp.Or(k.Cause, k.Overload).Kind == problem.Overloaded && (k.Cause.Kind != "" || !k.Down()):
		all = append(all, &step{Text: k.Overload.Advice()})
	case k.Cause.Kind != "":
		all = append(all, k.readLog(k.Cause.Advice(), ""))
	case k.Unrouted && !k.Down():
		all = append(all, &step{Text: k.Routes[0].Advice()})
	case len(k.Faults) > 0 && k.Faults[0].Kind == problem.FailedRequests:
		all = append(k.limitSteps(), k.readLog(k.Faults[0].Advice(), ""))
	case len(k.Faults) > 0 && !k.Faults[0].Own():
		all = append(k.limitSteps(), k.repairs()...)
	case len(k.Faults) > 0:
		all = k.repairs()
	case len(k.risks) > 0:
		all = k.preventions()
	}
	if len(all) == 0 && k.op.ID == "" {
		all = k.housekeeping()
	}
	if k.loop != nil && !slices.ContainsFunc(all, func(s *step) bool { return s.GetAction() == "logs" }) {
		all = append(all, k.readLog(k.loop.Advice(), ""))
	}
	return all[:min(len(all), maxSteps)]
}

// predatesFault reports whether the running operation is upkeep from before the current fault, which a repair replaces.
func (k *group) predatesFault() bool {
	return !verdict.Interrupts(k.op.Kind) && len(k.Members) > 0 && k.op.CreatedAt.Before(k.Since)
}

// afterFailedStart returns the steps if an instance could not be started. A repair of another kind comes first.
func (k *group) afterFailedStart() []*step {
	const text = "fix what keeps it from starting"
	fix := k.readLog(text+"; its log should show that", k.failure.Subject)
	r, kept := k.State.Resource(forestall.ResourceID(k.failure.Subject))
	if kept && !k.View.Nodes[r.Node].Connected && len(k.Faults) > 0 { // its log cannot be read
		return k.repairs()
	}
	if !kept { // nor is its log
		fix = &step{Text: text + "; the details have the full error", Command: "forestall group describe " + string(k.id) + " --verbose"}
	}
	var repairs []*step
	if k.op.ID == "" && len(k.Faults) > 0 {
		repairs = slices.DeleteFunc(k.repairs(), func(s *step) bool { return s.GetAction() == "logs" })
	}
	others := []string{string(forestall.Failover), string(forestall.Switchover)}
	switch {
	case len(repairs) > 0 && slices.Contains(others, repairs[0].GetAction()) && k.failedStart.Kind != forestall.Failover:
		return slices.Insert(repairs, 1, fix)
	case k.retries():
		return []*step{fix}
	}
	return append([]*step{fix}, repairs...)
}

func (k *group) approve() *step {
	id := string(k.op.ID)
	s := &step{Text: "approve the " + problem.Noun(k.op.Kind), Command: "forestall operation approve " + id, Action: "approve", Subject: id}
	if k.op.Kind == forestall.Rollout && k.op.State == forestall.Running {
		s.Text = "continue the rollout, or end it with forestall rollout abort " + string(k.id)
	}
	return s
}

func describeOperation(text string, id forestall.OperationID) *step {
	return &step{Text: text, Command: "forestall operation describe " + string(id), Action: "describe", Subject: string(id)}
}

// readLog returns the step that shows the log of a resource, or of the group. Only an agent that reports can send it.
func (k *group) readLog(text, resource string) *step {
	if r, exists := k.State.Resource(forestall.ResourceID(resource)); exists && !k.View.Nodes[r.Node].Connected {
		return &step{Text: problem.Problem{Kind: problem.Unreachable, Node: string(r.Node)}.Advice()}
	}
	return &step{Text: text, Command: "forestall logs " + string(k.id), Action: "logs", Subject: resource}
}

// try returns the planner's decision on an operator's request, and whether it would be accepted. An operator may
// override that the destination is not ready, but is not told to.
func (k *group) try(request scheduler.Request) (d forestall.Decision, ok bool) {
	for op := range k.State.History(k.id) {
		if op.Kind == forestall.RollingRestart && op.Kind == request.Kind && op.Source == request.Source && k.Now.Sub(op.EndedAt) < repeatAfter {
			return d, false
		}
	}
	request.By, request.Reason = "an operator", "diagnosis"
	d = scheduler.Decide(scheduler.NewRequestSnapshot(k.State, k.View, k.Group, k.Now, request))
	unready := slices.ContainsFunc(d.Guards, func(g forestall.Guard) bool { return g.Name == "destination-ready" && !g.OK })
	return d, scheduler.Binding(d) == nil && !unready
}

// start returns the step that starts the operation which d has accepted.
func (k *group) start(kind forestall.OperationKind, d *forestall.Decision) *step {
	s := &step{Command: problem.StartCommand(kind, k.id), Action: string(kind), Subject: string(d.Source)}
	switch to := cmp.Or(string(d.Destination), string(d.Node)); kind {
	case forestall.Failover:
		if s.Text = "fail over to " + to; k.Spec.WithDefaults().Capabilities().Sync.Standbys > 0 { // the guard has proven it
			s.Text += ", which has every acknowledged write"
		}
	case forestall.Switchover:
		s.Text = "switch over to " + to
	case forestall.Migrate:
		s.Text = "migrate " + string(d.Source) + " to " + to
	default:
		s.Text, s.Action = "restart "+string(d.Source), string(forestall.Restart)
	}
	if d.Source != "" && (len(k.Members) > 1 || kind == forestall.RollingRestart) {
		s.Command += " --from " + string(d.Source)
	}
	return s
}

// recommendation returns the step that carries out the planner's recommendation.
func (k *group) recommendation() *step {
	kind := problem.Recommended(&k.Decision)
	s := &step{Text: "start " + Describe(Planned(&k.Decision)), Command: problem.RecommendedCommand(&k.Decision), Action: string(kind)}
	if kind == forestall.PreProvision {
		s.Text = "add a standby" + problem.Prefixed(" in ", string(k.Decision.Environment))
		if k.troubled() {
			s.Text += ", and then move the group to it"
		}
	}
	return s
}

// unblock returns the step that lets a guard pass.
func (k *group) unblock(g *forestall.Guard) *step {
	if h, held := k.hold(); held && g.Name == "hold" {
		return endHold(h)
	}
	return &step{Text: g.Lifts, Guard: g.Name}
}

// hold returns the kill switch, maintenance or pause that keeps the planner from repairing the group.
func (k *group) hold() (h forestall.Hold, held bool) {
	source := k.Decision.Source
	if len(k.Faults) > 0 {
		source = forestall.ResourceID(k.Faults[0].Subject)
	}
	for _, mode := range []forestall.Mode{forestall.Kill, forestall.Maintenance, forestall.Pause} {
		if h, held = k.State.HoldAt(k.Now, mode, k.id, source); held {
			break
		}
	}
	return h, held
}

func endHold(h forestall.Hold) *step {
	verb := strings.Replace(string(h.Mode), string(forestall.Kill), "kill-switch", 1)
	return &step{
		Text: "end the " + strings.ReplaceAll(verb, "-", " ") + ", so that Forestall can act", Guard: "hold",
		Command: strings.TrimSpace(fmt.Sprintf("forestall %s off %s %s", verb, h.Scope, h.Name)),
	}
}

// preventions returns the steps for a forecast failure.
func (k *group) preventions() (all []*step) {
	risk, blocker := k.risks[0], k.blocker()
	source := forestall.ResourceID(risk.Subject)
	switch {
	case problem.Recommended(&k.Decision) != "":
		all = append(all, k.recommendation())
	case k.Decision.Operation != "", k.Decision.Class == "prepared" && k.policy.Autonomy == forestall.Auto && k.standbyReady():
	case k.Decision.Class == "workload", blocker != nil && blocker.Name == "cause" && blocker.Value == "workload":
		if k.Spec.WriterPolicy == forestall.Multi {
			return []*step{{Text: "raise the limit, reduce the load or add instances"}}
		}
		return []*step{{Text: "raise the limit, or reduce the load or the data"}}
	case k.Decision.Class == "path", k.Decision.Class == "sensor":
		return []*step{{Text: "check the network and the telemetry of " + risk.Node}}
	case risk.When == nil && k.Now.Before(k.CoolDownUntil): // the score may still reflect the trouble that the last move has ended
	default:
		leaks := k.Spec.Kind == forestall.Service && risk.When != nil && (strings.HasPrefix(risk.Name, "memory.") || strings.HasPrefix(risk.Name, "files."))
		for _, kind := range []forestall.OperationKind{forestall.Switchover, forestall.RollingRestart} {
			if d, ok := k.try(scheduler.Request{Kind: kind, Source: source}); ok && (kind == forestall.Switchover || leaks) {
				all = append(all, k.start(kind, &d))
				break
			}
		}
		if blocker != nil {
			all = append(all, k.unblock(blocker))
		}
	}
	if risk.When != nil {
		all = append(all, &step{Text: "stop the growth, or raise the limit; the forecast names the culprit", Command: "forestall forecast " + string(k.id)})
	}
	return all
}

func (k *group) standbyReady() bool {
	return slices.ContainsFunc(k.resources, func(r forestall.Resource) bool {
		return r.Role == forestall.RoleStandby && k.View.Seen[r.ID].Ready
	})
}

// housekeeping returns the steps for a group whose active instances have neither a fault nor a risk.
func (k *group) housekeeping() (all []*step) {
	for _, r := range k.resources {
		if r.Repair.Remedy != "" && r.Phase != forestall.Retiring && !k.View.Seen[r.ID].Flushing { // one that replicates needs no rejoin
			all = append(all, &step{Text: r.Repair.Remedy, Subject: string(r.ID)})
		}
	}
	for _, fault := range k.standbyFaults() {
		if advice := fault.Advice(); advice != "" {
			all = append(all, &step{Text: advice})
		} else if k.Decision.Operation == "" && fault.Kind != problem.Recovering {
			id := forestall.ResourceID(strings.TrimPrefix(fault.Subject, "standby "))
			if d, ok := k.try(scheduler.Request{Kind: forestall.RollingRestart, Source: id}); ok && k.View.Seen[id].Stalled {
				all = append(all, k.start(forestall.RollingRestart, &d))
			}
			all = append(all, k.readLog("find the cause in the standby's log", string(id)))
		}
	}
	lacksStandby := k.commitsWait() || k.fires(noStandbyReady) || len(all) > 0
	switch blocker := k.blocker(); {
	case !lacksStandby:
	case problem.Recommended(&k.Decision) != "":
		all = slices.Insert(all, 0, k.recommendation())
	case blocker != nil && blocker.Name != "retry":
		all = append(all, k.unblock(blocker))
	}
	if k.commitsWait() {
		all = append(all, &step{Text: "to commit without a standby, at the risk of losing writes, change sync_policy in the spec", Guard: "synchrony"})
	}
	if len(k.Routes) > 0 {
		all = append(all, &step{Text: k.Routes[0].Advice()})
	}
	all = append(all, k.limitSteps()...)
	if _, undone := k.rolledBack(); undone && len(all) == 0 {
		all = append(all, describeOperation("read why it was rolled back before you roll it out again", k.State.LatestRollout(k.id).ID))
	}
	if k.repaired != nil && len(all) == 0 {
		all = append(all, &step{Text: "look for the cause of that fault in the timeline", Command: "forestall incident " + string(k.id)})
	}
	return all
}

// limitSteps returns the step for the first alert about a limit or an expiry date.
func (k *group) limitSteps() []*step {
	for _, a := range k.Alerts {
		switch {
		case !slices.Contains(limitAlerts, a.Name):
		case strings.Contains(a.Subject, "certificate."):
			return []*step{{Text: "renew the certificate"}}
		default:
			return []*step{k.stopCulprit()}
		}
	}
	return nil
}

func (k *group) stopCulprit() *step {
	return &step{Text: "stop the culprit, or raise the limit", Command: "forestall forecast " + string(k.id)}
}
