package process

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/ready"
	"github.com/forestall/forestall/drivers/owned"
)

// daemonizesWithin is how soon after its port opens a program that daemonizes has exited.
const daemonizesWithin = 200 * time.Millisecond

// limitStart applies the start timeout to ctx. An instance's first start may copy data, so only
// its task limits it unless the spec sets start_timeout.
func limitStart(ctx context.Context, ref drivers.Ref, first bool) (context.Context, context.CancelFunc) {
	if first && ref.Spec.StartTimeout == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, ref.Spec.StartLimit())
}

// assignPort gives the instance a free port, unless it is a worker.
func (r *record) assignPort(ref drivers.Ref) (err error) {
	if r.Portless = ref.Spec.IsWorker(); r.Portless {
		r.Port = 0
		return nil
	}
	r.Port, err = owned.FreePort(ref, ref.Spec.Process.Port, r.Port)
	return err
}

// await repeats check until it passes, the main process exits or ctx ends.
func (d *Driver) await(ctx context.Context, ref drivers.Ref, r record, check func() (string, error)) (string, error) {
	began, why := time.Now(), "no response"
	for wait := 5 * time.Millisecond; ; wait = min(2*wait, 250*time.Millisecond) {
		message, err := check()
		switch {
		case !r.alive():
			return "", d.failedStart(ctx, ref, r)
		case ctx.Err() != nil: // an interrupted probe is inconclusive, which would count as passed
		case err == nil:
			return message, nil
		default:
			why = err.Error()
		}
		ref.Report(50, fmt.Sprintf("not ready for %v: %s", time.Since(began).Round(time.Second), why))
		if owned.Sleep(ctx, wait) != nil {
			return "", ready.NotReady(ctx, began, why+"; "+lastOutput(ref, r))
		}
	}
}

// finishStart waits until a newly started process passes its probes. The task keeps running
// meanwhile, so the servers do not take the failing probes of a slow start for a failure.
func (d *Driver) finishStart(ctx context.Context, ref drivers.Ref, r record) error {
	if !r.Starting && !ref.Restarting {
		return nil
	}
	ctx, cancel := limitStart(ctx, ref, false)
	defer cancel()
	// The servers watch other new instances without probes, so that their clients need not wait.
	if len(ref.Spec.Probes) == 0 && (r.Portless || ref.Tier == forestall.Warm && ref.Role == forestall.RoleStandby) {
		if err := d.staysUp(ctx, ref, r, ready.SurvivalTime); err != nil {
			return err
		}
	}
	if _, err := d.awaitProbes(ctx, ref, r, readinessProbes(ref, r)); err != nil {
		return err
	}
	_, err := change(ctx, ref, func(r *record) error { r.Starting = false; return nil })
	return err
}

// staysUp checks that the main process keeps running for the given time.
func (d *Driver) staysUp(ctx context.Context, ref drivers.Ref, r record, period time.Duration) error {
	began := time.Now()
	brief, cancel := context.WithTimeout(ctx, period)
	defer cancel()
	switch {
	case r.mainProcess().Ended(brief) == nil:
		return d.failedStart(ctx, ref, r)
	case ctx.Err() != nil:
		return ready.NotReady(ctx, began, "checking that it keeps running")
	}
	return nil
}

// failedStart kills any processes that remain after the main process has exited, and returns
// an error that explains the exit.
func (d *Driver) failedStart(ctx context.Context, ref drivers.Ref, r record) error {
	d.watch.Reap(ref.Resource, r.mainProcess())
	err := d.target(ref).stop(ctx, 0)
	d.engine.Await(ctx, r.Container.ID)
	d.servers.StartFailed(ctx, d.instance(ref, r))
	return errors.Join(fmt.Errorf("the process exited during startup%s", d.postMortem(ref, r)), err)
}
