package act

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers"
)

// SingleWriter adds the lease protocol to the tasks of a group with one writer.
// All of its effects go through its fields, so the simulator runs it unchanged.
type SingleWriter struct {
	Leases Leases
	Fence  Verb                                       // the driver's Fence method
	Sleep  func(context.Context, time.Duration) error // returns an error if the context ends first
}

// Wrap returns the driver method do with the steps that t requires around it. A
// promotion runs only while the lease is held. A fence succeeds only after the
// epoch is permanently revoked. A release ends the guardian's supervision.
func (s SingleWriter) Wrap(t forestall.Task, do Verb) Verb {
	switch {
	case t.Verb == forestall.VerbWithhold:
		return s.withhold
	case t.Verb == forestall.VerbFence:
		return func(ctx context.Context, ref drivers.Ref) (drivers.Result, error) { return s.fence(ctx, ref, do) }
	case t.Verb == forestall.VerbActivate, (t.Verb == forestall.VerbRestart || t.Verb == forestall.VerbReconfigure) && t.Role == forestall.RoleWriter:
		return func(ctx context.Context, ref drivers.Ref) (drivers.Result, error) { return s.write(ctx, ref, do) }
	case t.Verb == forestall.VerbBreakGlass: // what the guardian lets write already
		return func(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
			return s.writeWhile(ctx, ctx, ref, do)
		}
	case t.Verb == forestall.VerbDeprovision && t.Glass != "": // it writes, and nothing may be left that says so
		return func(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
			if err := s.Leases.Drop(ctx, ref.Group, ref.Resource, ref.Epoch); err != nil {
				return drivers.Result{}, err
			}
			return do(ctx, ref)
		}
	case t.Verb == forestall.VerbRelease:
		return func(ctx context.Context, ref drivers.Ref) (drivers.Result, error) { return s.release(ctx, ref, do) }
	}
	return do
}

// release hands the resource back. Its driver says when the guard may end; at the
// latest it does then, also where the driver has nothing to do.
func (s SingleWriter) release(ctx context.Context, ref drivers.Ref, do Verb) (drivers.Result, error) {
	ref.LetGo = func(ctx context.Context) error {
		return s.Leases.Release(ctx, ref.Group, ref.Resource, ref.Epoch)
	}
	got, err := do(ctx, ref)
	if err != nil {
		return got, err
	}
	return got, ref.LetGo(ctx)
}

// write makes a writer under a lease.
func (s SingleWriter) write(ctx context.Context, ref drivers.Ref, do Verb) (drivers.Result, error) {
	held, err := s.Leases.Hold(ctx, ref.Group, ref.Resource, ref.Epoch)
	if err != nil {
		return drivers.Result{}, fmt.Errorf("acquire the lease: %w", err)
	}
	return s.writeWhile(ctx, held, ref, do)
}

// writeWhile makes a writer while held lasts. Authority is looked at first, and
// again when the driver is done; a writer that has none by then is fenced at once.
// After any other failure it is left as it is: what may run is for the leader to
// fence, or to try again.
func (s SingleWriter) writeWhile(ctx, held context.Context, ref drivers.Ref, do Verb) (drivers.Result, error) {
	if !s.Leases.MayWrite(ctx, ref.Group, ref.Resource, ref.Epoch) {
		return drivers.Result{}, fmt.Errorf("epoch %d: the guardian does not let %s write: %w", ref.Epoch, ref.Resource, forestall.ErrRefused)
	}
	ref.MayWrite = func(ctx context.Context) error {
		if !s.Leases.MayWrite(ctx, ref.Group, ref.Resource, ref.Epoch) {
			return fmt.Errorf("the lease of epoch %d was lost during the promotion: %w", ref.Epoch, forestall.ErrRefused)
		}
		return nil
	}
	got, err := do(held, ref)
	lost := held.Err() != nil && ctx.Err() == nil
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lookFor)
	defer cancel()
	if !lost && (err != nil || s.Leases.MayWrite(ctx, ref.Group, ref.Resource, ref.Epoch)) {
		return got, err
	}
	err = fmt.Errorf("the lease of epoch %d was lost while %s was being promoted: %w", ref.Epoch, ref.Resource, cmp.Or(err, errLate))
	ref.How = forestall.FenceImmediate
	fenced, bad := s.fence(ctx, ref, s.Fence)
	return drivers.Result{Empty: fenced.Empty}, errors.Join(err, bad)
}

// fence stops the resource as ordered, then has the guardian burn the epoch and
// see for itself that nothing is left of its holder. Where the driver cannot do
// it at once the guardian does, and the driver looks again. Where it was to be
// graceful nothing is burned then, so that it can be repeated or undone. An epoch
// that another resource of this node holds is not the fenced one's, and stays.
func (s SingleWriter) fence(ctx context.Context, ref drivers.Ref, do Verb) (drivers.Result, error) {
	got, err := do(ctx, ref)
	if err != nil && ref.How != forestall.FenceImmediate {
		return got, err
	}
	if dropped := s.Leases.Drop(ctx, ref.Group, ref.Resource, ref.Epoch); dropped != nil {
		return drivers.Result{Position: got.Position}, errors.Join(err, dropped)
	}
	if err != nil {
		return do(ctx, ref)
	}
	return got, nil
}

// withhold is done when no writer elsewhere may go on by this node's promise, now
// or ever, in an epoch up to that of the order (docs/adr/0090).
func (s SingleWriter) withhold(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	for {
		left, err := s.Leases.Withhold(ctx, ref.Group, ref.Epoch)
		if err != nil {
			return drivers.Result{}, err
		}
		if left == 0 {
			return drivers.Result{Message: "peer lease grants have stopped and none is outstanding"}, nil
		}
		ref.Progress(0, fmt.Sprintf("waiting %s for the writer's peer lease grant to expire", left.Round(time.Millisecond)))
		if err := s.Sleep(ctx, left); err != nil {
			return drivers.Result{}, fmt.Errorf("a peer lease grant is still valid for %s: %w", left, err)
		}
	}
}

// errLate is no refusal: it may have written.
var errLate = errors.New("it may have accepted writes")

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
