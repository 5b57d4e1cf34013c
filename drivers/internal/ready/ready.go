// Package ready decides whether an adopted service is ready, by running its group's
// probes from the local node.
package ready

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/probes"
)

// ErrInconclusive is returned if no probe failed but one could not run.
var ErrInconclusive = errors.New("inconclusive")

// Checker runs probes and remembers each resource's latest result. It is safe for
// concurrent use.
type Checker struct {
	// Probes holds the implementations, by probe type.
	Probes map[string]probes.Probe

	runs sync.Map // *run by resource directory
}

// run is one execution of all of a resource's probes.
type run struct {
	began    time.Time
	previous error // the result until done is closed
	done     chan struct{}
	err      error
}

// failure is the error for a failed probe.
type failure struct {
	probe, address string
	result         probes.Result
}

func (f failure) Error() string {
	return fmt.Sprintf("probe %s of %s failed: %s", f.probe, f.address, f.result.Reason)
}

// Hint returns advice on an error of Check as a suffix, or "" if the resource has responded.
func Hint(err error) string {
	if f, ok := errors.AsType[failure](err); ok && (f.result.Failure == forestall.ProbeRefused || f.result.Failure == forestall.ProbeNoConnection) {
		return "; check that it listens on that address and port"
	}
	return ""
}

// Variables returns the values of ${...} in commands for the resource at address.
func Variables(ref drivers.Ref, address string) forestall.Variables {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		host = address
	}
	return forestall.Variables{"address": address, "host": host, "port": port, "group": string(ref.Group), "resource": string(ref.Resource)}
}

// Check runs the probes now, and returns nil if all pass.
func (c *Checker) Check(ctx context.Context, ref drivers.Ref, address string) error {
	defer c.Forget(ref)
	return c.probe(ctx, ref, address, nil)
}

func (c *Checker) probe(ctx context.Context, ref drivers.Ref, address string, previous error) (inconclusive error) {
	for _, p := range ref.Spec.EffectiveProbes() {
		probe := c.Probes[p.Type]
		if probe == nil || p.Vantage == "peers" {
			continue
		}
		switch result := probe(ctx, probes.Target{Resource: ref.Resource, Address: address, Spec: p, Vars: Variables(ref, address), Group: ref.Spec}); result.Verdict {
		case probes.Fail:
			return failure{p.Name, address, result}
		case probes.Inconclusive:
			// A broken probe must not make a resource ready that it has shown to be faulty.
			if f, ok := errors.AsType[failure](previous); ok && f.probe == p.Name && f.result.Failure == forestall.ProbeWrongResponse {
				return previous
			}
			inconclusive = fmt.Errorf("probe %s of %s is %w: %s", p.Name, address, ErrInconclusive, result.Reason)
		case probes.Pass:
		}
	}
	return cmp.Or(ctx.Err(), inconclusive)
}

// Recent returns nil unless a probe failed recently. It repeats passing probes at a
// third of their regular rate. They run in the background, because their timeout may
// exceed that of a status check.
func (c *Checker) Recent(ctx context.Context, ref drivers.Ref, address string) error {
	r := c.current(context.WithoutCancel(ctx), ref, address)
	select {
	case <-r.done:
		return r.err
	case <-ctx.Done():
		return r.previous
	}
}

func (c *Checker) current(ctx context.Context, ref drivers.Ref, address string) *run {
	next := &run{began: time.Now(), previous: errors.New("waiting for the probes"), done: make(chan struct{})}
	stored, _ := c.runs.Load(ref.Dir)
	if last, ok := stored.(*run); ok {
		select {
		case <-last.done:
		default:
			return last
		}
		if time.Since(last.began) < lifetime(ref.Spec, last.err) {
			return last
		}
		next.previous = last.err
	}
	c.runs.Store(ref.Dir, next)
	go func() { // each probe has its own timeout
		defer close(next.done)
		if err := c.probe(ctx, ref, address, next.previous); !errors.Is(err, ErrInconclusive) {
			next.err = err
		}
	}()
	return next
}

// lifetime returns how long the result of a resource's probes is cached.
func lifetime(spec forestall.GroupSpec, result error) time.Duration {
	longest := time.Second
	if result != nil {
		return longest
	}
	for _, p := range spec.EffectiveProbes() {
		longest = max(longest, p.Interval.D())
	}
	return 3 * longest
}

// Forget discards the resource's latest result.
func (c *Checker) Forget(ref drivers.Ref) { c.runs.Delete(ref.Dir) }
