package operation

import (
	"cmp"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

// stopInstance stops one resource of a service, which keeps its role and its data. The first such operation
// drains every instance, so that the last ones do not get all the traffic.
func (r run) stopInstance() Step {
	switch r.verb() {
	case string(forestall.VerbDrain):
		if !r.spec.Stopped() {
			return r.abort("the group should run again")
		}
		waiting, message := r.drainResource(r.src)
		if message == "" {
			return waiting
		}
		return do(r.advance(string(forestall.VerbFence), "%s", message))
	case string(forestall.VerbFence):
		res, pending, failure := r.runOn(r.src.Node, forestall.VerbFence, r.plannedStopLimit(r.src))
		switch {
		case pending != nil:
			return *pending
		case failure != "" || !res.Empty:
			return r.fail("cannot stop %s: %s", r.src.ID, cmp.Or(failure, res.Message))
		case r.v.Seen[r.src.ID].Running == "yes" && !r.agentSilent(r.src) && r.waited() < r.plannedStopLimit(r.src):
			return wait("waiting for %s to report that %s has stopped", r.src.Node, r.src.ID)
		}
		return do(r.end())
	}
	if !r.spec.Stopped() {
		return do(r.s.Withdrawal(r.op.ID, "the group should run again"))
	}
	next := r.advance(string(forestall.VerbFence), "%s has no clients", r.src.ID)
	if r.src.IsActive() && r.v.Seen[r.src.ID].Running != "no" {
		next = r.advance(string(forestall.VerbDrain), "the group takes no new requests")
	}
	drained := r.g.Route
	for _, e := range drained.Endpoints {
		if e.Weight > 0 {
			drained = routing.Drain(drained, e.Resource, r.now.Add(r.spec.Policy.DrainTimeout.D()))
		}
	}
	if routing.SameWeights(drained, r.g.Route) {
		return do(next)
	}
	return do(r.route(drained, r.g.Epoch), next)
}

// undoStop makes a drained instance serve again.
func (r run) undoStop(undone fsm.EndOperation) Step {
	if r.steps(string(forestall.VerbDrain)) == 0 || r.steps(string(forestall.VerbFence)) > 0 {
		return do(undone)
	}
	_, pending, failure := r.runOn(r.src.Node, forestall.VerbActivate, undoWithin)
	switch {
	case pending != nil:
		return *pending
	case failure != "":
		return r.fail("%s; %s may still be drained: %s", undone.Error, r.src.ID, failure)
	}
	return do(undone)
}

// startInstance starts a resource that stopInstance has stopped, in its former role. A writer gets the next
// epoch, because its fence may have revoked the current one.
func (r run) startInstance() Step {
	if r.src.Role == forestall.RoleWriter && !r.op.NoReturn {
		epoch := r.g.NextEpoch()
		return do(r.nextEpoch("", forestall.Position{}), r.route(r.g.Route, epoch), r.advance(string(forestall.VerbActivate), "epoch %d", epoch))
	}
	t := r.task(forestall.VerbProvision, r.src, r.startLimit(activateWithin))
	if r.src.IsActive() {
		t.Verb = forestall.VerbActivate
	}
	active := r.activeResources()
	if i := slices.IndexFunc(active, func(m forestall.Resource) bool { return !m.Stopped && m.Health != forestall.HealthFailed }); i >= 0 {
		t.Source = active[i].Address
	}
	res, done, failure := r.outcome(t)
	switch {
	case failure != "":
		return r.fail("cannot start %s: %s", r.src.ID, failure)
	case !done && r.agentSilent(r.src):
		return r.fail("cannot start %s: the agent on %s stopped reporting", r.src.ID, r.src.Node)
	case !done:
		return r.inFlight(t, res)
	case res.Address != "" && res.Address != r.src.Address:
		return r.afterStart(r.src, res, r.end(), fsm.SetAddress{Resource: r.src.ID, Address: res.Address})
	}
	return r.afterStart(r.src, res, r.end())
}
