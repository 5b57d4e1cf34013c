package agent

import (
	"bytes"
	"context"
	"slices"
	"time"

	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// applyAssignments applies the stored assignment, so that starting needs no server, and then
// each new one until ctx ends.
func (a *Agent) applyAssignments(ctx context.Context) error {
	unsaved := func(err error) {
		a.log.Error("cannot save the assignment; after a restart without servers, the previous one would apply", "err", err)
	}
	a.assignments.Saver.OnLateError = unsaved
	defer a.assignments.Saver.Flush()
	defer a.prober.Stop()
	defer a.watchers.Stop()
	defer a.roleChecks.Stop()
	a.apply(ctx, a.assignments.Current())
	// Poll the router's sessions during a switchover, because the leader waits for them to
	// become idle.
	ticks := time.NewTicker(drainPollEvery)
	ticks.Stop()
	defer ticks.Stop()
	var holding map[forestall.GroupID]bool
	var sessions int64
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-ticks.C:
			if open := openSessions(a.router.statusOf(holding)); open != sessions {
				sessions = open
				a.outbox.Wake()
			}
		case m := <-a.assignments.Incoming():
			m = a.assignments.Complete(m)
			last := a.assignments.Current()
			if ca := m.GetFederationCa(); !bytes.Equal(ca, last.Message().GetFederationCa()) {
				a.keys.SaveFederationCAs(ca)
			}
			next, err := last.Next(m)
			if err != nil {
				a.log.Error("cannot decode the assignment; keeping the previous one", "err", err)
				continue
			}
			a.removeRoutes(ctx, next)
			a.apply(ctx, next)
			holding = next.HoldingSessions(a.usage.InUse)
			sessions = openSessions(a.router.statusOf(holding))
			a.outbox.Wake() // a move waits for the report that its route is applied
			if err := a.assignments.Commit(next); err != nil {
				unsaved(err)
			}
			a.secrets.Wake()
			a.watchers.CheckNow(func(r forestall.Resource) bool { return next.GroupChanged(last, r.Group) }) // a move waits for replication positions too
			if ticks.Stop(); len(holding) > 0 {
				ticks.Reset(drainPollEvery)
			}
		}
	}
}

// drainPollEvery is how often active sessions are counted during a switchover. A change in
// their number is reported immediately.
const drainPollEvery = 5 * time.Millisecond

// openSessions returns the number of active sessions in the given routes.
func openSessions(status []forestall.RouterStatus) (n int64) {
	for _, st := range status {
		for _, e := range st.Endpoints {
			n += int64(e.Open)
		}
	}
	return n
}

// removeRoutes removes the routes that are not in next.
func (a *Agent) removeRoutes(ctx context.Context, next *assignment.Assignment) {
	assigned := make(map[forestall.GroupID]bool, len(next.Routes))
	for i := range next.Routes {
		assigned[next.Routes[i].Group] = true
	}
	for _, st := range a.router.Status() {
		if assigned[st.Group] {
			continue
		}
		if err := a.router.Remove(ctx, st.Group); err != nil {
			a.log.Warn("route not removed", "group", st.Group, "err", err)
		}
	}
}

// applyRoutes passes the routes that are new, or were not applied last time, to the routers.
func (a *Agent) applyRoutes(ctx context.Context, next *assignment.Assignment) {
	epochs := next.LeasedEpochs()
	a.pinRoutes(next)
	a.validEpochs.Watch(ctx, epochs)
	publishStandbys(a.router, next)
	var routes []forestall.Route
	var messages []*forestallpb.Route
	applied := make(map[*forestallpb.Route]bool, len(next.Routes))
	for i, m := range next.Message().GetRoutes() { // a delta leaves the other messages in place
		if applied[m] = a.appliedRoutes[m]; !applied[m] {
			routes, messages = append(routes, next.Routes[i]), append(messages, m)
		}
	}
	for i, err := range a.router.applyAll(ctx, routes) {
		if applied[messages[i]] = err == nil; err != nil {
			a.log.Warn("route not applied", "group", routes[i].Group, "err", err)
		}
	}
	a.appliedRoutes = applied
	a.failed.assign(a.router, next.Message().GetAvoided())
	a.pinRoutes(next) // an integration lists a route only once it has it
	a.validEpochs.Set(epochs)
	a.routeReports.Applied(next.Revision, next.Routes)
}

// apply updates the router, the watchers and the probes to match next.
func (a *Agent) apply(ctx context.Context, next *assignment.Assignment) {
	if a.router != nil {
		a.applyRoutes(ctx, next)
	}
	removed := a.watchers.Apply(ctx, next)
	a.prober.Apply(ctx, next)
	a.reads.Apply(next)
	a.roleChecks.Apply(ctx, next)
	// Drop the state of removed resources last, because a running watcher or probe would
	// recreate it.
	for _, id := range removed {
		a.outbox.Forget(id)
		a.sampler.ResetDetectors(id)
		a.runner.Forget(id)
		a.shutdown.Forget(id)
	}
	for _, old := range a.assignments.Current().Resources {
		if !old.Own && !slices.ContainsFunc(next.Resources, func(as assignment.Assigned) bool { return as.Resource.ID == old.Resource.ID }) {
			a.outbox.Forget(old.Resource.ID)
			a.sampler.ResetDetectors(old.Resource.ID)
		}
	}
}
