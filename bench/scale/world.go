package main

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/fake"
	"github.com/forestall/forestall/probes"
)

// world holds the fake workloads of all agents. It is the driver of every agent.
type world struct {
	workloads sync.Map     // *workload by forestall.GroupID
	fenced    atomic.Int64 // serving primaries that a guardian stopped
}

// workload is one group's resources.
type workload struct {
	fake.Driver
	tasked chan time.Time // receives the time of a restart or fence task

	mu    sync.Mutex
	nodes map[forestall.ResourceID]forestall.NodeID
}

func (w *world) of(group forestall.GroupID) *workload {
	l, ok := w.workloads.Load(group)
	if !ok {
		l, _ = w.workloads.LoadOrStore(group, &workload{
			Driver: fake.Driver{Data: &fake.Data{}}, tasked: make(chan time.Time, 1), nodes: map[forestall.ResourceID]forestall.NodeID{},
		})
	}
	return l.(*workload)
}

// groupOf relies on resources being named GROUP-N.
func groupOf(r forestall.ResourceID) forestall.GroupID {
	return forestall.GroupID(r[:strings.LastIndexByte(string(r), '-')])
}

// active returns a resource that is serving, or "".
func (l *workload) active() forestall.ResourceID {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id := range l.nodes {
		if l.Serving(id) {
			return id
		}
	}
	return ""
}

// powerOff stops every resource on the given nodes.
func (w *world) powerOff(nodes ...forestall.NodeID) {
	for _, value := range w.workloads.Range {
		l := value.(*workload)
		l.mu.Lock()
		for id, node := range l.nodes {
			if slices.Contains(nodes, node) {
				l.Kill(id)
			}
		}
		l.mu.Unlock()
	}
}

// expire is the guardians' stop function.
func (w *world) expire(_ context.Context, id forestall.ResourceID) error {
	l := w.of(groupOf(id))
	if l.Serving(id) {
		w.fenced.Add(1)
	}
	l.Kill(id)
	return nil
}

// violations returns an error if any group ever had two writers.
func (w *world) violations() (err error) {
	for _, l := range w.workloads.Range {
		for _, fault := range l.(*workload).Data.Faults() {
			err = errors.Join(err, errors.New(fault))
		}
	}
	return err
}

func (w *world) probe(_ context.Context, t probes.Target) probes.Result {
	if len(w.of(groupOf(t.Resource)).Processes(drivers.Ref{Resource: t.Resource})) == 0 {
		return probes.Result{Verdict: probes.Fail, Took: time.Millisecond, Reason: "connection refused"}
	}
	return probes.Result{Verdict: probes.Pass, Took: time.Millisecond, Reason: "connected in 1ms"}
}

// repairing returns the workload of ref, and records that a repair task has arrived.
func (w *world) repairing(ref drivers.Ref) *workload {
	l := w.of(ref.Group)
	select {
	case l.tasked <- time.Now():
	default:
	}
	return l
}

func (w *world) Describe() drivers.Description   { return new(fake.Driver).Describe() }
func (w *world) Check(forestall.GroupSpec) error { return nil }
func (w *world) Processes(drivers.Ref) []int     { return nil }

func (w *world) Provision(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	l := w.of(ref.Group)
	l.mu.Lock()
	l.nodes[ref.Resource] = ref.Node
	l.mu.Unlock()
	return l.Provision(ctx, ref)
}

func (w *world) Monitor(ctx context.Context, ref drivers.Ref) (forestall.Observed, error) {
	return w.of(ref.Group).Monitor(ctx, ref)
}

func (w *world) Activate(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	return w.repairing(ref).Activate(ctx, ref)
}

func (w *world) Drain(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	return w.of(ref.Group).Drain(ctx, ref)
}

func (w *world) Fence(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	return w.repairing(ref).Fence(ctx, ref)
}

func (w *world) Restart(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	return w.repairing(ref).Restart(ctx, ref)
}

func (w *world) Drill(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	return w.of(ref.Group).Drill(ctx, ref)
}

func (w *world) Deprovision(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	return w.of(ref.Group).Deprovision(ctx, ref)
}

func (w *world) Gone(ctx context.Context, ref drivers.Ref) <-chan struct{} {
	return w.of(ref.Group).Gone(ctx, ref)
}
