package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/forestall/forestall/agent"
	"github.com/forestall/forestall/agent/light"
	"github.com/forestall/forestall/internal/host/local"
)

// populate starts the real agents and their groups, so that the first groups run on them. It then
// records the tape, and starts the light agents and the other groups.
func (f *fleet) populate(ctx context.Context) error {
	f.nodes = make([]agent.Config, f.size)
	enrolled, active, err := f.grow(ctx, 0, f.real)
	if err == nil && f.real < f.size {
		if err = f.recordTape(ctx); err == nil {
			enrolled, active, err = f.grow(ctx, f.real, f.size)
		}
	}
	if err != nil {
		return err
	}
	f.results.add("all agents enrolled, all groups active", "%.1f s, %.1f s", enrolled.Seconds(), active.Seconds())
	f.reportFenced("creating the groups")
	return f.untilSettled(ctx)
}

// grow adds a range of agents, and then their groups.
func (f *fleet) grow(ctx context.Context, from, to int) (enrolled, active time.Duration, err error) {
	began := time.Now()
	if err := f.profiled(ctx, "enroll", func() error { return inParallel(ctx, "agents started", from, to, 4, f.join) }); err != nil {
		return 0, 0, err
	}
	if err := f.untilMetrics(ctx, "all agents to connect", func(m metrics) bool { return int(m.sum("forestall_agents_connected")) == to }); err != nil {
		return 0, 0, err
	}
	enrolled = time.Since(began)
	err = f.profiled(ctx, "start", func() error { return inParallel(ctx, "groups started", 2*from, 2*to, f.starting, f.startGroup) })
	return enrolled, time.Since(began) - enrolled, err
}

// inParallel calls do for a range of numbers, at most limit at a time, and prints its progress.
func inParallel(ctx context.Context, what string, from, to, limit int, do func(context.Context, int) error) error {
	calls, ctx := errgroup.WithContext(ctx)
	calls.SetLimit(limit)
	for i := from; i < to && ctx.Err() == nil; i++ {
		if calls.Go(func() error { return do(ctx, i) }); i%1000 == 999 {
			fmt.Fprintf(os.Stderr, "%s  %d %s\n", time.Now().Format(time.TimeOnly), i+1, what)
		}
	}
	return calls.Wait()
}

// startGroup applies group i, and waits until it serves and has a standby.
func (f *fleet) startGroup(ctx context.Context, i int) error {
	err := local.Until(ctx, time.Minute, "a leader to accept "+string(groupID(i)), func(ctx context.Context) (bool, error) {
		if err := f.apply(ctx, f.spec(i)); err != nil {
			return false, errors.Join(err, sleep(ctx, time.Second))
		}
		return true, nil
	})
	for l, began := f.world.of(groupID(i)), time.Now(); err == nil && (l.active() == "" || l.size() < 2); {
		if time.Since(began) > patience {
			return fmt.Errorf("%s did not start:\n%s", groupID(i), f.explain(groupID(i)))
		}
		err = sleep(ctx, 100*time.Millisecond)
	}
	return err
}

// warmUp is the time that the detectors need to report all series of a new resource.
const warmUp = 20 * time.Second

// recordTape records the active instance of the first group, and gives the tape to the workers
// of the light agents.
func (f *fleet) recordTape(ctx context.Context) error {
	if err := sleep(ctx, warmUp); err != nil {
		return err
	}
	l := f.world.of(groupID(0))
	of := Task{Resource: l.active(), Node: l.node(l.active())}
	var tape light.Tape
	for i := range f.real {
		if nodeID(i) == of.Node {
			if err := f.worker(i).Call("Worker.Record", of, &tape); err != nil {
				return err
			}
		}
	}
	for _, worker := range f.workers[f.realWorkers():] {
		if err := worker.Call("Worker.Replay", tape, new(bool)); err != nil {
			return err
		}
	}
	return nil
}
