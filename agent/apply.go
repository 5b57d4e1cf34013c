package agent

import (
	"bytes"
	"context"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/assignment"
)

// applyAssignments applies the stored assignment, so that starting needs no server, and then
// each new one until ctx ends.
func (a *Agent) applyAssignments(ctx context.Context) error {
	defer a.prober.Stop()
	defer a.watchers.Stop()
	defer a.roleChecks.Stop()
	a.apply(ctx, a.assignments.Current())
	// Poll the router's sessions during a switchover, because the leader waits for them to
	// become idle.
	ticks := time.NewTicker(drainPollEvery)
	ticks.Stop()
	defer ticks.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-ticks.C:
			if a.router != nil && openSessions(a.router.Status()) != a.reportedSessions.Load() {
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
			a.outbox.Wake() // a move waits for the report that its route is applied
			if err := a.assignments.Commit(next); err != nil {
				a.log.Error("cannot save the assignment; after a restart without servers, the previous one would apply", "err", err)
			}
			a.outbox.Wake()
			a.watchers.CheckNow(func(r forestall.Resource) bool { return next.GroupChanged(last, r.Group) }) // a move waits for replication positions too
			if ticks.Stop(); next.HoldsSessions() {
				ticks.Reset(drainPollEvery)
			}
		}
	}
}

// drainPollEvery is how often active sessions are counted during a switchover. A change in
// their number is reported immediately.
const drainPollEvery = 5 * time.Millisecond

// routerStatus returns the status of the routes for a report, and remembers its session count.
func (a *Agent) routerStatus() []forestall.RouterStatus {
	if a.router == nil {
		return nil
	}
	st := a.router.Status()
	a.reportedSessions.Store(openSessions(st))
	return a.withReadStatus(st)
}

// openSessions returns the number of active sessions in all routes.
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
	r, ok := a.router.(remover)
	if !ok {
		return
	}
	for _, st := range a.router.Status() {
		if slices.ContainsFunc(next.Routes, func(r forestall.Route) bool { return r.Group == st.Group }) {
			continue
		}
		if err := r.Remove(ctx, st.Group); err != nil {
			a.log.Warn("route not removed", "group", st.Group, "err", err)
		}
	}
}

// apply updates the router, the watchers and the probes to match next.
func (a *Agent) apply(ctx context.Context, next *assignment.Assignment) {
	if a.router != nil {
		a.validEpochs.Watch(ctx, next.LeasedEpochs())
		publishStandbys(a.router, next)
		for _, r := range next.Routes {
			if err := a.router.Apply(ctx, r); err != nil {
				a.log.Warn("route not applied", "group", r.Group, "err", err)
			}
		}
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
			a.sampler.ResetDetectors(old.Resource.ID)
		}
	}
}
