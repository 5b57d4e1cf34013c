package operation

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

// soakAtMost returns how long a rollout step waits for the canary analysis before it is rolled
// back as inconclusive. A service with infrequent probes needs longer: the analysis needs 30
// probes to pass, and 10 more allow for the first seconds, which it ignores.
func soakAtMost(soak time.Duration, probes []forestall.ProbeSpec) time.Duration {
	most := proveWithin
	for _, p := range probes {
		most = max(most, 40*p.Interval.D())
	}
	return 2*soak + most
}

// rollout deploys a new release of a multi-writer group. It places, provisions, proves and
// activates a new instance alongside the source, shifts traffic to it step by step, and
// finally quarantines the source as a switchover does. Until then the source keeps running, and
// the rollout can be rolled back. That happens immediately if the new instance fails or
// performs worse, and after a time limit if the analysis is inconclusive.
func (r run) rollout() Step {
	if step, needed := r.superviseGroup(); needed {
		return step
	}
	switch {
	case r.op.Rollout == nil:
		return r.fail("the rollout specifies no release")
	case r.dst.Health == forestall.HealthFailed:
		return r.abort("the new release failed: %s", r.dst.Reason)
	case r.src.Health == forestall.HealthFailed && r.dst.IsActive():
		return r.escalate()
	case r.src.Health == forestall.HealthFailed && (r.op.Progress == nil || !r.othersServe()) && !r.rescues(r.src):
		return r.abort("%s failed before it could be replaced: %s", r.src.ID, r.src.Reason)
	}
	baseline := r.manageBaseline()
	if len(baseline.Commands) > 0 && r.try(baseline.Commands) == nil { // a rejected baseline command must not delay or roll back the rollout
		return baseline
	}
	step := r.advanceRelease()
	step.Tasks = append(step.Tasks, baseline.Tasks...)
	return step
}

// advanceRelease returns the next step for the new release, ignoring the baseline's tasks.
func (r run) advanceRelease() Step {
	switch verb, at := r.verb(), r.percent(); verb {
	case "place":
		if r.dst.Stopped {
			return do(r.advance("provision", "starting the quarantined instance %s of %s again", r.dst.ID, r.describeVersion()))
		}
		if r.dst.ID != "" {
			return do(r.advance("prove", "reusing the quarantined instance %s of %s", r.dst.ID, r.describeVersion()))
		}
		if step, needed := r.makeRoom(); needed {
			return step
		}
		added := func(id forestall.ResourceID, on forestall.NodeID) fsm.Command {
			return fsm.AddResource{Claim: r.op.ID, Resource: forestall.Resource{ID: id, Group: r.op.Group, Node: on, Environment: r.op.Environment, Tier: forestall.Hot}}
		}
		c, placed := []fsm.Command{added(r.op.Destination, r.op.Node)}, ""
		if r.op.Baseline != "" {
			c, placed = append(c, added(r.op.Baseline, r.op.BaselineNode)), fmt.Sprintf(", with baseline %s on %s", r.op.Baseline, r.op.BaselineNode)
		}
		return do(append(c, r.advance("provision", "%s (%s) placed on %s in %s%s", r.op.Destination, r.describeVersion(), r.op.Node, r.op.Environment, placed))...)
	case string(forestall.VerbProvision):
		t := r.task(forestall.VerbProvision, r.dst, r.startLimit(provisionWithin))
		t.Source = r.workingAddress()
		switch res, done, failure := r.outcome(t); {
		case failure != "":
			return r.abort("provisioning failed: %s", failure)
		case !done:
			return r.inFlight(t, res)
		default:
			return do(r.advance("prove", "listening on %s after %s", res.Address, res.Took.D().Round(time.Millisecond)))
		}
	case "prove":
		if ready, why := r.ready(r.dst); !ready {
			return r.awaitReady(why)
		}
		if r.dst.Stopped && !r.v.Seen[r.dst.ID].At.After(r.op.StepSince) {
			return r.awaitReady("no report since its start")
		}
		problem, pending := r.baselineProblem()
		if pending && r.waited() < proveWithin {
			return wait("%s", problem)
		}
		proven := r.readyTransition()
		if r.dst.Phase == forestall.Quarantine {
			proven.Trigger = fsm.TriggerRejoin
		}
		message := fmt.Sprintf("%s is ready", r.dst.ID)
		if problem != "" {
			message += "; " + r.fallbackNote(problem)
		}
		return do(proven, r.advance("activate", "%s", message))
	case "activate":
		if r.awaitsProbes() {
			return wait("checking that %s passes its probes", r.dst.ID)
		}
		return r.activate(func(address string) []fsm.Command {
			seen := fmt.Sprintf("%s is serving alongside %s", r.dst.ID, r.src.ID)
			if r.op.Rollout.Mirror > 0 {
				return []fsm.Command{r.route(routing.Mirror(r.g.Route, r.dst.ID, address), r.g.Epoch), r.advance("mirror", "%s", seen)}
			}
			return r.shiftToRelease(r.firstShare(), address, seen)
		})
	case "pause":
		if failure := r.regression(); failure != "" {
			return r.abort("%s", failure)
		}
		return wait("paused; to continue at %d %%, run forestall rollout promote %s", at, r.op.Group)
	case "window":
		switch failure := r.regression(); {
		case failure != "":
			return r.abort("%s", failure)
		case r.inWindow():
			return r.beginIfPassing(at, "the window is open")
		}
		return wait("the step to %d %% waits for a time window (%s UTC); to continue now, run forestall rollout promote %s", at, r.windows(), r.op.Group)
	case "gate":
		return r.awaitGate()
	case "resume":
		return do(r.shiftToRelease(at, r.dst.Address, "resumed")...)
	case "ramp", "mirror":
		return r.awaitVerdict()
	case "drain":
		return r.awaitDrain()
	case "commit":
		return r.commit()
	}
	return r.abort("unknown step %q", r.op.Step)
}

// inWindow reports whether the rollout's time windows allow a step to begin now.
func (r run) inWindow() bool {
	all := r.op.Rollout.Windows
	return len(all) == 0 || slices.ContainsFunc(all, func(w forestall.Window) bool {
		_, _, open := w.Open(r.now)
		return open
	})
}

func (r run) windows() string {
	var all []string
	for _, w := range r.op.Rollout.Windows {
		all = append(all, w.String())
	}
	return strings.Join(all, "; ")
}

func (r run) ramp() routing.Ramp {
	return routing.Ramp{Steps: r.op.Rollout.Steps, Soak: r.op.Rollout.Soak.D()}
}

// firstShare returns the traffic percentage of the rollout's first step, which needs no
// approval.
func (r run) firstShare() int {
	percent, _ := r.ramp().Next(0)
	return percent
}

// percent returns the percentage in the name of the current step.
func (r run) percent() (n int) {
	_, _ = fmt.Sscanf(r.op.Step, r.verb()+"-%d", &n)
	return n
}

// shiftToRelease shifts percent of the source's traffic to the new release. seen is recorded
// as the result message of the current step.
func (r run) shiftToRelease(percent int, address, seen string) []fsm.Command {
	c := r.advance(fmt.Sprintf("ramp-%d", percent), "%s", seen)
	c.Weight = percent
	return []fsm.Command{r.route(r.rolloutRoute(percent, address), r.g.Epoch), c}
}

// beginStep shifts percent to the new release, or first waits for the time window or the
// approval check.
func (r run) beginStep(percent int, seen string) []fsm.Command {
	switch {
	case !r.inWindow():
		return []fsm.Command{r.advance(fmt.Sprintf("window-%d", percent), "%s", seen)}
	case r.op.Rollout.Gate != "" && r.verb() != "gate":
		return []fsm.Command{r.advance(fmt.Sprintf("gate-%d", percent), "%s", seen)}
	}
	return r.shiftToRelease(percent, r.dst.Address, seen)
}

// The approval check is repeated every gateInterval. The agent allows 10 s for a response,
// after a delay of up to 1 s that spreads out the requests.
const (
	gateInterval = 15 * time.Second
	gateTimeout  = 12 * time.Second
)

// gateTasksOf returns the task IDs of the current approval check and of the previous one,
// whose result may only just have arrived.
func gateTasksOf(op forestall.Operation, now time.Time) []forestall.TaskID {
	n := now.Sub(op.CreatedAt) / gateInterval
	return []forestall.TaskID{
		forestall.TaskID(fmt.Sprintf("%s.%s.%d", op.ID, op.Step, n)),
		forestall.TaskID(fmt.Sprintf("%s.%s.%d", op.ID, op.Step, n-1)),
	}
}

// awaitGate runs the approval check from the new release's node. Only a successful response
// starts the step. Any other result means waiting, and does not count against the release.
func (r run) awaitGate() Step {
	at, ids := r.percent(), gateTasksOf(r.op, r.now)
	switch failure := r.regression(); {
	case failure != "":
		return r.abort("%s", failure)
	case !r.inWindow():
		return do(r.beginStep(at, "the window has closed")...)
	}
	message := "no response yet"
	if !r.v.Connected[r.dst.Node] {
		message = fmt.Sprintf("the agent on %s, which sends the request, is not connected", r.dst.Node)
	}
	for _, id := range slices.Backward(ids) {
		switch res := r.v.Tasks[id]; {
		case res.Done && res.OK:
			return r.beginIfPassing(at, res.Message)
		case res.Done:
			message = res.Message
		}
	}
	s := wait("the step to %d %% waits for approval from %s (%s); to continue now, run forestall rollout promote %s", at, gateHost(r.op.Rollout.Gate), message, r.op.Group)
	if !r.v.Tasks[ids[0]].Done {
		t := r.task(forestall.VerbAsk, r.dst, gateTimeout)
		t.ID, t.Ask = ids[0], r.gateURL(at)
		s.Tasks = []forestall.Task{t}
	}
	return s
}

// gateURL returns the URL of the approval check, with the group, artifact and percentage as
// query parameters.
func (r run) gateURL(percent int) string {
	u, err := url.Parse(r.op.Rollout.Gate)
	if err != nil {
		return r.op.Rollout.Gate // the agent reports the invalid URL
	}
	q := u.Query()
	q.Set("group", string(r.op.Group))
	q.Set("artifact", r.op.Rollout.Artifact)
	q.Set("percent", strconv.Itoa(percent))
	u.RawQuery = q.Encode()
	return u.String()
}

// regression returns why the new release must be rolled back, or "".
func (r run) regression() string {
	if failure := r.destinationProblem(); failure != "" {
		return fmt.Sprintf("at %d %%: %s", r.op.Weight, failure)
	}
	if v := r.v.Verdict; v.Judgement == forestall.Fail && !Reverting(r.op) {
		return fmt.Sprintf("at %d %%: fail: %s", r.op.Weight, v.Why)
	}
	return ""
}

// missingVerdict returns the evidence that the new release still needs before it gets more
// traffic, or "". behind describes a router that has not applied the weights.
func (r run) missingVerdict() (why, behind string) {
	confirmed, behind := r.routeConfirmations()
	missing := r.missingEvidence(confirmed)
	switch {
	case missing != "":
	case r.dst.Health != forestall.Healthy: // an unhealthy instance cannot take more traffic
		missing = fmt.Sprintf("%s is %s: %s", r.dst.ID, r.dst.Health, r.dst.Reason)
	case r.skipsAnalysis():
	case r.v.Verdict.Untested:
		missing = fmt.Sprintf("clients use the old release, but none has reached %s; use a larger first step, listen.protocol: http for long-lived HTTP or gRPC connections, or --steps 100 to skip the analysis", r.dst.ID)
	case r.v.Verdict.Judgement != forestall.Pass && len(routing.Peers(r.g.Route, r.dst.ID)) > 0: // above half of the traffic, the new release has no peer to compare with, and has already passed
		if missing = r.v.Verdict.Why; r.verb() == "mirror" {
			missing += "; only GET and HEAD requests through the group's routers are mirrored; omit --mirror if there are none"
		}
	}
	return missing, behind
}

// beginIfPassing begins a step that was waiting, provided that the canary analysis still
// passes.
func (r run) beginIfPassing(percent int, seen string) Step {
	if why, _ := r.missingVerdict(); why != "" {
		return wait("the step to %d %% waits for canary analysis to pass (%s); to continue now, run forestall rollout promote %s", percent, why, r.op.Group)
	}
	return do(r.beginStep(percent, seen)...)
}

// awaitVerdict waits until the step has soaked and the canary analysis passes, and then begins
// the next step.
func (r run) awaitVerdict() Step {
	if failure := r.regression(); failure != "" {
		return r.abort("%s", failure)
	}
	missing, behind := r.missingVerdict()
	verdict := fmt.Sprintf("%s: %s", r.v.Verdict.Judgement, r.v.Verdict.Why)
	soak := r.ramp().Soak
	if r.verb() == "mirror" {
		soak = r.op.Rollout.Mirror.D()
	}
	if step, over := r.checkSoak(soak, soakAtMost(soak, r.spec.Probes), behind, missing); !over {
		if step.Waiting != "" && missing == "" && !r.skipsAnalysis() {
			step.Waiting += "; so far " + verdict
		}
		return step
	}
	next, more := r.ramp().Next(r.op.Weight)
	switch {
	case !more:
		return r.drainSource()
	case next == r.firstShare():
		return do(r.shiftToRelease(next, r.dst.Address, verdict)...)
	case slices.Contains(r.op.Rollout.Approve, next):
		return do(r.advance(fmt.Sprintf("pause-%d", next), "%s", verdict))
	}
	return do(r.beginStep(next, verdict)...)
}

// undoRollout restores the earlier weights, drains the new release and removes it, so that it
// can never be the target of a failover.
func (r run) undoRollout(undone fsm.EndOperation) Step {
	switch {
	case r.onlyDestinationWorks():
		return r.continueAsFailover()
	case r.dst.ID == "", r.dst.Phase == forestall.Quarantine: // nothing was placed, or the retained instance is still in quarantine
		return do(undone)
	case r.op.Step == "empty":
		msg := "the new instance failed"
		switch n := r.openConnections(r.base.ID); {
		case r.dst.Health != forestall.HealthFailed:
			var waiting Step
			if waiting, msg = r.drainResource(r.dst); msg == "" {
				return waiting
			}
		case n > 0 && r.since() < r.spec.Policy.DrainTimeout.D():
			return wait("%d connections to %s are still open", n, r.base.ID)
		}
		return do(r.route(routing.Restore(r.g.Route, *r.op.Restore), r.g.Epoch), r.advance("settle", "%s", msg))
	case r.op.Step == "settle": // the source must catch up with writes that the new release acknowledged
		ready, why := r.ready(r.src)
		if ready && !r.v.Seen[r.src.ID].At.After(r.op.StepSince) {
			ready, why = false, "no report since "+string(r.dst.ID)+" was drained"
		}
		if !ready && r.dst.Health != forestall.HealthFailed && r.waited() < proveWithin {
			return wait("waiting for %s to catch up with %s: %s", r.src.ID, r.dst.ID, why)
		}
		return do(r.advance("retire", "%s", cmp.Or(why, string(r.src.ID)+" has caught up")))
	case r.op.Step == "retire":
		return r.retire(undone.Error, undone)
	case r.dst.IsActive() || r.dst.Phase == forestall.Activating || r.src.Phase == forestall.Draining:
		return r.undoMove(undone)
	}
	return r.withFenceFirst(r.retire(undone.Error, undone))
}

// Pause returns the command that pauses the rollout op at its current step, recording
// why as the reason. A step that cannot wait is completed first. It returns nil if op is already paused.
func Pause(op forestall.Operation, why string) (fsm.Command, error) {
	if op.Step == fsm.StepNext && op.State == forestall.Running {
		return fsm.AdvanceOperation{ID: op.ID, From: op.Step, To: "pause-" + op.Step, Message: why}, nil
	}
	c, err := switchStep(op, "pause", why, "ramp", "window", "gate")
	if err != nil && op.Progress != nil && op.State == forestall.Running {
		return fsm.SteerRollout{ID: op.ID, Paused: new(true), Reason: why}, nil
	}
	return c, err
}

// Resume returns the command that continues a rollout that is paused or waiting for an
// approval, a time window or an approval check. It returns nil if op is already
// progressing.
func Resume(op forestall.Operation, why string) (fsm.Command, error) {
	if op.Progress != nil && op.Progress.Paused {
		return fsm.SteerRollout{ID: op.ID, Paused: new(false), Reason: why}, nil
	}
	if verb, _, _ := strings.Cut(op.Step, "-"); verb == "ramp" {
		return nil, nil
	}
	return switchStep(op, "resume", why, "pause", "window", "gate")
}

func switchStep(op forestall.Operation, to, why string, from ...string) (fsm.Command, error) {
	switch verb, percent, _ := strings.Cut(op.Step, "-"); {
	case op.Kind != forestall.Rollout || op.State != forestall.Running:
		return nil, fmt.Errorf("%s %s: %w: the operation must be a running rollout, but it is a %s in state %s", to, op.ID, forestall.ErrRefused, op.Kind, op.State)
	case verb == to:
		return nil, nil
	case !slices.Contains(from, verb):
		return nil, fmt.Errorf("%s %s: %w: not possible in step %s", to, op.ID, forestall.ErrRefused, op.Step)
	default:
		return fsm.AdvanceOperation{ID: op.ID, From: op.Step, To: to + "-" + percent, Message: why, Weight: op.Weight}, nil
	}
}

// gateHost returns the part of an approval URL that viewers may see. The rest may hold a secret.
func gateHost(address string) string {
	if u, err := url.Parse(address); err == nil {
		return u.Host
	}
	return "an invalid URL"
}
