package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/host/procset"
	"github.com/forestall/forestall/probes"
)

// runProbes runs the given probes once against the instance. It returns an error
// for the first that fails. An inconclusive probe is reported but is no failure,
// as in regular probing.
func (d *Driver) runProbes(ctx context.Context, ref drivers.Ref, r record, specs []forestall.ProbeSpec) (string, error) {
	var report strings.Builder
	for _, p := range specs {
		result := d.runProbe(ctx, probes.Target{Resource: ref.Resource, Address: r.Address(ref.Host), Spec: p, Vars: variables(ref, r.Port), Group: ref.Spec})
		if result.Verdict == probes.Fail {
			return "", fmt.Errorf("probe %s: %s", p.Name, result.Reason)
		}
		fmt.Fprintf(&report, "; probe %s: %s (%s)", p.Name, result.Verdict, result.Reason)
	}
	return report.String(), nil
}

func (d *Driver) runProbe(ctx context.Context, t probes.Target) probes.Result {
	if probe := d.cfg.Probes[t.Spec.Type]; probe != nil {
		return probe(ctx, t)
	}
	return probes.Run(ctx, t, func(ctx context.Context, t probes.Target) (a probes.Answer, err error) {
		if t.Spec.HTTP == nil || len(t.Spec.Options) > 0 {
			return a, probes.Unclear(errors.New("the driver has no implementation of this probe"))
		}
		a.Reason, err = d.cfg.Check(ctx, t.Address, *t.Spec.HTTP)
		return a, err
	})
}

// awaitProbes repeats the probes until none fails, the process exits or ctx ends.
func (d *Driver) awaitProbes(ctx context.Context, ref drivers.Ref, r record, specs []forestall.ProbeSpec) (string, error) {
	return d.await(ctx, ref, r, func() (string, error) { return d.runProbes(ctx, ref, r, specs) })
}

// readinessProbes returns the probes that must pass before the instance is ready.
func readinessProbes(ref drivers.Ref, r record) []forestall.ProbeSpec {
	if ref.Spec.Process.Serve != nil && !r.Serving {
		return nil // it may reject work until it has received the serve request
	}
	return slices.DeleteFunc(slices.Clone(ref.Spec.Probes), func(p forestall.ProbeSpec) bool { return p.Vantage == "peers" })
}

// drillProbes runs the group's probes against the temporary instance that a drill started.
func (d *Driver) drillProbes(ctx context.Context, ref drivers.Ref, r record) (string, error) {
	ctx, cancel := limitStart(ctx, ref, false)
	defer cancel()
	// Skip probes with a fixed port: they would reach the real instance instead of the drill's.
	specs := slices.DeleteFunc(slices.Clone(ref.Spec.Probes), func(p forestall.ProbeSpec) bool { return p.Options["port"] != "" })
	report, err := d.awaitProbes(ctx, ref, r, specs)
	return cmp.Or(report, "; the group has no probe that applies to the copy"), err
}

// probeRun is one run of the readiness probes against one process.
type probeRun struct {
	process procset.Proc
	waiting error // reported until done is closed
	done    chan struct{}
	report  string
	err     error
}

// probesPassed returns nil once the readiness probes have passed for the current process. From
// then on the agent's regular probes determine its health. The probes run in the background,
// because their timeout may exceed that of a status check.
func (d *Driver) probesPassed(ctx context.Context, ref drivers.Ref, r record) (string, error) {
	run := d.startProbes(context.WithoutCancel(ctx), ref, r)
	select {
	case <-run.done:
		return run.report, run.err
	case <-ctx.Done():
		return "", run.waiting
	}
}

// startProbes runs the readiness probes in the background, unless they are already running or
// have passed for the current process.
func (d *Driver) startProbes(ctx context.Context, ref drivers.Ref, r record) *probeRun {
	run := &probeRun{process: r.mainProcess(), done: make(chan struct{}), waiting: errors.New("waiting for the probes to pass")}
	stored, _ := d.probeRuns.Load(ref.Dir)
	if last, ok := stored.(*probeRun); ok && last.process == run.process {
		select {
		case <-last.done:
		default:
			return last
		}
		if last.err == nil {
			return last
		}
		run.waiting = last.err
	}
	d.probeRuns.Store(ref.Dir, run)
	go func(ref drivers.Ref, r record) { // each probe has its own timeout
		defer close(run.done)
		run.report, run.err = d.runProbes(ctx, ref, r, readinessProbes(ref, r))
	}(ref, r) // capturing them would allocate in every status check
	return run
}
