package operation

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

// Routers queue a single writer's clients while its route has no weight, and reject each after
// listen.hold_for. The functions in this file minimize that period.

const (
	// drainAttempts is how many times a planned stop of a writer may queue clients and try to
	// drain the writer.
	drainAttempts = 5
	// releaseFor is how long clients are served between two attempts to drain the writer.
	releaseFor = time.Second
)

// queueing reports whether routers queue all clients of route.
func queueing(route forestall.Route) bool {
	return len(route.Endpoints) > 0 && !slices.ContainsFunc(route.Endpoints, func(e forestall.Endpoint) bool { return e.Weight > 0 })
}

// serving returns route with all traffic going to writer.
func serving(route forestall.Route, writer forestall.ResourceID) forestall.Route {
	return routing.WithWeights(route, map[forestall.ResourceID]int{writer: 100})
}

// drainTask returns the task that waits for the open work of res to finish. On the last
// attempt to drain a writer, the task tells the driver that there will be no retry.
func (r run) drainTask(res forestall.Resource) forestall.Task {
	t := r.task(forestall.VerbDrain, res, r.spec.Policy.DrainTimeout.D())
	if t.ID = attemptOf(r.op); r.single() && r.steps("drain") >= drainAttempts {
		t.How = forestall.FenceImmediate
	}
	return t
}

// prepareTask returns the task that checks writer and waits for its long transactions
// while clients are served.
func (r run) prepareTask(writer forestall.Resource) forestall.Task {
	within := prepareWithin
	if r.steps("drain") > 0 {
		within += r.spec.Policy.DrainTimeout.D()
	}
	t := r.task(forestall.VerbPrepare, writer, within)
	t.ID = attemptOf(r.op)
	return t
}

// attemptOf is like TaskOf, but returns a new ID when a rolling restart repeats a step.
func attemptOf(op forestall.Operation) forestall.TaskID {
	if i := slices.IndexFunc(op.Steps, func(st forestall.StepRecord) bool { return st.Name == op.Step }); i >= 0 && i < len(op.Steps)-1 {
		return forestall.TaskID(fmt.Sprintf("%s-%d", TaskOf(op), len(op.Steps)))
	}
	return TaskOf(op)
}

// awaitRelease delays the next attempt to drain writer until the queued clients have been
// served. It rolls the operation back if no attempt is left.
func (r run) awaitRelease(writer forestall.Resource) (s Step, pending bool) {
	switch attempts := r.steps("drain"); {
	case attempts >= drainAttempts:
		return r.abort("could not drain %s in %d attempts: %s", writer.ID, attempts, r.op.Steps[len(r.op.Steps)-2].Message), true
	case attempts > 0 && r.since() < releaseFor:
		return wait("serving the queued clients before the next attempt to drain %s", writer.ID), true
	}
	return Step{}, false
}

// queueForRestart returns a step with the commands c, which grant the next epoch, and with a
// route that queues clients. Without queuing, the restarted database would accept connections
// before its promotion, and reject their writes.
func (r run) queueForRestart(c ...fsm.Command) Step {
	if r.spec.Capabilities().HoldsData && r.src.Health == forestall.HealthFailed && len(r.g.Route.Endpoints) > 0 {
		c = append(c, r.route(routing.WithWeights(r.g.Route, nil), r.g.NextEpoch()))
	}
	return do(c...)
}

// failRestart ends a restart as failed. It restores the route, because the source can
// still recover without another operation.
func (r run) failRestart(format string, args ...any) Step {
	s := r.fail(format, args...)
	switch route := r.g.Route; {
	case queueing(route):
		s.Commands = slices.Insert(s.Commands, 0, fsm.Command(r.route(serving(route, r.src.ID), r.g.Epoch)))
	case r.single() && len(route.Endpoints) > 0 && route.Epoch != r.g.Epoch: // routers reject a writer of another epoch
		s.Commands = slices.Insert(s.Commands, 0, fsm.Command(r.route(route, r.g.Epoch)))
	}
	return s
}

// RouteBeforeRestart returns the route that g had before its running restart queued the
// clients, or nil if there is no such restart. An operation that replaces the restart
// must roll back to this route.
func RouteBeforeRestart(s fsm.State, g forestall.Group) *forestall.Route {
	if op, _ := s.Operation(g.Operation); op.Kind == forestall.Restart && queueing(g.Route) {
		return new(serving(g.Route, op.Source))
	}
	return nil
}
