package operation

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

// preProvision buys a standby: place, provision, prove. The first resource of
// a group goes on to serve at once, since nothing carries the work yet. When a
// single writer's first one cannot be activated it is fenced and removed, and
// the planner may try another (T18); a server that was adopted is started again.
func (r run) preProvision() Step {
	placed := r.dst.ID != ""
	verb := r.verb()
	switch {
	case r.op.Step == "place" && placed:
		return r.rejoin()
	case r.op.Step == "place":
		return do(
			fsm.AddResource{Claim: r.op.ID, Resource: forestall.Resource{
				ID: r.op.Destination, Group: r.op.Group, Node: r.op.Node, Environment: r.op.Environment, Tier: r.op.Tier,
			}},
			r.advance("provision", "%s placed on %s in %s, tier %s", r.op.Destination, r.op.Node, r.op.Environment, r.op.Tier),
		)
	case r.op.Step == "rejoin":
		return r.rejoining()
	case verb == "provision":
		t := r.task(forestall.VerbProvision, r.dst, provisionLimit(r.spec, r.op))
		t.Source, t.From, t.Sync = r.src.Address, r.from(), r.preset()
		if r.listedActive() {
			t.Role = r.carrying()
		}
		res, done, bad := r.outcome(t)
		switch {
		case bad != "" && r.op.NoReturn: // what is there was fenced, and has all its data
			return r.patiently(verb, bad)
		case bad != "":
			return r.abort("provisioning failed: %s", bad)
		case !done && t.Timeout.D() > provisionWithin && min(r.waited(), r.now.Sub(r.v.Progressed)) > provisionWithin:
			return r.abort("provisioning failed: no progress for %s (last: %q)", provisionWithin, res.Message)
		case !done && r.vanished():
			return r.abort("provisioning failed: the agent on %s stopped reporting", r.dst.Node)
		case !done && r.orphaned():
			return r.abort("provisioning failed: the source %s failed (%s) before the copy was complete", r.src.ID, r.src.Reason)
		case !done:
			return r.inFlight(t, res)
		}
		return do(r.advance("prove", "listening on %s after %s", res.Address, res.Took.D().Round(time.Millisecond)))
	case r.op.Step == "prove":
		return r.prove()
	case r.op.Step == "commit": // single writer: nobody has it, so there is nobody to fence
		next := r.advance("activate", "epoch %d", r.g.NextEpoch())
		if r.op.NoReturn { // each order is a new one
			next = r.another("activate", "epoch %d", r.g.NextEpoch())
		}
		return do(fsm.CommitEpoch{Operation: r.op.ID, Epoch: r.g.NextEpoch()}, next)
	case verb == "activate":
		return r.activate(r.first)
	case verb == string(forestall.VerbFence):
		proven, said, waiting := r.fenced()
		if said == "" {
			return waiting
		}
		if r.adopts() {
			again := r.order(r.dst.ID, fsm.TriggerRejoin, "restarting on its own data, which is the only copy")
			again.Health, again.Phase, again.Tier = forestall.Unknown, forestall.Provisioning, forestall.Hot
			return do(proven, again, r.another("provision", "%s", said))
		}
		return do(proven, r.advance("retire", "%s", said))
	case r.op.Step == "retire":
		return r.retire("activation failed", fsm.EndOperation{ID: r.op.ID, State: forestall.FailedOperation, Error: r.said("activate")})
	}
	return r.abort("unknown step %q", r.op.Step)
}

// from is a standby that has the data as well: a copy from there does not burden the
// writer, which may be why there is to be a copy (rule 8). Empty: there is none.
func (r run) from() string {
	best := ""
	for _, m := range r.s.ResourcesOf(r.op.Group) {
		fit, _ := r.ready(m)
		// A standby that has not yet replicated from the current primary may have diverged.
		if m.ID == r.dst.ID || !follows(m) || m.Health != forestall.Healthy || !fit || !m.StaleSince.IsZero() {
			continue
		}
		if best == "" || m.Environment == r.dst.Environment {
			best = m.Address
		}
	}
	return best
}

// adopts reports that the operation takes over a server which ran before us. It is
// not ours to stop or to leave stopped because something went wrong on the way.
func (r run) adopts() bool {
	return r.op.Kind == forestall.PreProvision && r.op.Source == "" && (r.spec.Capabilities().Adopt != nil || r.fixed())
}

// patiently has the running step's order given again after a while.
func (r run) patiently(verb, bad string) Step {
	if pause := r.pause(verb); r.since() < pause {
		return wait("%s of %s: %s; retrying after %s; %s", verb, r.dst.ID, bad, pause, r.wayOut())
	}
	return do(r.again("%s of %s: %s", verb, r.dst.ID, bad))
}

// said is how the last step of that name ended.
func (r run) said(step string) string {
	for _, st := range slices.Backward(r.op.Steps) {
		if st.Name == step {
			return st.Message
		}
	}
	return ""
}

// provisionLimit returns the timeout of the task that creates the destination of op.
func provisionLimit(spec forestall.GroupSpec, op forestall.Operation) time.Duration {
	if spec.Capabilities().HoldsData && op.Source != "" {
		return copyWithin
	}
	return provisionWithin
}

// vanished reports whether the agent that provisions the destination has been gone for
// longer than a restart of the agent takes. A group that is down does not wait that long.
func (r run) vanished() bool {
	patience := proveWithin
	if r.down() {
		patience = freshFor
	}
	return !r.op.NoReturn && !r.v.Connected[r.dst.Node] && min(r.waited(), r.now.Sub(r.v.Seen[r.dst.ID].At)) > patience
}

// down reports whether an active instance of the group has failed, or its commits are blocked.
func (r run) down() bool {
	lacking := MissingSyncStandbys(r.s, r.g) > 0
	if waits := r.v.Seen[r.op.Source].Waits; waits != nil { // a new primary may still wait for the former one
		lacking = lacking || len(slices.DeleteFunc(slices.Clone(r.s.ResourcesOf(r.op.Group)), func(m forestall.Resource) bool { return !follows(m) })) < waits.K
	}
	return lacking && !r.spec.Capabilities().Sync.Degrades ||
		slices.ContainsFunc(r.carriers(), func(m forestall.Resource) bool { return m.Health == forestall.HealthFailed })
}

// orphaned reports that what is copied from is no more: its process set is gone,
// or its host is silent, for longer than the last of a copy takes to start. A
// source that was known to have failed when this was decided may be all there is.
func (r run) orphaned() bool {
	if r.src.Health != forestall.HealthFailed || !r.src.HealthSince.After(r.op.CreatedAt) || r.now.Sub(r.src.HealthSince) < freshFor {
		return false
	}
	return r.v.Seen[r.src.ID].Running == "no" || !r.v.Connected[r.src.Node]
}

// prove makes a standby of what was provisioned, when it is seen ready.
func (r run) prove() Step {
	if ready, why := r.ready(r.dst); !ready {
		if !r.rejoins() && r.vanished() {
			return r.abort("the agent on %s stopped reporting", r.dst.Node)
		}
		if r.rejoins() && (r.waited() > proveWithin || r.src.Health == forestall.HealthFailed) {
			return r.leave("%s was set up to replicate from %s but is not ready: %s", r.dst.ID, r.upstream(), why)
		}
		return r.awaitReady(why)
	}
	proven := r.provenReady()
	others := r.carriers()
	first := len(others) == 0 && len(r.g.Route.Endpoints) == 0 && r.op.Source == ""
	switch {
	case first && r.single():
		return do(proven, r.advance("commit", "ready; the group has no active instance yet"))
	case first:
		return do(proven, r.advance("activate", "ready; the group has no active instance yet"))
	case r.instance(others):
		return do(proven, r.advance("activate", "ready; %d of %d instances are active", len(others), r.spec.Instances))
	default:
		return do(proven, r.end())
	}
}

// provenReady makes a standby of the destination, which was seen ready.
func (r run) provenReady() fsm.Transition {
	seen := r.v.Seen[r.dst.ID]
	proven := r.order(r.dst.ID, fsm.TriggerReady, "readiness check passed")
	proven.Role, proven.Health, proven.Phase = forestall.RoleStandby, forestall.Healthy, forestall.Steady
	proven.Tier, proven.Address, proven.ReadyAt = r.dst.Tier, seen.Address, seen.At
	return proven
}

// carriers are the resources of the group that do its work.
func (r run) carriers() []forestall.Resource {
	return slices.DeleteFunc(slices.Clone(r.s.ResourcesOf(r.op.Group)), func(m forestall.Resource) bool { return !m.IsActive() })
}

// instance: home wants more instances than it has, and this is one. No standby
// is ever meant to be where all of the work is.
func (r run) instance(others []forestall.Resource) bool {
	if r.fixed() {
		return r.listedActive()
	}
	return r.dst.Environment == r.spec.Home && len(others) > 0 && fsm.MissingInstances(r.spec, others) > 0
}

// first gives the group's first carrier the whole route, and a further instance
// its share. A single writer's epoch was committed before; many writers need
// none before they serve.
func (r run) first(address string) []fsm.Command {
	next := routing.Join(r.g.Route, r.dst.ID, address)
	if r.single() {
		return []fsm.Command{r.route(next, r.g.Epoch), r.end()}
	}
	epoch := r.g.NextEpoch()
	return []fsm.Command{fsm.CommitEpoch{Operation: r.op.ID, Epoch: epoch, Proof: fsm.ProofMulti}, r.route(next, epoch), r.end()}
}

// deprovision retires a standby or what is left of a source.
func (r run) deprovision() Step {
	switch {
	case r.g.Deleting:
		return r.stopAll()
	case r.dst.ID == "":
		return do(r.end())
	}
	return r.retire(r.op.Reason, r.end())
}

// retire removes the destination and then ends the operation. Once that began
// it is finished, whatever end says: half of a resource is of no use.
func (r run) retire(why string, end fsm.EndOperation) Step {
	if r.dst.Phase != forestall.Retiring {
		var c []fsm.Command
		if r.dst.Phase == forestall.Activating {
			c = append(c, r.order(r.dst.ID, fsm.TriggerRollBack, "%s", why))
		}
		away := r.order(r.dst.ID, fsm.TriggerRetire, "%s", why)
		away.Role, away.Phase = forestall.RoleNone, forestall.Retiring
		return do(append(c, away)...)
	}
	t := r.task(forestall.VerbDeprovision, r.dst, retireWithin)
	if r.adopts() || r.adoptsReplica() {
		t = r.revertAdoption()
	}
	res, done, bad := r.outcome(t)
	switch {
	case !done && r.down() && !r.v.Connected[r.dst.Node] && !r.g.Deleting && t.Verb == forestall.VerbDeprovision:
		return do(end) // see Clear, which removes it when its node returns
	case !done:
		return r.inFlight(t, res)
	}
	if bad != "" {
		left := fmt.Sprintf("the resource's files and processes on %s could not be removed: %s", r.dst.Node, bad)
		switch {
		case end.State == forestall.Succeeded:
			end.State, end.Error = forestall.FailedOperation, left
		default:
			end.Error += "; " + left
		}
	}
	return do(fsm.RemoveResource{Resource: r.dst.ID, Operation: r.op.ID}, end)
}
