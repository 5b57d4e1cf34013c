package operation

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// A resource of a single writer's group that is there already, and follows nobody
// or somebody who writes no more, is made a standby of the present writer by the
// verb that makes any standby (docs/adr/0040): the writer before, from quarantine;
// a standby that is not ready; one that failed. Nothing is removed where that
// fails: its data may be all that is left.

// rejoin begins that.
func (r run) rejoin() Step {
	switch {
	case r.fixed(): // a listed member does not replicate through Forestall
	case !r.single():
		return r.fail("%s already exists (%s) and cannot rejoin a multi-writer group; specify a new resource", r.dst.ID, r.dst.State())
	case !r.src.IsActive() || r.src.Address == "":
		return r.fail("%s has no primary to replicate from", r.dst.ID)
	}
	next := r.advance("rejoin", "%s rejoins as a standby of %s", r.dst.ID, r.upstream())
	switch r.dst.Phase {
	case forestall.Quarantine:
		back := r.order(r.dst.ID, fsm.TriggerRejoin, "rejoining as a standby of %s", r.upstream())
		back.Health, back.Phase, back.Tier = forestall.Unknown, forestall.Provisioning, cmp.Or(r.op.Tier, forestall.Hot)
		return do(back, next)
	case forestall.Steady:
		lost := r.order(r.dst.ID, fsm.TriggerUnready, "rejoining as a standby of %s", r.upstream())
		lost.Phase = forestall.Provisioning
		if r.fixed() {
			lost.Tier = r.op.Tier
		}
		return do(lost, next)
	}
	return do(next)
}

// upstream names what the destination is a standby of.
func (r run) upstream() string { return cmp.Or(string(r.src.ID), string(r.op.Group)) }

// rejoins reports whether the operation is about what was there before it.
func (r run) rejoins() bool {
	return slices.ContainsFunc(r.op.Steps, func(st forestall.StepRecord) bool { return st.Name == "rejoin" })
}

// rejoining has the driver do it.
func (r run) rejoining() Step {
	t := r.task(forestall.VerbProvision, r.dst, provisionWithin)
	t.Source, t.From, t.Sync = r.src.Address, r.from(), r.preset()
	if r.fixed() && (r.dst.Health == forestall.HealthFailed || r.dst.Tier == forestall.Hot) {
		t.How = forestall.FenceImmediate // kill it if it does not respond
	}
	res, done, bad := r.outcome(t)
	switch {
	case r.fixed() && bad != "":
		return r.leave("%s", bad)
	case r.fixed() && done:
		return do(r.advance("prove", "%s", res.Message))
	case bad != "":
		return r.leave("could not start replication from %s: %s", r.src.ID, bad)
	case !done && !r.fixed() && (r.src.Health == forestall.HealthFailed || !r.src.IsActive()):
		return r.leave("the primary %s failed during the rejoin: %s", r.src.ID, r.src.Reason)
	case !done && r.vanished():
		return r.leave("the agent on %s stopped reporting", r.dst.Node)
	case !done:
		return r.inFlight(t, res)
	}
	return do(r.advance("prove", "replicating from %s after %s", r.src.ID, res.Took.D().Round(time.Millisecond)))
}

// leave ends what cannot be made a standby now: it stays what it is.
func (r run) leave(format string, args ...any) Step {
	why := fmt.Sprintf(format, args...)
	if r.spec.Capabilities().HoldsData && !r.writes(r.src) {
		why = fsm.PrimaryNotServing + why
	}
	return r.left(fsm.EndOperation{ID: r.op.ID, State: forestall.FailedOperation, Error: why})
}

// writes reports whether res has not failed, and its agent has just seen it as the primary.
func (r run) writes(res forestall.Resource) bool {
	seen := r.v.Seen[res.ID]
	return res.Health != forestall.HealthFailed && seen.Running == "yes" && seen.Role == forestall.RoleWriter && r.now.Sub(seen.At) <= freshFor
}

func (r run) left(end fsm.EndOperation) Step {
	if r.dst.Role != forestall.RoleNone || r.dst.Phase != forestall.Provisioning {
		return do(end)
	}
	back := r.order(r.dst.ID, fsm.TriggerAbort, "%s", end.Error)
	back.Phase = forestall.Quarantine
	return do(back, end)
}
