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

// single is do as it is done in a group with one writer (docs/adr/0040): what
// makes a writer runs only while the lease is held, a fence has burned the epoch
// before it is acknowledged, and what is released is guarded no more.
func (r *Runner) single(d drivers.Driver, t forestall.Task, do verb) verb {
	switch {
	case t.Verb == forestall.VerbWithhold:
		return r.withhold
	case t.Verb == forestall.VerbFence:
		return func(ctx context.Context, ref drivers.Ref) (drivers.Result, error) { return r.fence(ctx, ref, do) }
	case t.Verb == forestall.VerbActivate, (t.Verb == forestall.VerbRestart || t.Verb == forestall.VerbReconfigure) && t.Role == forestall.RoleWriter:
		return func(ctx context.Context, ref drivers.Ref) (drivers.Result, error) { return r.write(ctx, d, ref, do) }
	case t.Verb == forestall.VerbBreakGlass: // what the guardian lets write already
		return func(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
			return r.writeWhile(ctx, ctx, d, ref, do)
		}
	case t.Verb == forestall.VerbDeprovision && t.Glass != "": // it writes, and nothing may be left that says so
		return func(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
			if err := r.cfg.Leases.Drop(ctx, ref.Group, ref.Resource, ref.Epoch); err != nil {
				return drivers.Result{}, err
			}
			return do(ctx, ref)
		}
	case t.Verb == forestall.VerbRelease:
		return func(ctx context.Context, ref drivers.Ref) (drivers.Result, error) { return r.release(ctx, ref, do) }
	}
	return do
}

// release hands the resource back. Its driver says when the guard may end; at the
// latest it does then, also where the driver has nothing to do.
func (r *Runner) release(ctx context.Context, ref drivers.Ref, do verb) (drivers.Result, error) {
	ref.LetGo = func(ctx context.Context) error {
		return r.cfg.Leases.Release(ctx, ref.Group, ref.Resource, ref.Epoch)
	}
	got, err := do(ctx, ref)
	if err != nil {
		return got, err
	}
	return got, ref.LetGo(ctx)
}

// write makes a writer under a lease.
func (r *Runner) write(ctx context.Context, d drivers.Driver, ref drivers.Ref, do verb) (drivers.Result, error) {
	held, err := r.cfg.Leases.Hold(ctx, ref.Group, ref.Resource, ref.Epoch)
	if err != nil {
		return drivers.Result{}, fmt.Errorf("hold the lease: %w", err)
	}
	return r.writeWhile(ctx, held, d, ref, do)
}

// writeWhile makes a writer while held lasts. Authority is looked at first, and
// again when the driver is done; a writer that has none by then is fenced at once.
// After any other failure it is left as it is: what may run is for the leader to
// fence, or to try again.
func (r *Runner) writeWhile(ctx, held context.Context, d drivers.Driver, ref drivers.Ref, do verb) (drivers.Result, error) {
	if !r.cfg.Leases.MayWrite(ctx, ref.Group, ref.Resource, ref.Epoch) {
		return drivers.Result{}, fmt.Errorf("epoch %d: the guardian does not let %s write: %w", ref.Epoch, ref.Resource, forestall.ErrRefused)
	}
	ref.MayWrite = func(ctx context.Context) error {
		if !r.cfg.Leases.MayWrite(ctx, ref.Group, ref.Resource, ref.Epoch) {
			return fmt.Errorf("epoch %d was lost on the way: %w", ref.Epoch, forestall.ErrRefused)
		}
		return nil
	}
	got, err := do(held, ref)
	lost := held.Err() != nil && ctx.Err() == nil
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lookFor)
	defer cancel()
	if !lost && (err != nil || r.cfg.Leases.MayWrite(ctx, ref.Group, ref.Resource, ref.Epoch)) {
		return got, err
	}
	err = fmt.Errorf("epoch %d was lost while %s became the writer: %w", ref.Epoch, ref.Resource, cmp.Or(err, errLate))
	ref.How = forestall.AtOnce
	fenced, bad := r.fence(ctx, ref, d.Fence)
	return drivers.Result{Empty: fenced.Empty}, errors.Join(err, bad)
}

// fence stops the resource as ordered, then has the guardian burn the epoch and
// see for itself that nothing is left of its holder. Where the driver cannot do
// it at once the guardian does, and the driver looks again. Where it was to be
// graceful nothing is burned then, so that it can be repeated or undone. An epoch
// that another resource of this node holds is not the fenced one's, and stays.
func (r *Runner) fence(ctx context.Context, ref drivers.Ref, do verb) (drivers.Result, error) {
	got, err := do(ctx, ref)
	if err != nil && ref.How != forestall.AtOnce {
		return got, err
	}
	if dropped := r.cfg.Leases.Drop(ctx, ref.Group, ref.Resource, ref.Epoch); dropped != nil {
		return drivers.Result{Position: got.Position}, errors.Join(err, dropped)
	}
	if err != nil {
		return do(ctx, ref)
	}
	return got, nil
}

// withhold is done when no writer elsewhere may go on by this node's promise, now
// or ever, in an epoch up to that of the order (docs/adr/0090).
func (r *Runner) withhold(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	for {
		left, err := r.cfg.Leases.Withhold(ctx, ref.Group, ref.Epoch)
		if err != nil {
			return drivers.Result{}, err
		}
		if left == 0 {
			return drivers.Result{Message: "promises nothing, and no promise binds"}, nil
		}
		ref.Progress(0, fmt.Sprintf("the writer may go on by a promise for %s", left.Round(time.Millisecond)))
		select {
		case <-time.After(left):
		case <-ctx.Done():
			return drivers.Result{}, fmt.Errorf("a promise binds for %s: %w", left, ctx.Err())
		}
	}
}

// errLate is no refusal: it may have written.
var errLate = errors.New("it may have written")
