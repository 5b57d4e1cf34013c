// Package act executes the leader's tasks through drivers. It runs one task at a time
// per resource, runs each task ID once, and rejects tasks of an outdated epoch. If a
// task is interrupted, it reports the resource's status with the result.
package act

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/expiry"
)

// Admitter tracks the highest epoch of each group. Admit rejects a lower epoch, and
// stores a higher one before it returns. The guardian implements it.
type Admitter interface {
	Admit(ctx context.Context, group forestall.GroupID, epoch uint64, glass string) error
}

// Leases manages the leases of single-writer groups. lease.Keeper implements it.
type Leases interface {
	// Hold acquires the lease, and returns a context that is cancelled when the lease is
	// lost.
	Hold(ctx context.Context, group forestall.GroupID, resource forestall.ResourceID, epoch uint64) (context.Context, error)
	MayWrite(ctx context.Context, group forestall.GroupID, resource forestall.ResourceID, epoch uint64) bool
	// Drop permanently revokes epochs up to epoch, unless another resource holds the
	// lease. It returns nil when that is on disk and the holder has stopped.
	Drop(ctx context.Context, group forestall.GroupID, resource forestall.ResourceID, epoch uint64) error
	// Release stops enforcing the lease and leaves resource running.
	Release(ctx context.Context, group forestall.GroupID, resource forestall.ResourceID, epoch uint64) error
	// Withhold stops peer grants for epochs up to epoch, and returns the remaining
	// duration of the last grant.
	Withhold(ctx context.Context, group forestall.GroupID, epoch uint64) (time.Duration, error)
}

// Ask calls the approval URL of a rollout and describes the response. It returns an
// error unless the response indicates success.
type Ask func(ctx context.Context, url string) (string, error)

// Config configures a Runner.
type Config struct {
	Node     forestall.NodeID
	Host     string // address at which this node is reached
	Drivers  map[string]drivers.Driver
	Guardian Admitter
	Leases   Leases
	Dir      string                            // directory of the task journal
	Dirs     func(forestall.ResourceID) string // each resource's own directory
	Progress func(forestall.TaskResult)        // called from the task's goroutine; must not block
	Ask      Ask
	Log      *slog.Logger
	Metrics  prometheus.Registerer
	// Remedy runs a remedy command as user, and returns its output.
	Remedy func(ctx context.Context, args []string, user string) (string, error)
	// DataDir, if set, returns the data directory that a resource's driver reports, or "".
	DataDir func(forestall.ResourceID) string
	// AddressOf, if set, returns the address on which a running resource listens, given the one that its driver reports.
	AddressOf func(ctx context.Context, id forestall.ResourceID, reported string) string
	// AwaitSecrets, if set, waits briefly until the node has the generated secrets of a spec.
	AwaitSecrets func(context.Context, forestall.GroupSpec) error
	// Certify is passed to the drivers. It may be nil.
	Certify drivers.Certifier
	// Restrict, if set, adapts a spec to the node. With an error, the node forbids the
	// spec, and the result is safe only for monitoring and stopping.
	Restrict func(forestall.GroupSpec) (forestall.GroupSpec, error)
}

// Size and time limits of the task runner.
const (
	maxQueued        = 256             // waiting tasks; Submit rejects any more
	maxJournal       = 512             // stored results; the oldest acknowledged one is evicted first
	statusTimeout    = 2 * time.Second // for the status check after an interrupted task
	maxTimeout       = time.Hour       // for a task without a timeout
	progressInterval = time.Second
)

// loadingPercent is the progress reported for a task that timed out while its resource was
// loading data. Other failed tasks report no progress.
const loadingPercent = 90

// Runner executes tasks. It is safe for concurrent use. Run must be called only once.
type Runner struct {
	cfg     Config
	journal *journal
	kick    chan struct{} // wakes Run when a queue has changed
	took    *prometheus.HistogramVec
	refused prometheus.Counter

	mu      sync.Mutex // guards the fields below
	queues  map[forestall.ResourceID]*queue
	queued  int
	effects map[forestall.ResourceID]TaskEffect // Busy is computed by Effect

	fallbacks sync.Map // digest of the saved spec, by resource
	digests   sync.Map // *digested, by resource
	halts     sync.Map // the IDs of the tasks of Halt
}

// queue holds the tasks of one resource.
type queue struct {
	Queue
	cancel context.CancelCauseFunc // cancels the running task
}

// New returns a Runner with the task results stored in cfg.Dir.
func New(cfg Config) (*Runner, error) {
	j, err := openJournal(filepath.Join(cfg.Dir, "tasks.json"), maxJournal, cfg.Log)
	if err != nil {
		return nil, fmt.Errorf("act: %w", err)
	}
	r := &Runner{
		cfg: cfg, journal: j, kick: make(chan struct{}, 1), queues: map[forestall.ResourceID]*queue{}, effects: map[forestall.ResourceID]TaskEffect{},
		took: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "forestall_task_duration_seconds", Help: "Duration of tasks on this node, by verb and outcome (ok, failed).",
			Buckets: []float64{0.01, 0.1, 0.5, 1, 5, 15, 60, 300},
		}, []string{"verb", "outcome"}),
		refused: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "forestall_tasks_refused_total", Help: "Tasks rejected because the agent's queue was full.",
		}),
	}
	if cfg.Metrics != nil {
		cfg.Metrics.MustRegister(r.took, r.refused)
	}
	return r, nil
}

// Submit queues t, which may cancel the running task (see Queue.Add). If t has already
// finished, its result is reported again. If it is already queued, nothing happens.
// When the queue is full, the error wraps forestall.ErrUnavailable and the call can be
// retried.
func (r *Runner) Submit(t forestall.Task) error {
	if res, ok := r.journal.replay(t.ID); ok {
		r.cfg.Progress(res)
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	q := r.queues[lane(t)]
	if q == nil {
		q = &queue{}
		r.queues[lane(t)] = q
	}
	if q.Has(t.ID) {
		return nil
	}
	if r.queued >= maxQueued {
		r.refused.Inc()
		return fmt.Errorf("task %s: %d tasks are waiting: %w", t.ID, r.queued, forestall.ErrUnavailable)
	}
	r.queued -= len(q.Waiting)
	if q.Add(t) {
		q.cancel(fmt.Errorf("superseded by %s %s", t.Verb, t.ID))
	}
	r.queued += len(q.Waiting)
	select {
	case r.kick <- struct{}{}:
	default:
	}
	return nil
}

// Do submits t and waits for its result. After an error, the task may still run.
func (r *Runner) Do(ctx context.Context, t forestall.Task) (forestall.TaskResult, error) {
	if err := r.Submit(t); err != nil {
		return forestall.TaskResult{}, err
	}
	ticks := time.NewTicker(20 * time.Millisecond)
	defer ticks.Stop()
	for {
		if res, ok := r.journal.replay(t.ID); ok {
			return res, nil
		}
		select {
		case <-ctx.Done():
			return forestall.TaskResult{}, fmt.Errorf("%s %s: %w", t.Verb, t.ID, ctx.Err())
		case <-ticks.C:
		}
	}
}

// Results returns the unacknowledged results, oldest first.
func (r *Runner) Results() []forestall.TaskResult { return r.journal.pending() }

// Ack records that the leader has received these results.
func (r *Runner) Ack(ids ...forestall.TaskID) error {
	if err := r.journal.ack(ids); err != nil {
		return fmt.Errorf("act: %w", err)
	}
	return nil
}

// Effect returns the effect of tasks on resource. If two calls return equal values
// that are neither Busy nor Down, no task caused a state that was observed between
// them.
func (r *Runner) Effect(resource forestall.ResourceID) TaskEffect {
	r.mu.Lock()
	defer r.mu.Unlock()
	s, q := r.effects[resource], r.queues[resource]
	s.Busy = q != nil && q.Busy()
	return s
}

// Forget discards the state of a resource that was removed from this node.
func (r *Runner) Forget(resource forestall.ResourceID) {
	r.removeFallback(resource)
	for _, d := range r.cfg.Drivers {
		if w, can := d.(drivers.Watcher); can {
			if err := w.Unwatch(drivers.Ref{Resource: resource, Dir: r.cfg.Dirs(resource)}); err != nil {
				r.cfg.Log.Warn("cannot remove the state of an endpoint that is no longer watched here", "resource", resource, "err", err)
			}
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.effects, resource)
}

// Run executes tasks until ctx ends, which also cancels the running ones. Cancelled
// tasks report no result. The leader sends them again, and drivers must allow them to
// be repeated.
func (r *Runner) Run(ctx context.Context) error {
	defer r.journal.saver.Flush()
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		for t, tctx := range r.next(ctx) {
			wg.Go(func() { r.run(ctx, tctx, t) })
		}
		select {
		case <-ctx.Done():
			return nil
		case <-r.kick:
		}
	}
}

// next starts the first waiting task of each idle queue, and returns those tasks with their
// contexts.
func (r *Runner) next(ctx context.Context) map[*forestall.Task]context.Context {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := map[*forestall.Task]context.Context{}
	for id, q := range r.queues {
		switch {
		case q.Start():
			r.queued--
			out[q.Running], q.cancel = context.WithCancelCause(ctx)
		case q.Running == nil:
			delete(r.queues, id)
		}
	}
	return out
}

// run executes one task and stores its result. There is no result only if the task fails
// because ctx, the agent's context, has ended.
func (r *Runner) run(ctx, tctx context.Context, t *forestall.Task) {
	began := time.Now()
	res := r.do(tctx, *t)
	res.ID, res.Took = t.ID, forestall.Duration(time.Since(began))
	interrupted := ctx.Err() != nil && !res.OK
	if !interrupted {
		res.Done = true
		outcome := "ok"
		if !res.OK {
			outcome = "failed"
		}
		r.took.WithLabelValues(string(t.Verb), outcome).Observe(res.Took.D().Seconds())
		// The result is reported first, so that the leader does not wait for the disk.
		if err := r.journal.add(res, r.cfg.Progress); err != nil { // the task may then run again, which drivers allow
			r.cfg.Log.Error("cannot store the task's result", "resource", t.Resource, "operation", t.ID, "err", err)
		}
		r.cfg.Log.Info("task "+outcome, "group", t.Group, "resource", t.Resource, "operation", t.ID, "epoch", t.Epoch, "reason", res.Message, "took", res.Took.D())
	}
	r.mu.Lock()
	q := r.queues[lane(*t)]
	q.cancel(nil)
	q.Running = nil
	r.effects[t.Resource] = r.effects[t.Resource].After(*t, res.OK)
	r.mu.Unlock()
	select {
	case r.kick <- struct{}{}:
	default:
	}
}

// do checks the epoch of t and calls the driver. If the call is interrupted, the result
// includes the resource's status.
func (r *Runner) do(ctx context.Context, t forestall.Task) forestall.TaskResult {
	no := func(err error) forestall.TaskResult {
		cause, remedy := drivers.CauseOf(err)
		return forestall.TaskResult{Message: err.Error(), Cause: cause, Remedy: remedy}
	}
	var spec forestall.GroupSpec
	if err := json.Unmarshal(t.Spec, &spec); err != nil {
		return no(fmt.Errorf("parse the task's group spec: %w", err))
	}
	d, ok := r.cfg.Drivers[spec.Driver]
	if !ok {
		return no(fmt.Errorf("this agent has no driver %q: %w", spec.Driver, forestall.ErrUnknown))
	}
	if t.Node != r.cfg.Node {
		return no(fmt.Errorf("the task is for node %s, but this is node %s: %w", t.Node, r.cfg.Node, forestall.ErrRefused))
	}
	timeout := t.Timeout.D()
	if timeout <= 0 {
		timeout = maxTimeout
	}
	vctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if t.Verb == forestall.VerbAsk {
		return r.ask(vctx, t)
	}
	if t.Verb == forestall.VerbStopRemedy { // queueing it has cancelled the command
		return forestall.TaskResult{OK: true, Message: "the command is not running"}
	}
	if forRouter := t.Verb == forestall.VerbRemedy && t.Resource == ""; !forRouter { // a node that only routes keeps no epoch
		if err := r.cfg.Guardian.Admit(vctx, t.Group, t.Epoch, t.Glass); err != nil {
			return no(err)
		}
	}
	if t.Verb == forestall.VerbRemedy {
		message, err := r.remedy(vctx, t, spec.WithDefaults())
		return Result(drivers.Result{Message: message}, err)
	}
	ref := drivers.Ref{
		Task: t.ID, Node: r.cfg.Node, Group: t.Group, Resource: t.Resource, Epoch: t.Epoch, Spec: spec.WithDefaults(),
		Dir: r.cfg.Dirs(t.Resource), Host: r.cfg.Host, Role: t.Role, Tier: t.Tier, Source: t.Source, From: t.From, How: t.How, MinPosition: t.MinPosition, Sync: t.Sync, VM: t.VM,
		UnseenRestarts: t.UnseenRestarts, Lossless: t.Lossless, DiscardData: t.DiscardData, Progress: r.progress(t.ID), Certify: r.cfg.Certify,
	}
	verb, err := r.verbOf(d, t)
	if err == nil && t.Verb == forestall.VerbProvision && r.cfg.AwaitSecrets != nil { // only a new resource precedes its assignment
		err = r.cfg.AwaitSecrets(vctx, ref.Spec)
	}
	if err == nil {
		ref.Spec, err = r.specFor(t, ref.Spec)
	}
	if err == nil && !slices.Contains([]forestall.TaskVerb{forestall.VerbFence, forestall.VerbDeprovision, forestall.VerbRelease}, t.Verb) {
		err = drivers.CheckFor(d, t.Verb, ref.Spec)
	}
	if err != nil {
		return no(err)
	}
	_, ref.Restarting = r.halts.LoadAndDelete(t.ID)
	if ref.Spec.Leased() && (!ref.Restarting || t.Role == forestall.RoleWriter) {
		verb = SingleWriter{Leases: r.cfg.Leases, Fence: d.Fence, Sleep: sleep}.Wrap(t, verb)
	}
	if creates := t.Verb == forestall.VerbProvision && !ref.Spec.Capabilities().FixedMembers; !creates {
		vctx = expiry.Tolerate(vctx) // only a new instance is rejected for an expired certificate
	}
	got, err := verb(vctx, ref)
	if err == nil {
		if t.Verb == forestall.VerbActivate && r.cfg.AddressOf != nil { // a standby may have been running since before a change
			got.Address = r.cfg.AddressOf(ctx, t.Resource, got.Address)
		}
		return Result(got, nil)
	}
	switch {
	case errors.Is(context.Cause(ctx), context.Canceled) && ctx.Err() != nil: // the agent is shutting down, so the outcome is unknown
		return no(err)
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case vctx.Err() != nil:
		err = fmt.Errorf("timed out after %v (%w)", timeout, err)
		if t.Verb == forestall.VerbProvision {
			err = drivers.Because(forestall.RepairSlow, "", err)
		}
	default:
		return Result(got, err)
	}
	res := no(fmt.Errorf("%w; status afterwards: %s", err, describeStatus(ctx, d, ref)))
	if errors.Is(err, drivers.ErrLoading) {
		res.Progress = loadingPercent
	}
	return res
}

// approvalJitter spreads out approval requests that are due at the same time.
var approvalJitter = backoff.Policy{Min: time.Second, Max: time.Second}

// ask calls a rollout's approval URL. It needs no epoch check, because it does not change the
// resource.
func (r *Runner) ask(ctx context.Context, t forestall.Task) forestall.TaskResult {
	err := approvalJitter.Wait(ctx, 0)
	response := ""
	if err == nil {
		response, err = r.cfg.Ask(ctx, t.Ask)
	}
	if err != nil {
		return forestall.TaskResult{Message: err.Error()}
	}
	return forestall.TaskResult{OK: true, Message: response, Progress: 100}
}

// Verb is a driver method that executes a task.
type Verb func(context.Context, drivers.Ref) (drivers.Result, error)

func (r *Runner) verbOf(d drivers.Driver, t forestall.Task) (Verb, error) {
	waits, can := d.(drivers.Synchronizer)
	synchronize := func(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
		return waits.Synchronize(ctx, ref, *t.Sync)
	}
	switch t.Verb {
	case forestall.VerbProvision:
		if !can || t.Sync == nil {
			return d.Provision, nil
		}
		return func(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
			res, err := d.Provision(ctx, ref)
			if err == nil {
				_, err = synchronize(ctx, ref)
			}
			return res, err
		}, nil
	case forestall.VerbSynchronize:
		if !can || t.Sync == nil {
			return nil, fmt.Errorf("driver %s does not support synchronous replication: %w", d.Describe().Name, forestall.ErrInvalid)
		}
		return synchronize, nil
	case forestall.VerbActivate, forestall.VerbBreakGlass:
		return d.Activate, nil
	case forestall.VerbPrepare:
		if p, can := d.(drivers.Preparer); can {
			return p.Prepare, nil
		}
		return func(context.Context, drivers.Ref) (drivers.Result, error) {
			return drivers.Result{Message: "nothing to prepare"}, nil
		}, nil
	case forestall.VerbReceive, forestall.VerbMigrate, forestall.VerbSettle, forestall.VerbVacate:
		return migrationVerb(d, t.Verb)
	case forestall.VerbCheckRestore, forestall.VerbStageRestore, forestall.VerbDiscardRestore, forestall.VerbInstallRestore:
		return restoreVerb(d, t)
	case forestall.VerbResume:
		if r, can := d.(drivers.Resumer); can {
			return r.Resume, nil
		}
	case forestall.VerbReset:
		if r, can := d.(drivers.Resetter); can {
			return r.Reset, nil
		}
	case forestall.VerbWatch:
		if w, can := d.(drivers.Watcher); can {
			return w.Watch, nil
		}
	case forestall.VerbDrain:
		return d.Drain, nil
	case forestall.VerbFence:
		return d.Fence, nil
	case forestall.VerbRestart:
		return d.Restart, nil
	case forestall.VerbReconfigure:
		return r.reconfigure(d, t), nil
	case forestall.VerbDeprovision:
		return d.Deprovision, nil
	case forestall.VerbDrill:
		return d.Drill, nil
	case forestall.VerbRelease:
		if r, can := d.(drivers.Releaser); can {
			return r.Release, nil
		}
		return func(context.Context, drivers.Ref) (drivers.Result, error) {
			return drivers.Result{Message: "left running unchanged"}, nil
		}, nil
	case forestall.VerbWithhold: // not a driver method; SingleWriter.Wrap replaces it
		return func(context.Context, drivers.Ref) (drivers.Result, error) {
			return drivers.Result{}, fmt.Errorf("multi-writer groups do not use peer lease grants: %w", forestall.ErrInvalid)
		}, nil
	}
	return nil, fmt.Errorf("this agent does not support task type %q; upgrade it: %w", t.Verb, forestall.ErrInvalid)
}

// describeStatus describes the resource's current state. It has its own timeout, because that
// of the task may have expired.
func describeStatus(ctx context.Context, d drivers.Driver, ref drivers.Ref) string {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), statusTimeout)
	defer cancel()
	o, err := d.Monitor(ctx, ref)
	if err != nil {
		return "unknown (" + err.Error() + ")"
	}
	var s string
	switch o.Running {
	case "yes":
		s = "running"
	case "no":
		return "not running, all processes have exited"
	default:
		s = "unknown whether running"
	}
	if o.Ready {
		return s + ", ready"
	}
	return s + ", not ready (" + o.ReadyWhy + ")"
}

// progress returns a callback that reports a task's progress at most once a second.
func (r *Runner) progress(id forestall.TaskID) func(int, string) {
	var mu sync.Mutex
	var last time.Time
	return func(percent int, message string) {
		mu.Lock()
		now := time.Now()
		due := now.Sub(last) >= progressInterval
		if due {
			last = now
		}
		mu.Unlock()
		if due {
			r.cfg.Progress(forestall.TaskResult{ID: id, Progress: percent, Message: message})
		}
	}
}
