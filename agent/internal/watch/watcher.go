package watch

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/collect"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/drivers"
)

const (
	lookEvery  = time.Second
	lookBefore = time.Second // a look's deadline
)

// soonest is how long after an order the first look at what an operation waits for
// comes. Each comes twice as late as the one before, but no later than often for as
// long as callers may be waiting for the same, and then each second.
const (
	soonest        = 20 * time.Millisecond
	FastCheckEvery = 80 * time.Millisecond
	FastCheckFor   = 3 * time.Second
)

// signalGone is the hard evidence that the whole process set is gone.
const signalGone = "process.gone"

// Watcher looks at one own resource through its driver, each second and at once
// when its process set ends.
type Watcher struct {
	cfg      *Config
	id       forestall.ResourceID
	driver   drivers.Driver
	reloader reloader
	kick     chan struct{} // holds one: look now

	dataSize atomic.Int64 // see measureData

	mu     sync.Mutex // guards all below
	as     assignment.Assigned
	pids   []int
	gone   bool // said so
	target string
	report driverReport

	specChanged func(forestall.GroupSpec) // restarts the driver's sampler; may be nil
}

func newWatcher(cfg *Config, id forestall.ResourceID, driver drivers.Driver) *Watcher {
	return &Watcher{cfg: cfg, id: id, driver: driver, kick: make(chan struct{}, 1), reloader: reloader{checks: make(chan statusCheck, 1)}}
}

// assigned is what the newest assignment says of the resource.
func (w *Watcher) assigned() assignment.Assigned {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.as
}

// Active reports whether the resource is an active instance, as opposed to a standby.
func (w *Watcher) Active() bool { return w.assigned().Resource.IsActive() }

func (w *Watcher) assign(as assignment.Assigned) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.as = as
	if w.specChanged != nil {
		w.specChanged(as.Spec)
	}
}

// run looks until ctx ends.
func (w *Watcher) run(ctx context.Context) {
	var reloading sync.WaitGroup
	defer reloading.Wait()
	var logs sync.WaitGroup
	defer logs.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if w.cfg.Layout != nil {
		logs.Go(func() { w.rotateLogs(ctx) })
		logs.Go(func() { w.measureData(ctx) })
	}
	reloading.Go(func() { w.keepConfigured(ctx) })
	logs.Go(func() { w.sampleDriver(ctx) })
	gone := w.driver.Gone(ctx, w.assigned().Ref(w.cfg.Dir, w.cfg.Address))
	ticks := time.NewTicker(lookEvery)
	defer ticks.Stop()
	again := time.NewTimer(lookEvery)
	again.Stop()
	defer again.Stop()
	var pause time.Duration
	var asked time.Time
	w.look(ctx)
	for {
		select {
		case <-ctx.Done():
			return
		case _, open := <-gone:
			if !open {
				gone = nil // the driver has nothing to tell at once; looking goes on
				continue
			}
			w.look(ctx)
		case <-w.kick:
			w.look(ctx)
			w.cfg.Outbox.Wake()
			if awaited(w.assigned()) {
				pause, asked = soonest, time.Now()
				again.Reset(pause)
			}
		case <-again.C:
			w.look(ctx) // on a busy host that may take longer than the pause
			w.cfg.Outbox.Wake()
			if pause = min(2*pause, FastCheckEvery); awaited(w.assigned()) && time.Since(asked) < FastCheckFor {
				again.Reset(pause)
			}
		case <-ticks.C:
			w.look(ctx)
		}
	}
}

// look observes the resource, and tells the leader.
func (w *Watcher) look(ctx context.Context) {
	as, before := w.assigned(), w.cfg.Runner.Effect(w.id)
	ref := as.Ref(w.cfg.Dir, w.cfg.Address)
	at := time.Now().UTC() // of all that is seen, some may be as old
	seen, err := w.observe(ctx, ref)
	if err != nil {
		seen = forestall.Observed{Running: "unknown", ReadyWhy: err.Error()}
	}
	seen.Resource, seen.At, seen.DataSize = w.id, at, w.dataSize.Load()
	seen.Epoch, seen.Glass = w.cfg.Epochs.Highest(as.Resource.Group), w.cfg.Epochs.BreakGlass(ctx, as.Resource.Group, w.id)
	seen.CPU, seen.CPUs = w.cfg.CPUs(w.id)
	if seen.Address == "" || w.staysAtOldAddress(ctx, as.Resource, seen) {
		seen.Address = as.Resource.Address
	}
	seen.Config = w.reloader.report(seen, before.Ended, as.EncodedSpec())
	if seen.VM == as.Resource.VM {
		seen.VM = forestall.VMInfo{}
	}
	if seen.Running == "yes" {
		w.cfg.OnRunning(w.id)
	}
	w.search(ref, seen)
	w.cfg.Outbox.AddObserved(seen)
	after := w.cfg.Runner.Effect(w.id)
	w.tellGone(as, seen, as.Resource.ShouldRun() && before == after && !after.Busy && !after.Down)
}

func (w *Watcher) observe(ctx context.Context, ref drivers.Ref) (forestall.Observed, error) {
	ctx, cancel := context.WithTimeout(ctx, lookBefore)
	defer cancel()
	return w.driver.Monitor(ctx, ref)
}

// search keeps the process set for the collectors. When none of the old
// processes is left it is another life, of which the past says nothing.
func (w *Watcher) search(ref drivers.Ref, seen forestall.Observed) {
	var pids []int
	if seen.Running != "no" {
		pids = w.driver.Processes(ref)
	}
	w.mu.Lock()
	was := w.pids
	w.pids, w.target = pids, seen.Address
	w.mu.Unlock()
	if len(was)+len(pids) > 0 && !slices.ContainsFunc(was, func(pid int) bool { return slices.Contains(pids, pid) }) {
		w.cfg.ResetDetectors(w.id)
	}
}

// awaited reports whether an operation has the resource and waits for what is
// seen of it: how far its data is, or that it is ready. In the other phases it
// waits for an order's result.
func awaited(as assignment.Assigned) bool {
	r := as.Resource
	return r.Claim != "" && (r.Phase == forestall.Steady || r.Phase == forestall.Provisioning)
}

// tellGone says at once, as a fact, that the whole process set is gone, repeats
// it while that lasts, and takes it back when the resource runs again. expected:
// it should have run when it was seen, and no order of ours starts or stops it:
// the order that stops it may be here before the assignment that says so.
func (w *Watcher) tellGone(as assignment.Assigned, seen forestall.Observed, expected bool) {
	e := forestall.Evidence{
		Resource: w.id, Signal: signalGone, Vantage: w.cfg.Node, Cause: forestall.CauseHost, At: seen.At,
		TTL: forestall.Duration(w.cfg.EvidenceTTL()),
	}
	w.mu.Lock()
	said := w.gone
	w.gone = seen.Running == "no" && expected || said && seen.Running != "yes"
	gone := w.gone
	w.mu.Unlock()
	switch {
	case gone && expected && seen.Running == "no":
		e.Value, e.Hard, e.Reason = 1, true, "the local agent reports that all processes have exited"
		if !said {
			w.cfg.Log.Warn("all processes of the resource have exited", "group", as.Resource.Group, "resource", w.id)
		}
	case said && !gone:
		e.Reason = fmt.Sprintf("running again with %d processes", seen.PIDs)
	default:
		return
	}
	w.cfg.ReportFact(e)
}

// Target is what the collectors need to know.
func (w *Watcher) Target() collect.Target {
	w.mu.Lock()
	t := collect.Target{Resource: w.id, Spec: w.as.Spec, PIDs: w.pids, Address: w.target}
	w.mu.Unlock()
	if w.cfg.Layout != nil {
		dir := w.cfg.Dir.Resource(w.id)
		t.Dir, t.Log = w.cfg.Layout(dir, t.Spec)
		if t.Spec.Process != nil { // it reads the disk, so no lock is held
			t.Dir, t.Log = w.cfg.Watchable(dir, t.Dir), w.cfg.Watchable(dir, t.Log)
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.report.addTo(&t, time.Now())
	return t
}

// staysAtOldAddress reports whether a running resource has not followed a change of the node's
// address. Drivers derive a resource's address from the node's, but a process that was started
// before the change may listen only on the old one.
func (w *Watcher) staysAtOldAddress(ctx context.Context, r forestall.Resource, seen forestall.Observed) bool {
	was, _, _ := net.SplitHostPort(r.Address)
	now, _, _ := net.SplitHostPort(seen.Address)
	if was == "" || was == now || now != w.cfg.Address || seen.Running != "yes" || r.Phase != forestall.Steady {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	conn, err := w.cfg.Dial.Connect(ctx, seen.Address)
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return err != nil
}
