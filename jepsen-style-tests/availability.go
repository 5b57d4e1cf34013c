package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/local"
	"github.com/forestall/forestall/test/history"
)

// availableWithin bounds the time from a fault to a working primary while the fault
// persists. It covers detection, a lease, a promotion and sync_policy, with room for a
// manual operation that times out first.
const availableWithin = time.Minute

// awaitPrimaries checks the availability invariant. The fault stays in place and nothing
// is restarted until the clients of every database can commit again.
func (s *suite) awaitPrimaries(ctx context.Context, n nemesis, r *round, l load, injected time.Time) error {
	waiting := l.databases
	if n.environment {
		waiting = survivors(waiting, s.world.scenario.environmentOf(r.Whom))
	}
	var down []workload
	_ = local.Until(ctx, availableWithin-time.Since(injected), "primary", func(ctx context.Context) (bool, error) { // down has the result
		down = slices.DeleteFunc(slices.Clone(waiting), func(db workload) bool { return available(db.routed(), db.rows.Now()-quiet) })
		if len(down) > 0 && n.environment {
			s.failOverInStorm(ctx, r, down)
		}
		return len(down) == 0, nil
	})
	if ctx.Err() != nil {
		return ctx.Err()
	}
	for _, db := range down {
		asking, cancel := context.WithTimeout(ctx, 5*time.Second)
		g, _ := s.world.GetGroup(asking, &forestallpb.GetGroupRequest{Id: db.id}) // the servers may be down
		cancel()
		r.broke("availability: %s has no working primary %s after the fault began; last decision: %q", db.id, availableWithin, g.GetDecision().GetReason())
	}
	return nil
}

// survivors returns the databases that have at most one copy on the given hosts. After the
// loss of two copies, a failover could lose writes and a primary may lack its standby.
func survivors(all []workload, lost []string) []workload {
	return slices.DeleteFunc(slices.Clone(all), func(db workload) bool {
		return len(slices.DeleteFunc(slices.Clone(db.nodes), func(n string) bool { return !slices.Contains(lost, n) })) > 1
	})
}

// failOverInStorm acts as the manual tells an operator to: the loss of several hosts starts
// storm mode, in which a failover must be ordered. It never accepts data loss, and a
// rejected request is repeated by the next call.
func (s *suite) failOverInStorm(ctx context.Context, r *round, down []workload) {
	ctx, cancel := context.WithTimeout(ctx, 2*apiTimeout)
	defer cancel()
	if status, _ := s.world.GetStatus(ctx, &forestallpb.GetStatusRequest{}); len(status.GetStorms()) == 0 {
		return
	}
	lost := s.world.scenario.environmentOf(r.Whom)
	for _, db := range down {
		g, _ := s.world.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: db.id})
		if g.GetGroup().GetOperation() != "" || !slices.ContainsFunc(g.GetGroup().GetResources(), func(m *forestallpb.Resource) bool {
			return m.GetRole() == string(forestall.RoleWriter) && slices.Contains(lost, m.GetNode())
		}) {
			continue
		}
		if started, _ := s.world.StartOperation(ctx, &forestallpb.StartOperationRequest{Group: db.id, Kind: string(forestall.Failover), Reason: "storm mode"}); started.GetOperation() != nil {
			r.StormFailovers = append(r.StormFailovers, db.id)
		}
	}
	_ = sleep(ctx, time.Second) // the caller checks ctx
}

// avoidBackOff switches over each database whose last two moves were failovers. Forestall
// delays further consecutive failovers by up to five minutes, and the rounds are meant to
// be independent.
func (s *suite) avoidBackOff(ctx context.Context) error {
	for _, db := range s.world.databases {
		if s.story.consecutiveFailovers(db.id) >= 2 {
			if err := s.world.move(ctx, db); err != nil {
				return err
			}
		}
	}
	return nil
}

// consecutiveFailovers counts a group's failovers since its last planned move.
func (s *story) consecutiveFailovers(group string) (n int) {
	for _, o := range slices.SortedFunc(maps.Values(s.operations), func(a, b *forestallpb.Operation) int { return cmp.Compare(a.GetSequence(), b.GetSequence()) }) {
		switch kind := forestall.OperationKind(o.GetKind()); {
		case o.GetGroup() != group || o.GetState() != string(forestall.Succeeded):
		case kind == forestall.Failover:
			n++
		case kind == forestall.Switchover || kind == forestall.Failback:
			n = 0
		}
	}
	return n
}

// available reports whether some client has committed every write since the given time,
// and was still committing in the second half of the quiet period. Clients of a router on
// the faulty host may fail.
func available(writes []history.Write, since time.Duration) bool {
	byClient := map[int][]history.Write{}
	for _, w := range writes {
		byClient[w.Client] = append(byClient[w.Client], w)
	}
	for _, own := range byClient {
		if steady(own, since) && steady(own, since+quiet/2) {
			return true
		}
	}
	return false
}

var manualOperations = []forestall.OperationKind{forestall.Switchover, forestall.Failover, forestall.Failback, forestall.RollingRestart, forestall.Drill}

// interfere acts as an impatient operator. In half of the rounds it orders an operation
// shortly after the fault, whatever the group's state, and sometimes cancels it. The
// cluster may refuse either request, but must keep every invariant.
func (s *suite) interfere(ctx context.Context, n nemesis, r *round, dice *rand.Rand) error {
	kind := manualOperations[dice.IntN(len(manualOperations))]
	delay, cancelAfter := time.Duration(dice.Int64N(int64(3*time.Second))), time.Duration(dice.Int64N(int64(time.Second)))
	skip, cancels := dice.IntN(2) == 0, dice.IntN(3) == 0
	if n.then != "" {
		kind, skip, cancels = n.then, false, false
	}
	if skip || n.planned || slices.Contains([]string{control, "none"}, n.name) {
		return nil
	}
	if err := sleep(ctx, delay); err != nil {
		return err
	}
	asking, cancel := context.WithTimeout(ctx, 2*apiTimeout)
	defer cancel()
	r.Manual = string(kind)
	started, err := s.world.StartOperation(asking, &forestallpb.StartOperationRequest{Group: r.Target, Kind: string(kind), Reason: "fault test"})
	if err == nil && cancels && sleep(asking, cancelAfter) == nil {
		r.Manual += ", then cancel"
		_, err = s.world.CancelOperation(asking, &forestallpb.CancelOperationRequest{Id: started.GetOperation().GetId(), Reason: "fault test"})
	}
	if err != nil {
		r.Manual += fmt.Sprintf(" (%v)", err)
	}
	return sleep(ctx, quiet) // commits from before the operation must not count
}
