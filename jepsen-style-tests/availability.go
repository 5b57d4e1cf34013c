package main

import (
	"context"
	"fmt"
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

// awaitPrimary checks the availability invariant. The fault stays in place and nothing
// is restarted until clients can commit again.
func (s *suite) awaitPrimary(ctx context.Context, r *round, l load) error {
	err := local.Until(ctx, availableWithin-time.Since(r.Struck), "primary", func(context.Context) (bool, error) {
		return available(l.routed(), l.rows.Now()-quiet), nil
	})
	if err != nil && ctx.Err() == nil {
		asking, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		g, _ := s.world.GetGroup(asking, &forestallpb.GetGroupRequest{Id: database}) // the servers may be down
		r.broke("availability: no working primary %s after the fault began; last decision: %q", availableWithin, g.GetDecision().GetReason())
	}
	return ctx.Err()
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
	if skip || slices.Contains([]string{control, "none"}, n.name) {
		return nil
	}
	if err := sleep(ctx, delay); err != nil {
		return err
	}
	asking, cancel := context.WithTimeout(ctx, 2*apiTimeout)
	defer cancel()
	r.Manual = string(kind)
	started, err := s.world.StartOperation(asking, &forestallpb.StartOperationRequest{Group: database, Kind: string(kind), Reason: "fault test"})
	if err == nil && cancels && sleep(asking, cancelAfter) == nil {
		r.Manual += ", then cancel"
		_, err = s.world.CancelOperation(asking, &forestallpb.CancelOperationRequest{Id: started.GetOperation().GetId(), Reason: "fault test"})
	}
	if err != nil {
		r.Manual += fmt.Sprintf(" (%v)", err)
	}
	return sleep(ctx, quiet) // commits from before the operation must not count
}
