// Package drivers defines the interface through which agents manage a technology, such
// as PostgreSQL. README.md lists the rules that every [Driver] must follow. Drivers
// carry out tasks; the leader makes all decisions.
package drivers

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// Ref identifies the resource and the task of a driver call. Every method is
// idempotent: repeating a task after a crash at any point gives the same state.
type Ref struct {
	Task     forestall.TaskID
	Group    forestall.GroupID
	Resource forestall.ResourceID
	Node     forestall.NodeID // the node that runs the task; empty outside a task
	Epoch    uint64
	Spec     forestall.GroupSpec
	Dir      string // the resource's directory on this node, which the driver owns
	Host     string // address at which this node is reached
	Tier     forestall.Tier
	Source   string                // address to copy and replicate from, if any
	From     string                // address of a standby of Source to copy from instead, or in Activate to compare the data with
	How      forestall.FenceMethod // how Fence stops the resource; see README.md for Prepare and Drain
	// MinPosition, if set, is the position that must be replayed before activation.
	MinPosition forestall.Position
	// Sync, if not nil, is the synchronous standby set for Activate. A standby that has none must take it.
	Sync *forestall.SyncSet
	// MayWrite, if not nil, is called immediately before a promotion. It returns an error
	// if the lease is no longer held.
	MayWrite func(ctx context.Context) error
	// LetGo is called by Release when only Forestall's own files remain to be removed.
	// After it succeeds, lease expiry no longer stops the resource. It is nil if there is
	// no lease.
	LetGo func(ctx context.Context) error
	// Progress reports progress. A method may call it any number of times from its own
	// goroutine.
	Progress func(percent int, message string)
	// Role is the role that the task is for. In Provision, an active role means that a
	// listed member is being adopted and already has the traffic.
	Role forestall.Role
	// Restarting is set during a rolling restart and a host shutdown. Reload must then fail if the resource could
	// not start again. Fence must preserve data that is only in memory, or fail and leave it running.
	Restarting bool
	// VM holds the parameters of a task for a virtual machine.
	VM forestall.VMTask
	// Certify is set in the agent's tasks.
	Certify Certifier
	// DiscardData permits Deprovision to delete the data: the leader has verified that another copy
	// contains it, or has consent. Otherwise Deprovision must keep any files that clients wrote.
	DiscardData bool
	// UnseenRestarts is how often the primary may have been restarted since the resource of an
	// activation last replicated from it.
	UnseenRestarts uint32
	// Lossless makes an activation fail if the standby may have lost commits that it acknowledged.
	// It makes Prepare reject a move if the primary has data that is not replicated.
	Lossless bool
	// InMaintenance is set for Reload while maintenance applies to a database's primary.
	InMaintenance bool
	// Copies is set for the Reload of a database's primary. It lists all resources of the group, or none if they are unknown.
	Copies []forestall.ResourceID
}

// Report calls Progress if it is set.
func (r Ref) Report(percent int, message string) {
	if r.Progress != nil {
		r.Progress(percent, message)
	}
}

// Wrap adds the action and the resource ID to err. It returns nil if err is nil.
func (r Ref) Wrap(verb string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %s: %w", verb, r.Resource, err)
}

// ErrOutdated means that Activate has loaded all of the resource's data, and found it older than
// Ref.MinPosition or than the standby at Ref.From. Activate must then also set Result.Position.
// It wraps forestall.ErrRefused.
var ErrOutdated = fmt.Errorf("another copy has newer data: %w", forestall.ErrRefused)

// Result is the outcome of a driver call.
type Result struct {
	Address string // host:port where the resource is reached now
	// Empty is true if all of the resource's processes were confirmed to have exited
	// (safety rule 1).
	Empty bool
	// Position is the final position after Fence, and otherwise the replayed one. It is
	// zero if unknown or if the resource holds no data.
	Position forestall.Position
	Message  string
	Presence forestall.Presence // set by Migrator.Settle
	// Warning describes a problem that does not make the call fail. A dry run shows it.
	Warning string
	// Paused is how long a live migration paused the guest, or 0 if that is unknown.
	Paused time.Duration
}

// Description lists what a driver supports on this node.
type Description struct {
	Name  string
	Kinds []forestall.Kind
	Tiers []forestall.Tier
	// Unfenceable describes what the driver lacks to prove that a resource has stopped. It
	// is empty if nothing is missing.
	Unfenceable string
	// Typical holds the estimated duration of each kind of task.
	Typical map[forestall.TaskVerb]time.Duration
}

// Faults collects the validation errors of Check.
type Faults struct {
	list    forestall.FieldErrors
	missing int // the number of faults from AddMissing
}

// Add records an error for a field. format describes the remedy.
func (f *Faults) Add(field, value, format string, args ...any) {
	f.list = append(f.list, &forestall.FieldError{Field: field, Value: value, Remedy: fmt.Sprintf(format, args...)})
}

// Err returns the errors as forestall.FieldErrors, sorted by field, or nil if there
// are none.
func (f *Faults) Err() error {
	if len(f.list) == 0 {
		return nil
	}
	slices.SortStableFunc(f.list, func(a, b *forestall.FieldError) int { return cmp.Compare(a.Field, b.Field) })
	if f.missing == len(f.list) {
		return missingError{f.list}
	}
	return f.list
}

// Driver manages resources of one technology. Its methods may be called concurrently
// for different resources; the caller serializes the calls for each resource. A
// cancelled call must be safe to repeat, and its caller uses Monitor to learn the
// resulting state.
type Driver interface {
	Describe() Description
	// Check returns every setting of the spec that this driver cannot carry out, as
	// forestall.FieldErrors. It changes nothing.
	Check(spec forestall.GroupSpec) error
	// Provision brings a resource to ref.Tier, with the data of ref.Source.
	Provision(ctx context.Context, ref Ref) (Result, error)
	// Monitor returns the resource's current status. It uses new connections and its own
	// deadline, and changes nothing.
	Monitor(ctx context.Context, ref Ref) (forestall.Observed, error)
	// Activate starts or promotes the resource, and returns when it is serving.
	Activate(ctx context.Context, ref Ref) (Result, error)
	// Drain asks the resource to finish its current work and accept no more.
	Drain(ctx context.Context, ref Ref) (Result, error)
	// Fence stops the resource. Only Result.Empty proves that it has stopped.
	Fence(ctx context.Context, ref Ref) (Result, error)
	// Restart starts a stopped resource on its existing data.
	Restart(ctx context.Context, ref Ref) (Result, error)
	// Drill starts an isolated copy of the resource, checks that it works, and stops it.
	Drill(ctx context.Context, ref Ref) (Result, error)
	// Deprovision removes what Provision created, and nothing else.
	Deprovision(ctx context.Context, ref Ref) (Result, error)
	// Processes returns the IDs of all of the resource's processes, for telemetry.
	Processes(ref Ref) []int
	// Gone returns a channel that receives as soon as the resource's processes have
	// exited, without waiting for the next Monitor call. The channel is closed when ctx
	// ends.
	Gone(ctx context.Context, ref Ref) <-chan struct{}
}

// Preparer is a Driver that checks a planned move while the resource is still serving.
// Prepare returns forestall.ErrRefused to block the move; other errors do not block
// it. It also does work that would otherwise lengthen the pause. See README.md.
type Preparer interface {
	Prepare(ctx context.Context, ref Ref) (Result, error)
}

// Synchronizer is a Driver that supports synchronous replication. Synchronize returns
// the writer's position once all later commits are confirmed to wait for the standbys
// in want. If it is interrupted, commits wait for the old set, the new set or more. On
// a standby, want applies from its first commit after promotion.
type Synchronizer interface {
	Synchronize(ctx context.Context, ref Ref, want forestall.SyncSet) (Result, error)
}

// Releaser is a Driver that must undo changes to a server when Forestall stops
// managing it. Release does so while the resource keeps running. Resources of other
// drivers are left as they are.
type Releaser interface {
	Release(ctx context.Context, ref Ref) (Result, error)
}

// Layout returns the paths of a resource's data directory and error log below dir.
func Layout(dir string, spec forestall.GroupSpec) (data, log string) {
	data, log = filepath.Join(dir, "data"), filepath.Join(dir, "log", "stderr")
	if p := spec.Process; p != nil {
		if p.Log != "" {
			log = filepath.Join(data, filepath.FromSlash(p.Log))
		}
		data = filepath.Join(data, filepath.FromSlash(p.DataSubdir))
	}
	return data, log
}
