// Package drivers is the contract between Forestall and the technologies it
// acts on: Driver, and the rules in README.md that every driver keeps. Drivers
// run on agents; none decides anything.
package drivers

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/forestall/forestall"
)

// Ref names what a verb is about. Every verb is idempotent by Task: the same
// order again, after a crash at any line, ends in the same state.
type Ref struct {
	Task     forestall.TaskID
	Group    forestall.GroupID
	Resource forestall.ResourceID
	Node     forestall.NodeID // the node that runs the task; empty outside a task
	Epoch    uint64
	Spec     forestall.GroupSpec
	Dir      string // the resource's own directory on this node; the driver owns all below it
	Host     string // address at which this node is reached
	Tier     forestall.Tier
	Source   string        // address to copy from, and to follow; empty: none
	From     string        // address of a standby of Source to copy from; empty: none
	How      forestall.How // of a fence; empty: graceful
	// MinPosition must have been replayed before an activation; zero: not asked.
	MinPosition forestall.Position
	// MayWrite is asked right before a verb takes the step that makes a writer: no
	// (an error) means that its lease is not held any more. nil: not asked.
	MayWrite func(ctx context.Context) error
	// LetGo is called by Release when only what is ours is left to be removed: from
	// then on the end of the lease stops nobody. An error: it would. nil: no lease.
	LetGo func(ctx context.Context) error
	// Progress may be called from the verb's goroutine, as often as it likes.
	Progress func(percent int, message string)
	// Restarting is set during a rolling restart. Fence must then preserve data that
	// the resource holds only in memory, or fail and leave it running.
	Restarting bool
}

// Report calls Progress, where there is one.
func (r Ref) Report(percent int, message string) {
	if r.Progress != nil {
		r.Progress(percent, message)
	}
}

// Wrap says of err that it is verb's about this resource; nil stays nil.
func (r Ref) Wrap(verb string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %s: %w", verb, r.Resource, err)
}

// Result is what a verb did.
type Result struct {
	Address string // host:port where the resource is reached now
	// Empty reports that the whole process set was seen gone (rule 1 d).
	Empty bool
	// Position is the final one after a fence, else the replayed one; zero:
	// unknown, or a resource without data.
	Position forestall.Position
	Message  string
}

// Description says what a driver can do, and what it cannot.
type Description struct {
	Name  string
	Kinds []forestall.Kind
	Tiers []forestall.Tier
	// Unfenceable names the missing piece that bars `auto` for single writers;
	// empty: it can prove a fence.
	Unfenceable string
	// Typical durations of verbs, for planning before anything was measured.
	Typical map[forestall.TaskVerb]time.Duration
}

// Faults gathers what Check finds.
type Faults struct{ list forestall.FieldErrors }

// Add adds one; format says how to remedy it.
func (f *Faults) Add(field, value, format string, args ...any) {
	f.list = append(f.list, &forestall.FieldError{Field: field, Value: value, Remedy: fmt.Sprintf(format, args...)})
}

// Err gives all of them by field, as forestall.FieldErrors; nil: none.
func (f *Faults) Err() error {
	if len(f.list) == 0 {
		return nil
	}
	slices.SortStableFunc(f.list, func(a, b *forestall.FieldError) int { return cmp.Compare(a.Field, b.Field) })
	return f.list
}

// Driver acts on one technology. All methods may be called concurrently for
// different resources; the caller serialises them per resource. A verb that
// ctx ends leaves a state from which the same verb can be repeated; its caller
// then looks (Monitor) and does not guess.
type Driver interface {
	Describe() Description
	// Check says what in the spec this driver cannot carry out, all faults at
	// once (forestall.FieldErrors). It changes nothing.
	Check(spec forestall.GroupSpec) error
	// Provision brings a resource to ref.Tier, with the data of ref.Source.
	Provision(ctx context.Context, ref Ref) (Result, error)
	// Monitor looks: fresh connections, own deadline, never changes anything.
	Monitor(ctx context.Context, ref Ref) (forestall.Observed, error)
	// Activate returns when the resource serves.
	Activate(ctx context.Context, ref Ref) (Result, error)
	// Drain asks the resource to finish what it has and take nothing new.
	Drain(ctx context.Context, ref Ref) (Result, error)
	// Fence makes the resource unable to act; only Empty counts as proof.
	Fence(ctx context.Context, ref Ref) (Result, error)
	// Restart starts a resource whose process set is gone, on its own data.
	Restart(ctx context.Context, ref Ref) (Result, error)
	// Drill starts a copy aside, proves work and stops it.
	Drill(ctx context.Context, ref Ref) (Result, error)
	// Deprovision removes what Provision created, and nothing else.
	Deprovision(ctx context.Context, ref Ref) (Result, error)
	// Processes gives the ids of the resource's whole process set, for the
	// collectors; empty when there is none.
	Processes(ref Ref) []int
	// Gone delivers when the process set of ref ends, at once (pidfd), so that
	// a death is reported without waiting for the next look. The channel is
	// closed when ctx ends.
	Gone(ctx context.Context, ref Ref) <-chan struct{}
}

// Preparer is a Driver that is asked about a planned move while the resource works
// on: Prepare refuses (forestall.ErrRefused) what forbids it, and does ahead what
// would lengthen the stop of a writer. The move goes on after any other error.
type Preparer interface {
	Prepare(ctx context.Context, ref Ref) (Result, error)
}

// Synchronizer is a Driver whose writers can wait for standbys before they
// acknowledge a commit. Synchronize returns when each later commit was seen to
// wait as want says, with the writer's position then; cut short, it waits as
// before, as want says, or for more. A standby will wait so from its first commit
// as a writer.
type Synchronizer interface {
	Synchronize(ctx context.Context, ref Ref, want forestall.Synchrony) (Result, error)
}

// Releaser is a Driver that leaves something on its servers which their owner must
// be rid of when nobody cares for them any more: Release takes it away while the
// resource works on. One of a Driver without it runs on as it is.
type Releaser interface {
	Release(ctx context.Context, ref Ref) (Result, error)
}

// Layout is where drivers keep a resource's data and where its errors are
// written, below its directory.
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
