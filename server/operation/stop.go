package operation

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

// stopAll ends a group that a person deletes: one resource after the other is
// drained, fenced and removed, what carries no work first; the group goes with
// the last one. The destination is the resource in hand. What fails is tried
// again for ever: half stopped is what nobody asked for, and the person has
// another way out, which every wait names.
//
// A group that is released ends in the same order, and each is handed back as it
// runs (docs/adr/0066). It keeps its role until the group goes: the state has no
// other for what works and is nobody's.
func (r run) stopAll() Step {
	verb := r.verb()
	switch {
	case r.dst.ID == "", len(r.op.Steps) == 1:
		if why := r.alone(); fsm.HandBackMode(r.op) != "" && why != "" && r.waited() < syncWithin {
			return wait("%s", why)
		}
		return do(r.stopNext("")...)
	case verb == string(forestall.VerbRelease):
		res, waiting := r.insist(forestall.VerbRelease, func(forestall.TaskResult) string { return "" })
		if !res.Done {
			return waiting
		}
		return do(r.releaseNext(res.Message)...)
	case verb == string(forestall.VerbDrain) && r.dst.Health == forestall.HealthFailed:
		return do(r.stop(r.dst, "the resource failed while draining")...)
	case verb == string(forestall.VerbDrain):
		waiting, msg := r.emptied(r.dst)
		if msg == "" {
			return waiting
		}
		return do(r.order(r.dst.ID, fsm.TriggerFence, "drained"), r.numbered(forestall.VerbFence, r.dst, "%s", msg))
	case verb == string(forestall.VerbFence):
		proven, said, waiting := r.fenced()
		if said == "" {
			return waiting
		}
		return do(proven, r.retiring(r.dst), r.numbered(forestall.VerbDeprovision, r.dst, "%s", said))
	case verb == string(forestall.VerbDeprovision):
		res, waiting := r.insist(forestall.VerbDeprovision, func(forestall.TaskResult) string { return "" })
		if !res.Done {
			return waiting
		}
		return do(append([]fsm.Command{fsm.RemoveResource{Resource: r.dst.ID, Operation: r.op.ID}}, r.stopNext(r.dst.ID)...)...)
	}
	return wait("unknown step %q: %s", r.op.Step, r.wayOut())
}

// wayOut is what a person can do when something cannot be stopped.
func (r run) wayOut() string {
	return fmt.Sprintf("to stop managing the group and leave its resources unchanged, run forestall group release %s --as-is", r.op.Group)
}

// fenced has the resource in hand fenced until its process set was seen empty
// (rule 1 d), and then gives the transition that says so; said is empty before.
func (r run) fenced() (proven fsm.Transition, said string, waiting Step) {
	res, waiting := r.insist(forestall.VerbFence, func(res forestall.TaskResult) string {
		if !res.Empty {
			return "some of its processes may still be running"
		}
		return ""
	})
	if !res.Done {
		return proven, "", waiting
	}
	proven = r.order(r.dst.ID, fsm.TriggerQuarantine, "its agent confirmed that all its processes have exited")
	proven.Proof = fsm.ProofGone
	return proven, fmt.Sprintf("%s is stopped: %s", r.dst.ID, cmp.Or(res.Message, "its agent confirmed that all its processes have exited")), Step{}
}

// stopNext turns to the next resource, other than one that is removed by now;
// without one, the group is deleted.
func (r run) stopNext(removed forestall.ResourceID) []fsm.Command {
	left := slices.DeleteFunc(r.s.ResourcesOf(r.op.Group), func(res forestall.Resource) bool { return res.ID == removed })
	if len(left) == 0 {
		return []fsm.Command{r.end(), fsm.DeleteGroup{ID: r.op.Group, Disposition: forestall.Refuse}}
	}
	how := fsm.HandBackMode(r.op)
	if idle := slices.ContainsFunc(left, func(res forestall.Resource) bool { return !res.IsActive() }); how == forestall.HandBack || how != "" && !idle {
		return []fsm.Command{r.numbered(forestall.VerbRelease, inOrder(left)[0], "resources to release: %d", len(left))}
	}
	next := slices.IndexFunc(left, func(res forestall.Resource) bool { return !res.IsActive() })
	why := fmt.Sprintf("resources remaining: %d", len(left))
	if removed != "" {
		why = fmt.Sprintf("%s was removed, %s", removed, why)
	}
	return r.stop(left[max(next, 0)], why)
}

// inOrder has who carries no work first.
func inOrder(all []forestall.Resource) []forestall.Resource {
	slices.SortStableFunc(all, func(a, b forestall.Resource) int {
		switch {
		case a.IsActive() == b.IsActive():
			return 0
		case b.IsActive():
			return -1
		}
		return 1
	})
	return all
}

// releaseNext turns to the resource after the one in hand, which was handed back;
// without one, the group is forgotten.
func (r run) releaseNext(said string) []fsm.Command {
	all := inOrder(r.s.ResourcesOf(r.op.Group))
	said = fmt.Sprintf("%s on %s: %s", r.dst.ID, r.dst.Node, said)
	if next := 1 + slices.IndexFunc(all, func(res forestall.Resource) bool { return res.ID == r.dst.ID }); next < len(all) {
		return []fsm.Command{r.numbered(forestall.VerbRelease, all[next], "%s", said)}
	}
	return []fsm.Command{r.advance("forget", "%s", said), fsm.DeleteGroup{ID: r.op.Group, Disposition: forestall.Release}}
}

// stop is how the end of res begins, by what it is now.
func (r run) stop(res forestall.Resource, why string) []fsm.Command {
	turn := func(verb forestall.TaskVerb) fsm.AdvanceOperation { return r.numbered(verb, res, "%s", why) }
	switch {
	case res.Phase == forestall.Fencing:
		return []fsm.Command{turn(forestall.VerbFence)}
	case res.Phase == forestall.Retiring:
		return []fsm.Command{turn(forestall.VerbDeprovision)}
	case !res.IsActive():
		return []fsm.Command{turn(forestall.VerbDeprovision), r.retiring(res)}
	}
	deadline := r.now.Add(r.spec.Policy.DrainTimeout.D())
	drained := r.route(routing.Drain(r.g.Route, res.ID, deadline), r.g.Epoch)
	drained.Route.Endpoints = slices.DeleteFunc(drained.Route.Endpoints, func(e forestall.Endpoint) bool {
		_, there := r.s.Resource(e.Resource)
		return !there
	})
	switch {
	case res.Health == forestall.HealthFailed:
		return []fsm.Command{turn(forestall.VerbFence), r.order(res.ID, fsm.TriggerFenceFailed, "%s", r.op.Reason), drained}
	case res.Phase == forestall.Draining:
		return []fsm.Command{turn(forestall.VerbDrain)}
	}
	return []fsm.Command{turn(forestall.VerbDrain), r.order(res.ID, fsm.TriggerDrain, "%s", r.op.Reason), drained}
}

// numbered is the next step, named by its verb and its number, so that each
// order is a new one.
func (r run) numbered(verb forestall.TaskVerb, res forestall.Resource, format string, args ...any) fsm.AdvanceOperation {
	c := r.advance(fmt.Sprintf("%s-%d", verb, len(r.op.Steps)), format, args...)
	c.Destination = res.ID
	return c
}

func (r run) retiring(res forestall.Resource) fsm.Transition {
	away := r.order(res.ID, fsm.TriggerRetire, "%s", r.op.Reason)
	away.Role, away.Phase = forestall.RoleNone, forestall.Retiring
	return away
}

// insist has a verb done to the resource in hand; bad says what is wrong with a
// result that is well else. Until it is well the result is not Done, and the
// step is what to do meanwhile.
func (r run) insist(verb forestall.TaskVerb, bad func(forestall.TaskResult) string) (forestall.TaskResult, Step) {
	t := r.task(verb, r.dst, retireWithin)
	res, done, why := r.outcome(t)
	if !done || !res.Done && !r.v.Connected[t.Node] { // the order stands until its agent is back
		s := r.inFlight(t, res)
		if !r.v.Connected[t.Node] {
			s.Waiting += "; " + r.wayOut()
		}
		return forestall.TaskResult{}, s
	}
	if why == "" {
		why = bad(res)
	}
	if why == "" {
		return res, Step{}
	}
	pause := r.pause(string(verb))
	if r.since() < pause {
		return forestall.TaskResult{}, wait("%s of %s on %s: %s; retrying after %s; %s", verb, r.dst.ID, r.dst.Node, why, pause, r.wayOut())
	}
	return forestall.TaskResult{}, do(r.again("%s of %s: %s", verb, r.dst.ID, why))
}

// again is one more attempt at the running step: a new order, and the same
// record, which says how many there were.
func (r run) again(format string, args ...any) fsm.AdvanceOperation {
	last := r.op.Steps[len(r.op.Steps)-1]
	n := max(1, last.Attempts)
	return r.advance(fmt.Sprintf("%s.%d", last.Name, n+1), "attempt %d: %s", n, fmt.Sprintf(format, args...))
}

// pause is how long the running step is left alone after it went wrong; it
// doubles with each attempt in a row that is for the same verb.
func (r run) pause(verb string) time.Duration {
	n := 0
	for _, st := range slices.Backward(r.op.Steps) {
		if first, _, _ := strings.Cut(st.Name, "-"); first != verb {
			break
		}
		n += max(1, st.Attempts)
	}
	return min(retryAfter<<min(max(n-1, 0), 10), retryAtMost)
}
