package watch

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/agent/collect"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/pace"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/net/expiry"
)

const (
	checkEvery   = time.Second
	checkTimeout = time.Second // deadline of one status check
)

// Status checks are more frequent while an operation waits for a resource. The first follows
// firstFastCheck after a task or a new assignment. The interval then doubles up to
// FastCheckEvery. The fast checks end after FastCheckFor, which is as long as clients may be
// waiting for the same operation.
const (
	firstFastCheck = 20 * time.Millisecond
	FastCheckEvery = 80 * time.Millisecond
	FastCheckFor   = 3 * time.Second
)

// signalGone is the hard evidence that the whole process set is gone.
const signalGone = "process.gone"

// Watcher checks one local resource through its driver, every second and immediately when its
// processes exit.
type Watcher struct {
	cfg      *Config
	id       forestall.ResourceID
	driver   drivers.Driver
	reloader reloader
	checkNow chan struct{} // capacity 1; requests an immediate check

	dataSize atomic.Int64 // see measureData
	latest   atomic.Pointer[conclusiveCheck]

	failingOver atomic.Bool // an operation has fenced a failed member of the group

	mu      sync.Mutex // guards all below
	as      assignment.Assigned
	pids    []int
	gone    bool // the exit of all processes has been reported
	address string
	report  driverReport

	specChanged func(forestall.GroupSpec) // restarts the driver's sampler; may be nil
}

func newWatcher(cfg *Config, id forestall.ResourceID, driver drivers.Driver) *Watcher {
	return &Watcher{cfg: cfg, id: id, driver: driver, checkNow: make(chan struct{}, 1), reloader: reloader{checks: make(chan statusCheck, 1)}}
}

// assigned returns the resource's entry in the latest assignment.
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

// run monitors the resource until ctx ends.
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
	ticks := pace.New(w.cfg.Origin, checkEvery)
	defer ticks.Stop()
	fastCheck := time.NewTimer(checkEvery)
	fastCheck.Stop()
	defer fastCheck.Stop()
	var pause time.Duration
	var fastSince time.Time
	w.check(ctx)
	for {
		select {
		case <-ctx.Done():
			return
		case _, open := <-gone:
			if !open {
				gone = nil // the driver sends no exit notifications; periodic checks continue
				continue
			}
			w.check(ctx)
		case <-w.checkNow:
			w.check(ctx)
			w.cfg.Outbox.Wake()
			if w.awaitedByOperation() {
				pause, fastSince = firstFastCheck, time.Now()
				fastCheck.Reset(pause)
			}
		case <-fastCheck.C:
			w.check(ctx) // on a busy host that may take longer than the pause
			w.cfg.Outbox.Wake()
			if pause = min(2*pause, FastCheckEvery); w.awaitedByOperation() && time.Since(fastSince) < FastCheckFor {
				fastCheck.Reset(pause)
			}
		case <-ticks.C:
			ticks.Rearm()
			w.check(ctx)
		}
	}
}

// check observes the resource, and queues the observation for the leader.
func (w *Watcher) check(ctx context.Context) {
	as, before := w.assigned(), w.cfg.Runner.Effect(w.id)
	ref := as.Ref(w.cfg.Dir, w.cfg.Address)
	at := time.Now() // taken first, because parts of the observation may be this old
	seen, err := w.observe(ctx, ref)
	if err != nil {
		seen = forestall.Observed{Running: "unknown", ReadyWhy: err.Error()}
	}
	if err == nil && seen.Address == "" && !before.Busy {
		w.watchAgain(ctx, as, ref)
	}
	seen.Resource, seen.At, seen.DataSize = w.id, at.UTC(), w.dataSize.Load()
	seen.Epoch, seen.Glass = w.cfg.Epochs.Highest(as.Resource.Group), w.cfg.Epochs.BreakGlass(ctx, as.Resource.Group, w.id)
	if as.Resource.Role == forestall.RoleStandby {
		seen.Granted, seen.GrantsKnownFor = w.cfg.Granted(as.Resource.Group, seen.Epoch)
	}
	seen.CPU, seen.CPUs = w.cfg.CPUs(w.id)
	if seen.Address == "" || seen.Running == "yes" && w.staysAtOldAddress(ctx, as.Resource, seen.Address) {
		seen.Address = as.Resource.Address
	}
	seen.Config = w.reloader.report(seen, before.Ended, as.EncodedSpec())
	if seen.VM == as.Resource.VM {
		seen.VM = forestall.VMInfo{}
	}
	if seen.Running == "yes" {
		w.cfg.OnRunning(w.id)
	}
	if err == nil { // a failed check is no restart
		w.trackProcesses(ref, seen)
	}
	w.keepIfConclusive(seen, at)
	w.cfg.Outbox.AddObserved(seen)
	if !seen.Ready && (seen.Commits || seen.Progress) { // the next check must not replace a rare sign of life before it is sent
		w.cfg.Outbox.Wake()
	}
	after := w.cfg.Runner.Effect(w.id)
	untouchedByTasks := before == after && !after.Busy && !after.Down
	w.reportExit(as, seen, as.Resource.ShouldRun() && untouchedByTasks)
}

func (w *Watcher) observe(ctx context.Context, ref drivers.Ref) (forestall.Observed, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	return w.driver.Monitor(expiry.Tolerate(ctx), ref) // the leader decides whether an expiry is a failure
}

// watchAgain restores the record of an adopted external endpoint. A node deletes that record when it
// loses the endpoint, which can be just after a task has asked it to take the endpoint back.
func (w *Watcher) watchAgain(ctx context.Context, as assignment.Assigned, ref drivers.Ref) {
	driver, external := w.driver.(drivers.Watcher)
	if r := as.Resource; !external || r.Claim != "" || !as.Spec.Capabilities().Unmanaged || r.Address == "" || r.Role == forestall.RoleNone {
		return
	}
	if ref.Role = as.Resource.Role; as.Resource.Health == forestall.HealthFailed {
		ref.How = forestall.FenceImmediate // a failed endpoint cannot pass the task's probes
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if _, err := driver.Watch(ctx, ref); err != nil {
		w.cfg.Log.Debug("cannot watch the endpoint again", "resource", w.id, "err", err)
	}
}

// trackProcesses stores the resource's process IDs for the collectors. If none of the previous
// processes is left, the resource has restarted or stopped, and its detectors are reset.
func (w *Watcher) trackProcesses(ref drivers.Ref, seen forestall.Observed) {
	var pids []int
	if seen.Running != "no" {
		pids = w.driver.Processes(ref)
	}
	w.mu.Lock()
	was := w.pids
	w.pids, w.address = pids, seen.Address
	w.mu.Unlock()
	if len(was)+len(pids) > 0 && !slices.ContainsFunc(was, func(pid int) bool { return slices.Contains(pids, pid) }) {
		w.cfg.ResetDetectors(w.id)
	}
}

// awaitedByOperation reports whether an operation has claimed the resource and waits for an
// observation, such as its replication position or readiness. In the other phases it waits for
// a task result. A failover also compares the positions of the standbys that it has not claimed.
func (w *Watcher) awaitedByOperation() bool {
	r := w.assigned().Resource
	compared := r.Role == forestall.RoleStandby && w.failingOver.Load()
	return (r.Claim != "" || compared) && (r.Phase == forestall.Steady || r.Phase == forestall.Provisioning)
}

// reportExit reports hard evidence when all processes have exited, repeats it while that
// lasts, and withdraws it when the resource runs again.
//
// expected means that the resource should have been running when it was observed, and that no
// local task is starting or stopping it. The task that stops a resource can arrive before the
// assignment that shows it as stopped.
func (w *Watcher) reportExit(as assignment.Assigned, seen forestall.Observed, expected bool) {
	e := forestall.Evidence{
		Resource: w.id, Signal: signalGone, Vantage: w.cfg.Node, Cause: forestall.CauseHost, At: seen.At,
		TTL: forestall.Duration(w.cfg.EvidenceTTL()),
	}
	exitedUnexpectedly := expected && seen.Running == "no"
	w.mu.Lock()
	wasGone := w.gone
	w.gone = exitedUnexpectedly || wasGone && seen.Running != "yes"
	gone := w.gone
	w.mu.Unlock()
	switch {
	case exitedUnexpectedly:
		e.Value, e.Hard, e.Reason = 1, true, "the local agent reports that all processes have exited"
		if !wasGone {
			w.cfg.Log.Warn("all processes of the resource have exited", "group", as.Resource.Group, "resource", w.id)
		}
	case wasGone && !gone:
		e.Reason = fmt.Sprintf("running again with %d processes", seen.PIDs)
	default:
		return
	}
	w.cfg.ReportFact(e)
}

// Target returns the collector's input for this resource.
func (w *Watcher) Target() collect.Target {
	w.mu.Lock()
	t := collect.Target{Resource: w.id, Spec: w.as.Spec, PIDs: w.pids, Address: w.address}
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
func (w *Watcher) staysAtOldAddress(ctx context.Context, r forestall.Resource, reported string) bool {
	was, formerPort, _ := net.SplitHostPort(r.Address)
	now, port, _ := net.SplitHostPort(reported)
	if was == "" || was == now || now != w.cfg.Address || port != formerPort {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	conn, err := w.cfg.Dial.Connect(ctx, reported)
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return err != nil
}
