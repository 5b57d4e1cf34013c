package operation

import (
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

// switchover moves the work from a source that cooperates: check, activate,
// canary, ramp, drain, commit. Writer policy multi only: the destination may
// serve beside the source, so nothing is fenced until the source is empty, and
// everything before commit can be undone.
func (r run) switchover() Step {
	switch {
	case r.single():
		return r.singleSwitchover()
	case r.dst.Health == forestall.HealthFailed:
		return r.abort("the destination failed: %s", r.dst.Reason)
	case r.src.Health == forestall.HealthFailed:
		return r.escalate()
	}
	switch {
	case r.op.Step == "check":
		if ready, why := r.ready(r.dst); !ready {
			return r.awaitReady(why)
		}
		return do(r.advance("activate", "%s is ready", r.dst.ID))
	case r.op.Step == "activate":
		return r.activate(func(address string) []fsm.Command {
			if r.fixed() && r.spec.Kind == forestall.Network && r.spec.Listen == nil {
				return r.shift(100, stepSwitch, address)
			}
			if r.spec.Policy.Canary.WarmUp > 0 {
				return []fsm.Command{r.route(routing.Mirror(r.g.Route, r.dst.ID, address), r.g.Epoch), r.advance("warm", "mirroring read requests to %s", r.dst.ID)}
			}
			return r.shift(r.spec.Policy.Canary.Weight, "canary", address)
		})
	case r.op.Step == stepSwitch:
		return r.drainSource()
	case r.op.Step == "warm":
		return r.warmed(r.fitSoak(r.spec.Policy.Canary.WarmUp.D()))
	case r.op.Step == "canary":
		return r.soaked(r.fitSoak(r.spec.Policy.Canary.Soak.D()))
	case strings.HasPrefix(r.op.Step, "ramp-"):
		return r.soaked(r.fitSoak(r.spec.Policy.Ramp.Soak.D()))
	case r.op.Step == "drain":
		return r.drained()
	case r.op.Step == "commit":
		return r.commit()
	}
	return r.abort("unknown step %q", r.op.Step)
}

// Planned reports whether k is a planned move away from a working source. The
// destination of such a move must perform as well as the source.
func Planned(k forestall.OperationKind) bool {
	return k == forestall.Switchover || k == forestall.Failback
}

// warmed has the destination answer copies of reads for so long, and then gives it its
// first callers, unless nobody hears of it.
func (r run) warmed(lasts time.Duration) Step {
	confirmed, _ := r.applied()
	blind := r.blind(confirmed)
	switch bad := r.trouble(); {
	case bad != "":
		return r.abort("during warm-up: %s", bad)
	case r.since() < lasts:
		return wait("warming up %s with mirrored requests for %s", r.dst.ID, lasts)
	case blind != "" && min(r.waited(), r.since()-lasts) > appliedWithin:
		return r.abort("warm-up was inconclusive: %s", blind)
	case blind != "":
		return wait("warming up %s with mirrored requests: %s", r.dst.ID, blind)
	}
	return do(r.shift(r.spec.Policy.Canary.Weight, "canary", r.dst.Address)...)
}

// escalate makes a failover of a move whose source failed on the way, in place:
// same claim, same id (rule 5).
func (r run) escalate() Step {
	c := r.advance("escalated", "the source failed during the move: %s", r.src.Reason)
	c.Escalate = true
	return do(c)
}

// shift gives the destination w percent, as step name.
func (r run) shift(w int, name, address string) []fsm.Command {
	c := r.advance(name, "%d %% of traffic to %s%s", w, r.dst.ID, r.shortened())
	c.Weight = w
	return []fsm.Command{r.route(routing.Shift(r.g.Route, r.op.Source, r.dst.ID, address, w), r.g.Epoch), c}
}

// soaked waits until the connected routers have the weights and the soak has
// passed without trouble at the destination, then takes the next step. Missing
// data is no verdict: past its limit it is inconclusive, and undone.
func (r run) soaked(soak time.Duration) Step {
	confirmed, behind := r.applied()
	if step, over := r.soaks(soak, soak+appliedWithin, behind, r.blind(confirmed)); !over {
		return step
	}
	w, more := routing.Ramp{Steps: r.spec.Policy.Ramp.Steps}.Next(r.op.Weight)
	if !more {
		w = 100
	}
	switch small := r.tooSmall(w); {
	case small != "" && r.waited() > soak+appliedWithin:
		return r.abort("at %d %%: %s", r.op.Weight, small)
	case small != "":
		return wait("soak at %d %%: %s", r.op.Weight, small)
	case more:
		return do(r.shift(w, fmt.Sprintf("ramp-%d", w), r.dst.Address)...)
	}
	return r.drainSource()
}

// roomy is the share of its processors that the destination may need: with more, what
// waits for one grows without end (queueing theory's 1/(1-load)).
const roomy = 0.9

// tooSmall says why the destination cannot do percent of the source's work: by what it
// uses for its share now, its host has not the processors. Some of that it uses whatever
// it does, and some the source's host does too, so that the lower estimate counts.
func (r run) tooSmall(percent int) string {
	dst, src := r.v.Seen[r.dst.ID], r.v.Seen[r.src.ID]
	need, known := dst.CPU*float64(percent)/float64(r.op.Weight), dst.CPUs > 0
	if r.op.Weight < 100 {
		need, known = min(need, src.CPU*float64(percent)/float64(100-r.op.Weight)), known && src.CPUs > 0
	}
	if !(known && need > roomy*dst.CPUs) { // what is not known, or no number, is no reason
		return ""
	}
	return fmt.Sprintf("%s uses %.1f CPUs and would need %.1f for %d %% of traffic, but is limited to %.1f", r.dst.ID, dst.CPU, need, percent, dst.CPUs)
}

// soaks reports whether a soak is over, without trouble and without anything that is
// not known yet: blind. Else it says what to do; after most, that is to turn back.
func (r run) soaks(soak, most time.Duration, behind, blind string) (step Step, over bool) {
	if bad := r.trouble(); bad != "" {
		return r.abort("at %d %%: %s", r.op.Weight, bad), false
	}
	switch {
	case behind != "" && r.waited() < appliedWithin:
		return wait("%s", behind), false
	case r.since() < soak:
		return wait("soak at %d %%: %s of %s", r.op.Weight, r.since().Round(100*time.Millisecond), soak), false
	case blind != "" && r.waited() > most:
		return r.abort("at %d %%: inconclusive: %s", r.op.Weight, blind), false
	case blind != "":
		return wait("soak at %d %%: %s", r.op.Weight, blind), false
	}
	return Step{}, true
}

// drainSource lets the source finish what it has begun: the destination has the rest.
func (r run) drainSource() Step {
	deadline := r.now.Add(r.spec.Policy.DrainTimeout.D())
	return do(
		r.order(r.src.ID, fsm.TriggerDrain, "%s", r.op.Reason),
		r.route(routing.Drain(r.g.Route, r.src.ID, deadline), r.g.Epoch),
		r.advance("drain", "%s receives all traffic%s; draining %s until %s at the latest", r.dst.ID, r.unused(), r.src.ID, deadline.UTC().Format(time.TimeOnly)),
	)
}

// unused returns a note if the destination has passed on its probes alone.
func (r run) unused() string {
	for _, st := range r.v.Routers {
		if slices.ContainsFunc(st.Endpoints, func(e forestall.EndpointStatus) bool { return e.Resource == r.dst.ID && e.Total > 0 }) {
			return ""
		}
	}
	if r.spec.Listen == nil {
		return ""
	}
	return ", but no client request has reached it yet"
}

// trouble says what is wrong at the destination since it has weight: errors of
// the routers, whose counts begin when it joins the route, its own agent's word, or
// that a move's source does better.
func (r run) trouble() string {
	var total, failed uint64
	for n, st := range r.v.Routers {
		if !r.v.Connected[n] {
			continue // what it said last is not what is
		}
		for _, e := range st.Endpoints {
			if e.Resource == r.dst.ID {
				total, failed = total+e.Total, failed+e.Failed
			}
		}
	}
	if limit := r.spec.Policy.Ramp.MaxErrors; failed >= 3 && float64(failed)*100 > limit*float64(total+failed) {
		return fmt.Sprintf("%d of %d connections to %s failed (limit %g %%)", failed, total+failed, r.dst.ID, limit)
	}
	if s, ok := r.v.Seen[r.dst.ID]; ok && s.Running == "no" && s.At.After(r.op.StepSince) {
		return fmt.Sprintf("%s is not running: %s", r.dst.ID, s.Why)
	}
	if v := r.v.Verdict; Planned(r.op.Kind) && v.Judgement == forestall.Fail {
		return fmt.Sprintf("%s performs worse than %s: %s", r.dst.ID, r.src.ID, v.Why)
	}
	return ""
}

// blind says what must be seen of the destination before a soak is a pass.
func (r run) blind(confirmed int) string {
	if r.spec.Listen != nil && confirmed == 0 {
		return "no router has confirmed the weights"
	}
	if s, ok := r.v.Seen[r.dst.ID]; !ok || r.now.Sub(s.At) > freshFor {
		return fmt.Sprintf("no recent report about %s", r.dst.ID)
	}
	return ""
}

// Routers yields the nodes that route a group, in order of ID.
func Routers(s fsm.State, spec forestall.GroupSpec) iter.Seq[forestall.Node] {
	if spec.Listen != nil && len(spec.Listen.Nodes) == 0 {
		return func(yield func(forestall.Node) bool) {
			for n := range s.Nodes() {
				if spec.Reaches(n.Environment) && !yield(n) {
					return
				}
			}
		}
	}
	return func(yield func(forestall.Node) bool) {
		if spec.Listen == nil {
			return
		}
		for _, id := range slices.Compact(slices.Sorted(slices.Values(spec.Listen.Nodes))) {
			if n, ok := s.Node(id); ok && !yield(n) {
				return
			}
		}
	}
}

// applied counts the connected routers of the group that have its route, and
// names one that has not.
func (r run) applied() (confirmed int, behind string) {
	if r.spec.Listen == nil {
		return 0, ""
	}
	for n := range Routers(r.s, r.spec) {
		if !r.v.Connected[n.ID] {
			continue
		}
		switch st, ok := r.v.Routers[n.ID]; {
		case ok && st.Version >= r.g.Route.Version:
			confirmed++
		case behind == "":
			behind = fmt.Sprintf("the router on %s has route version %d, expected %d", n.ID, st.Version, r.g.Route.Version)
		}
	}
	return confirmed, behind
}

// drained goes on to commit when the source is empty.
func (r run) drained() Step {
	waiting, msg := r.emptied(r.src)
	if msg == "" {
		return waiting
	}
	return do(r.advance("commit", "%s", msg))
}

// emptied asks res to finish and waits until no router has a connection to it,
// or the deadline passed; then it says, in msg, how that went.
func (r run) emptied(res forestall.Resource) (waiting Step, msg string) {
	limit := r.spec.Policy.DrainTimeout.D()
	t := r.task(forestall.VerbDrain, res, limit)
	got, done, bad := r.outcome(t)
	open := r.open(res.ID) + r.open(r.base.ID) // what either acknowledged must not go with it
	confirmed, behind := r.applied()
	over := r.since() >= limit
	switch {
	case !done && !over:
		return r.inFlight(t, got), ""
	case open > 0 && !over:
		return wait("%d connections to %s are still open", open, strings.Trim(string(res.ID+" "+r.base.ID), " ")), ""
	case r.spec.Listen != nil && confirmed == 0 && !over:
		return wait("no router has confirmed the drain"), ""
	case behind != "" && r.waited() < appliedWithin:
		return wait("%s", behind), ""
	}
	msg = fmt.Sprintf("drained in %s, %d connections left", r.since().Round(100*time.Millisecond), open)
	switch {
	case !done:
		msg += "; the drain request got no response"
	case bad != "":
		msg += "; the drain request failed: " + bad
	}
	return Step{}, msg
}

// open is how many connections the routers have to id.
func (r run) open(id forestall.ResourceID) int {
	n, _ := r.connections(id)
	return n
}

// connections are those of the routers to id, and of them those that wait there.
func (r run) connections(id forestall.ResourceID) (open, held int) {
	for node, st := range r.v.Routers {
		if !r.v.Connected[node] {
			continue
		}
		for _, e := range st.Endpoints {
			if e.Resource == id {
				open, held = open+e.Open, held+e.Held
			}
		}
	}
	return open, held
}

// commit is the point of no return and the end: epoch + 1, source quarantined.
// The destination must have been seen ready since the source is empty: it then
// has all that the source acknowledged.
func (r run) commit() Step {
	ready, why := r.ready(r.dst)
	if ready && !r.v.Seen[r.dst.ID].At.After(r.op.StepSince) {
		ready, why = false, "no report since "+string(r.src.ID)+" was drained"
	}
	if !ready {
		return r.awaitReady("it must catch up with " + string(r.src.ID) + ": " + why)
	}
	kept := "kept unchanged in quarantine"
	if r.op.Predictive && r.op.ForGroup == "" {
		kept = "kept in quarantine to verify the predicted failure"
	}
	return do(append([]fsm.Command{r.order(r.src.ID, fsm.TriggerFence, "drained")}, r.takeOver(r.dst.Address, kept)...)...)
}

// takeOver is the end of a move: the next epoch, a source that is in phase
// fencing goes to quarantine, and the destination has all of its work.
func (r run) takeOver(address, kept string) []fsm.Command {
	epoch := r.g.NextEpoch()
	c := []fsm.Command{fsm.CommitEpoch{Operation: r.op.ID, Epoch: epoch, Proof: fsm.ProofMulti}}
	if r.src.ID != "" {
		away := r.order(r.src.ID, fsm.TriggerQuarantine, "%s", kept)
		away.Epoch, away.Proof = epoch, fsm.ProofMulti
		c = append(c, away)
	}
	if r.src.ID != "" && r.spec.Capabilities().RoleCommands {
		return append(c, r.route(r.handOver(address), epoch), r.advance(stepDeactivate, "%s has all traffic in epoch %d", r.dst.ID, epoch))
	}
	end := r.end()
	end.Moved = r.op.Kind != forestall.Rollout // what may be foretold of a new release must not wait
	return append(c, r.route(r.handOver(address), epoch), end)
}

// failover gives the work to the destination when the source is gone. With
// many writers there is nothing to fence before: the source stays what it is
// until the destination serves, and if it comes back first nothing has changed.
func (r run) failover() Step {
	switch {
	case r.single():
		return r.singleFailover()
	case r.src.ID != "" && r.src.Health != forestall.HealthFailed:
		return r.abort("%s has recovered: %s", r.src.ID, r.src.Reason)
	case r.dst.Health == forestall.HealthFailed:
		return r.abort("the destination failed: %s", r.dst.Reason)
	}
	if other := r.otherCarrier(); r.src.ID == "" && other != "" {
		return r.abort("%s is active; specify it as the source", other)
	}
	last := func(address string) []fsm.Command {
		var c []fsm.Command
		if r.src.ID != "" {
			c = append(c, r.order(r.src.ID, fsm.TriggerFenceFailed, "%s", r.op.Reason))
		}
		return append(c, r.takeOver(address, "failed; kept in quarantine for investigation")...)
	}
	switch {
	case r.dst.IsActive(): // the switchover before it got that far
		return do(last(r.dst.Address)...)
	case r.op.Step == "fence", r.op.Step == "escalated":
		return do(r.advance("activate", "a multi-writer group needs no fencing"))
	case r.op.Step == "activate":
		return r.activate(last)
	}
	return r.abort("unknown step %q", r.op.Step)
}

// otherCarrier is a resource that has the work beside source and destination.
func (r run) otherCarrier() forestall.ResourceID {
	for _, m := range r.s.ResourcesOf(r.op.Group) {
		if m.IsActive() && m.ID != r.src.ID && m.ID != r.dst.ID {
			return m.ID
		}
	}
	return ""
}
