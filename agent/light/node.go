package light

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/agent/act"
	"github.com/forestall/forestall/agent/evidence"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/datadir"
	"github.com/forestall/forestall/agent/internal/outbox"
	"github.com/forestall/forestall/agent/internal/pace"
	"github.com/forestall/forestall/agent/internal/traffic"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/probes"
)

// node applies the assignments of a light agent, and replays the tape for their resources.
type node struct {
	cfg         Config
	dir         datadir.Dir
	origin      time.Time
	outbox      *outbox.Outbox
	guard       *guard
	runner      *act.Runner
	epochs      *lease.ValidEpochs
	assignments *assignment.Store
	usage       traffic.Usage
	routes      traffic.Reporter
	checkNow    chan struct{}

	current   atomic.Pointer[assignment.Assignment]
	host      atomic.Pointer[forestall.HostReport]
	forecasts atomic.Pointer[forestallpb.ForecastReport]

	// Only run uses the following fields.
	resources []*resource
	described []forestall.ResourceID // in host and forecasts
	failures  *evidence.Pipeline     // nil until a probe fails
}

// resource is a resource that the node hosts or probes.
type resource struct {
	*assignment.Assigned
	probes []forestall.ProbeSpec
	config *forestall.ConfigState
	passed bool
}

// describeEvery is the interval in seconds at which a real agent reports changed forecasts.
const describeEvery = 10

func (n *node) run(ctx context.Context) error {
	ticks := pace.New(n.origin, time.Second)
	defer ticks.Stop()
	for second := 0; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-ticks.C:
			ticks.Rearm()
			if second++; second%describeEvery == 0 {
				n.describe()
			}
			n.replay(ctx, second%TapeLength)
			continue
		case m := <-n.assignments.Incoming():
			if err := n.apply(ctx, m); err != nil {
				return err
			}
		case <-n.checkNow:
		}
		for _, r := range n.resources {
			n.check(ctx, r, time.Now().UTC())
		}
		n.outbox.Wake()
	}
}

func (n *node) onTaskUpdate(r forestall.TaskResult) {
	if n.outbox.AddTask(r); r.Done {
		select {
		case n.checkNow <- struct{}{}:
		default:
		}
	}
}

func (n *node) apply(ctx context.Context, m *forestallpb.Assignment) error {
	next, err := n.current.Load().Next(m)
	if err != nil {
		return err
	}
	inUse := map[forestall.GroupID]bool{}
	for _, r := range next.Routes {
		if err := n.cfg.Router.Apply(ctx, r); err != nil {
			return err
		}
		if n.cfg.HasClient(r) {
			inUse[r.Group] = true
		}
	}
	n.usage.Pin(inUse)
	n.epochs.Set(next.LeasedEpochs())
	n.routes.Applied(next.Revision, next.Routes)
	gone := n.resources
	n.resources = nil
	for i := range next.Resources {
		as, r := &next.Resources[i], new(resource)
		if at := slices.IndexFunc(gone, func(r *resource) bool { return r.Resource.ID == as.Resource.ID }); at >= 0 {
			r = gone[at]
			gone = slices.Delete(gone, at, at+1)
		}
		if as.Own && (r.config == nil || !slices.Equal(r.EncodedSpec(), as.EncodedSpec())) {
			r.config = &forestall.ConfigState{Spec: as.Spec.Digest()}
		}
		r.Assigned, r.probes, n.resources = as, probes.Select(as.Spec, as.Resource, as.Own), append(n.resources, r)
	}
	for _, r := range gone {
		n.outbox.Forget(r.Resource.ID)
		n.runner.Forget(r.Resource.ID)
	}
	n.current.Store(next)
	return nil
}

func (n *node) routeStatus(groups map[forestall.GroupID]bool) (all []forestall.RouterStatus) {
	if groups == nil {
		return n.cfg.Router.Status()
	}
	for id := range groups {
		if st, routed := n.cfg.Router.StatusOf(id); routed {
			all = append(all, st)
		}
	}
	return all
}

func (n *node) describe() {
	var own []forestall.ResourceID
	for _, r := range n.resources {
		if r.Own {
			own = append(own, r.Resource.ID)
		}
	}
	if n.host.Load() == nil || !slices.Equal(own, n.described) {
		host, forecasts := n.cfg.Tape.describe(own)
		n.described = own
		n.host.Store(host)
		n.forecasts.Store(forecasts)
	}
}

// check reports the status of a local resource, and returns whether it runs.
func (n *node) check(ctx context.Context, r *resource, now time.Time) bool {
	if !r.Own {
		return false
	}
	seen, err := n.cfg.Drivers[r.Spec.Driver].Monitor(ctx, r.Ref(n.dir, n.cfg.Address))
	if err != nil {
		seen = forestall.Observed{Running: "unknown", ReadyWhy: err.Error()}
	}
	seen.Resource, seen.At, seen.Address = r.Resource.ID, now, cmp.Or(seen.Address, r.Resource.Address)
	if seen.Epoch, _ = n.guard.state(r.Resource.Group); seen.Running == "yes" {
		seen.Config = r.config
	}
	n.outbox.AddObserved(seen)
	return seen.Running == "yes"
}

// replay reports one second of the tape for each resource that works.
func (n *node) replay(ctx context.Context, frame int) {
	now := time.Now().UTC()
	for _, r := range n.resources {
		if n.check(ctx, r, now) {
			n.play(n.cfg.Tape.Samples[frame], r.Resource.ID, now)
		}
		for i := range r.probes {
			now = now.Add(time.Microsecond) // real probes share no timestamp
			p := &r.probes[i]
			if result := n.cfg.Probes[p.Type](ctx, probes.Target{Resource: r.Resource.ID}); result.Verdict != probes.Pass {
				n.reportFailure(r, *p, result, now)
				continue
			}
			r.passed = true
			n.play(n.cfg.Tape.Probes[frame], r.Resource.ID, now)
		}
	}
}

func (n *node) play(frame []forestall.Evidence, id forestall.ResourceID, now time.Time) {
	for _, e := range frame {
		e.Resource, e.Vantage, e.At = id, n.cfg.Node, now
		n.outbox.AddEvidence(e)
	}
}

// reportFailure passes a failed probe through the real detectors.
func (n *node) reportFailure(r *resource, p forestall.ProbeSpec, result probes.Result, now time.Time) {
	if n.failures == nil {
		n.failures = evidence.New(evidence.Config{Node: n.cfg.Node, TTL: n.current.Load().TTL()})
	}
	for _, e := range n.failures.ObserveProbe(r.Resource.ID, p, result, now, r.Spec) {
		e.PassedBefore = r.passed && e.Signal == "probe."+p.Name
		n.outbox.AddEvidence(e)
	}
}
