package operation

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

// soakAtMost is how long a step of a rollout waits for a verdict before it is taken
// back as inconclusive: a service that is asked rarely takes longer to be known. Forty
// probes are the thirty that a pass takes, and those of the first seconds, which do not
// count.
func soakAtMost(soak time.Duration, probes []forestall.ProbeSpec) time.Duration {
	most := proveWithin
	for _, p := range probes {
		most = max(most, 40*p.Interval.D())
	}
	return 2*soak + most
}

// rollout brings another release of a group with many writers: place, provision, prove
// and activate a copy of it beside the source, give it the source's work step by step,
// and let the source go at the end, as a switchover does. Until then the source runs
// on, and all of it can be undone. A copy that fails or is judged to be worse is taken
// back at once; one of which too little is known, when a step has waited for long.
func (r run) rollout() Step {
	switch {
	case r.op.Rollout == nil:
		return r.fail("the rollout specifies no release")
	case r.dst.Health == forestall.HealthFailed:
		return r.abort("the new release failed: %s", r.dst.Reason)
	case r.src.Health == forestall.HealthFailed && r.dst.IsActive():
		return r.escalate()
	case r.src.Health == forestall.HealthFailed:
		return r.abort("%s failed before it could be replaced: %s", r.src.ID, r.src.Reason)
	}
	beside := r.attend()
	if len(beside.Commands) > 0 && r.try(beside.Commands) == nil { // what is refused of it is no reason to wait, or to turn back
		return beside
	}
	step := r.bring()
	step.Tasks = append(step.Tasks, beside.Tasks...)
	return step
}

// bring is the next step of the new release itself.
func (r run) bring() Step {
	switch verb, at := r.verb(), r.percent(); verb {
	case "place":
		if r.dst.ID != "" {
			return do(r.advance("prove", "reusing the quarantined instance %s of release %s", r.dst.ID, r.dst.Artifact))
		}
		added := func(id forestall.ResourceID, on forestall.NodeID) fsm.Command {
			return fsm.AddResource{Claim: r.op.ID, Resource: forestall.Resource{ID: id, Group: r.op.Group, Node: on, Environment: r.op.Environment, Tier: forestall.Hot}}
		}
		c, placed := []fsm.Command{added(r.op.Destination, r.op.Node)}, ""
		if r.op.Baseline != "" {
			c, placed = append(c, added(r.op.Baseline, r.op.BaselineNode)), fmt.Sprintf(", with baseline %s on %s", r.op.Baseline, r.op.BaselineNode)
		}
		return do(append(c, r.advance("provision", "%s (release %s) placed on %s in %s%s", r.op.Destination, r.op.Rollout.Artifact, r.op.Node, r.op.Environment, placed))...)
	case string(forestall.VerbProvision):
		t := r.task(forestall.VerbProvision, r.dst, provisionWithin)
		t.Source = r.src.Address
		switch res, done, bad := r.outcome(t); {
		case bad != "":
			return r.abort("provisioning failed: %s", bad)
		case !done:
			return r.inFlight(t, res)
		default:
			return do(r.advance("prove", "listening on %s after %s", res.Address, res.Took.D().Round(time.Millisecond)))
		}
	case "prove":
		if ready, why := r.ready(r.dst); !ready {
			return r.awaitReady(why)
		}
		alone, comes := r.lacks()
		if comes && r.waited() < proveWithin {
			return wait("%s", alone)
		}
		proven := r.provenReady()
		if r.dst.Phase == forestall.Quarantine {
			proven.Trigger = fsm.TriggerRejoin
		}
		said := fmt.Sprintf("%s is ready", r.dst.ID)
		if alone != "" {
			said += "; " + r.instead(alone)
		}
		return do(proven, r.advance("activate", "%s", said))
	case "activate":
		return r.activate(func(address string) []fsm.Command {
			seen := fmt.Sprintf("%s is serving alongside %s", r.dst.ID, r.src.ID)
			if r.op.Rollout.Mirror > 0 {
				return []fsm.Command{r.route(routing.Mirror(r.g.Route, r.dst.ID, address), r.g.Epoch), r.advance("mirror", "%s", seen)}
			}
			return r.give(r.firstShare(), address, seen)
		})
	case "pause":
		if bad := r.worse(); bad != "" {
			return r.abort("%s", bad)
		}
		return wait("paused; to continue at %d %%, run forestall rollout promote %s", at, r.op.Group)
	case "window":
		switch bad := r.worse(); {
		case bad != "":
			return r.abort("%s", bad)
		case r.inWindow():
			return r.letOn(at, "the window is open")
		}
		return wait("the step to %d %% waits for a time window (%s UTC); to continue now, run forestall rollout promote %s", at, r.windows(), r.op.Group)
	case "gate":
		return r.gated()
	case "resume":
		return do(r.give(at, r.dst.Address, "resumed")...)
	case "ramp", "mirror":
		return r.judged()
	case "drain":
		return r.drained()
	case "commit":
		return r.commit()
	}
	return r.abort("unknown step %q", r.op.Step)
}

// inWindow reports whether a step may begin by itself now.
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

// firstShare is the step that comes at once.
func (r run) firstShare() int {
	percent, _ := r.ramp().Next(0)
	return percent
}

// percent is the one that the running step is named for.
func (r run) percent() (n int) {
	_, _ = fmt.Sscanf(r.op.Step, r.verb()+"-%d", &n)
	return n
}

// give shifts percent of the source's work to the new release, by what was seen.
func (r run) give(percent int, address, seen string) []fsm.Command {
	c := r.advance(fmt.Sprintf("ramp-%d", percent), "%s", seen)
	c.Weight = percent
	return []fsm.Command{r.route(r.shares(percent, address), r.g.Epoch), c}
}

// begin gives percent to the new release, once its window and its gate are open.
func (r run) begin(percent int, seen string) []fsm.Command {
	switch {
	case !r.inWindow():
		return []fsm.Command{r.advance(fmt.Sprintf("window-%d", percent), "%s", seen)}
	case r.op.Rollout.Gate != "" && r.verb() != "gate":
		return []fsm.Command{r.advance(fmt.Sprintf("gate-%d", percent), "%s", seen)}
	}
	return r.give(percent, r.dst.Address, seen)
}

// A gate is asked anew each askEach. Its host gives it 10 s to answer, and up to one
// before, so that not all gates are asked at once.
const (
	askEach   = 15 * time.Second
	askWithin = 12 * time.Second
)

// asksOf are the identities of the newest question to op's gate at now, and of the one
// before, whose answer may have taken until now.
func asksOf(op forestall.Operation, now time.Time) []forestall.TaskID {
	n := now.Sub(op.CreatedAt) / askEach
	return []forestall.TaskID{
		forestall.TaskID(fmt.Sprintf("%s.%s.%d", op.ID, op.Step, n)),
		forestall.TaskID(fmt.Sprintf("%s.%s.%d", op.ID, op.Step, n-1)),
	}
}

// gated has the new release's host ask the gate. Only an answer of success lets the step
// begin; any other, or none, says nothing of the release.
func (r run) gated() Step {
	at, ids := r.percent(), asksOf(r.op, r.now)
	switch bad := r.worse(); {
	case bad != "":
		return r.abort("%s", bad)
	case !r.inWindow():
		return do(r.begin(at, "the window has closed")...)
	}
	said := "no response yet"
	if !r.v.Connected[r.dst.Node] {
		said = fmt.Sprintf("the agent on %s, which sends the request, is not connected", r.dst.Node)
	}
	for _, id := range slices.Backward(ids) {
		switch res := r.v.Tasks[id]; {
		case res.Done && res.OK:
			return r.letOn(at, res.Message)
		case res.Done:
			said = res.Message
		}
	}
	s := wait("the step to %d %% waits for approval from %s (%s); to continue now, run forestall rollout promote %s", at, r.op.Rollout.Gate, said, r.op.Group)
	if !r.v.Tasks[ids[0]].Done {
		t := r.task(forestall.VerbAsk, r.dst, askWithin)
		t.ID, t.Ask = ids[0], r.question(at)
		s.Tasks = []forestall.Task{t}
	}
	return s
}

// question is the gate's URL, with what it is asked about.
func (r run) question(percent int) string {
	u, err := url.Parse(r.op.Rollout.Gate)
	if err != nil {
		return r.op.Rollout.Gate // whoever asks it says what is wrong
	}
	q := u.Query()
	q.Set("group", string(r.op.Group))
	q.Set("artifact", r.op.Rollout.Artifact)
	q.Set("percent", strconv.Itoa(percent))
	u.RawQuery = q.Encode()
	return u.String()
}

// worse says what speaks against the new release by now.
func (r run) worse() string {
	if bad := r.trouble(); bad != "" {
		return fmt.Sprintf("at %d %%: %s", r.op.Weight, bad)
	}
	if v := r.v.Verdict; v.Judgement == forestall.Fail {
		return fmt.Sprintf("at %d %%: fail: %s", r.op.Weight, v.Why)
	}
	return ""
}

// unproven says what must be known of the new release before it gets more, and names a
// router that has not its weights yet.
func (r run) unproven() (why, behind string) {
	confirmed, behind := r.applied()
	blind := r.blind(confirmed)
	switch {
	case blind != "":
	case r.dst.Health != forestall.Healthy: // it has no room for more
		blind = fmt.Sprintf("%s is %s: %s", r.dst.ID, r.dst.Health, r.dst.Reason)
	case r.v.Verdict.Judgement != forestall.Pass && len(routing.Peers(r.g.Route, r.dst.ID)) > 0: // with more than half it has no peer, and passed before
		if blind = r.v.Verdict.Why; r.verb() == "mirror" {
			blind += "; only GET and HEAD requests through the group's routers are mirrored; omit --mirror if there are none"
		}
	}
	return blind, behind
}

// letOn has a step begin for which the release had to wait, if it is still no worse.
func (r run) letOn(percent int, seen string) Step {
	if why, _ := r.unproven(); why != "" {
		return wait("the step to %d %% waits for canary analysis to pass (%s); to continue now, run forestall rollout promote %s", percent, why, r.op.Group)
	}
	return do(r.begin(percent, seen)...)
}

// judged waits until a step has soaked and its verdict is a pass, and takes the next.
func (r run) judged() Step {
	if bad := r.worse(); bad != "" {
		return r.abort("%s", bad)
	}
	blind, behind := r.unproven()
	so := fmt.Sprintf("%s: %s", r.v.Verdict.Judgement, r.v.Verdict.Why)
	soak := r.ramp().Soak
	if r.verb() == "mirror" {
		soak = r.op.Rollout.Mirror.D()
	}
	if step, over := r.soaks(soak, soakAtMost(soak, r.spec.Probes), behind, blind); !over {
		if step.Waiting != "" && blind == "" {
			step.Waiting += "; so far " + so
		}
		return step
	}
	next, more := r.ramp().Next(r.op.Weight)
	switch {
	case !more:
		return r.drainSource()
	case next == r.firstShare():
		return do(r.give(next, r.dst.Address, so)...)
	case slices.Contains(r.op.Rollout.Approve, next):
		return do(r.advance(fmt.Sprintf("pause-%d", next), "%s", so))
	}
	return do(r.begin(next, so)...)
}

// takeBack undoes a rollout: the earlier weights first; then the new release finishes
// what it has begun, and is removed, so that nothing ever fails over to it.
func (r run) takeBack(undone fsm.EndOperation) Step {
	switch {
	case r.stranded():
		return r.goOn()
	case r.dst.ID == "", r.dst.Phase == forestall.Quarantine: // nothing was placed, or what was kept still is
		return do(undone)
	case r.op.Step == "empty":
		msg := "the new instance failed"
		switch n := r.open(r.base.ID); {
		case r.dst.Health != forestall.HealthFailed:
			var waiting Step
			if waiting, msg = r.emptied(r.dst); msg == "" {
				return waiting
			}
		case n > 0 && r.since() < r.spec.Policy.DrainTimeout.D():
			return wait("%d connections to %s are still open", n, r.base.ID)
		}
		return do(r.route(routing.Restore(r.g.Route, *r.op.Restore), r.g.Epoch), r.advance("settle", "%s", msg))
	case r.op.Step == "settle": // what the new release acknowledged must not go with it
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
		return r.goBack(undone)
	}
	return r.cutShort(r.retire(undone.Error, undone))
}

// Pause returns the command that pauses the rollout op at its current step, recording
// why as the reason. It returns nil if op is already paused.
func Pause(op forestall.Operation, why string) (fsm.Command, error) {
	return turn(op, "pause", why, "ramp", "window", "gate")
}

// Resume returns the command that continues a rollout that is paused or waiting for an
// approval, a time window or an approval check. It returns nil if op is already
// progressing.
func Resume(op forestall.Operation, why string) (fsm.Command, error) {
	if verb, _, _ := strings.Cut(op.Step, "-"); verb == "ramp" {
		return nil, nil
	}
	return turn(op, "resume", why, "pause", "window", "gate")
}

func turn(op forestall.Operation, to, why string, from ...string) (fsm.Command, error) {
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
