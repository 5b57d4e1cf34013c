package main

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/testkit/claims"
	"github.com/forestall/forestall/internal/testkit/history"
)

// classes lists the faults for which Forestall may truthfully name each cause.
var classes = map[claims.Fault]string{
	claims.Load:     "overload",
	claims.PowerOff: "environment-lost node-lost standby-lost replay-delayed archiver-lost standby-link-cut stale-standby files-host-lost",
	claims.Silence:  "agent-kill node-clock node-pause standby-stall cpu-stall disk-stall agent-disk-hung agent-disk-cut-off",
	claims.Link: "control leader-cut-off leader-mute leader-deaf loss distance narrow environment-cut-off node-cut-off node-unreachable agent-disk-cut-off " +
		"network-stall switch-stall standby-link-cut primary-link-cut replication-link-cut stale-standby",
}

func (n nemesis) class() (all claims.Fault) {
	for class, names := range classes {
		if slices.Contains(strings.Fields(names), n.name) {
			all |= class
		}
	}
	return all
}

// permanentGroups returns the groups that exist in every round.
func (w *world) permanentGroups() []string {
	groups := []string{shop}
	for _, db := range w.databases {
		groups = append(groups, db.id)
	}
	return groups
}

// record starts to read what Forestall reports about the permanent groups.
func (w *world) record(ctx context.Context) (said *claims.Recorder, err error) {
	err = local.Until(ctx, limit, "a leader", func(context.Context) (_ bool, err error) {
		said, err = claims.Record(ctx, w.Client, w.permanentGroups()...)
		return err == nil, err
	})
	return said, err
}

// awaitNoCause requires that Forestall stops naming the cause of a fault in time after its end.
func (r *round) awaitNoCause(ctx context.Context, w *world) {
	if err := local.Until(ctx, claims.ResolveWithin, "end of the named cause", func(ctx context.Context) (bool, error) {
		err := claims.NamesNoCause(ctx, w.Client, w.permanentGroups()...)
		return err == nil, err
	}); err != nil {
		r.addViolation("statements: %v", err)
	}
}

// checkStatements compares what Forestall has reported during a round with what the clients got. They must still be running.
func (r *round) checkStatements(ctx context.Context, n nemesis, l load, said *claims.Recorder) {
	check := func(group string, tolerance time.Duration, began time.Time, writes func() []history.Write) {
		var run claims.Run
		if err := local.Until(ctx, limit, "a leader", func(ctx context.Context) (_ bool, err error) {
			run, err = said.Run(ctx, group)
			return err == nil, err
		}); err != nil {
			r.addViolation("statements: %v", err)
		}
		run.Injected = n.class()
		run.Started = slices.DeleteFunc(run.Started, func(op forestall.Operation) bool { return op.RequestedBy != "planner" })
		for _, w := range writes() {
			if w.Outcome == history.OK {
				run.Responses = append(run.Responses, began.Add(w.Ended))
			}
		}
		slices.SortFunc(run.Responses, time.Time.Compare)
		if untrue := run.Check(tolerance); len(untrue) > 0 {
			r.addViolation("%s: %s\n%s", group, strings.Join(untrue, "; "), run.Transcript())
		}
	}
	check(shop, tunedTolerance, l.shop.began, l.shop.all)
	for _, db := range l.databases {
		check(db.id, db.tolerance, time.Now().Add(-db.rows.Now()), db.throughRouters)
	}
}

// throughRouters returns the writes of all clients that a router counts, including the pools and the patient ones.
func (l workload) throughRouters() []history.Write {
	return slices.DeleteFunc(slices.Clone(l.rows.SoFar().Writes), func(w history.Write) bool { return w.Client >= direct && w.Client < pooled })
}
