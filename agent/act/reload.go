package act

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/file/durable"
)

// verbReload is an internal task action that occupies a resource's queue while Reload runs.
// Servers never send it.
const verbReload forestall.TaskVerb = "reload"

// reloadTimeout limits one call of a driver's Reload.
const reloadTimeout = 20 * time.Second

// Reload applies ref.Spec to a running resource and reports what is not in effect.
// Tasks have priority: Reload returns nil if one is queued or interrupts it, or if the
// last one stopped or released the resource.
//
// If the resource is ready and the whole spec is in effect, the spec is saved as the
// fallback for a failed rolling restart.
func (r *Runner) Reload(ctx context.Context, d drivers.Driver, ref drivers.Ref, ready bool) *forestall.ConfigState {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	release, ok := r.reserve(ref.Resource, cancel)
	if !ok {
		return nil
	}
	defer release()
	state := &forestall.ConfigState{Spec: r.digest(ref)}
	var err error
	if ref.Spec, err = r.restrict(ref.Spec); err == nil {
		err = d.Check(ref.Spec)
	}
	if err == nil {
		if state.Pending, err = reload(ctx, d, ref); err != nil && !ready && r.wasInEffect(ref) {
			err = nil // it cannot be checked now, and nothing has changed
		}
	}
	switch {
	case ctx.Err() != nil:
		return nil
	case err != nil:
		state.Error = err.Error()
	case ready && len(state.Pending) == 0:
		if err := r.saveFallback(ref, state.Spec); err != nil {
			r.cfg.Log.Warn("cannot save the spec in effect; a failed restart cannot be rolled back", "resource", ref.Resource, "err", err)
		}
	}
	return state
}

// digested caches the digest of a group spec.
type digested struct {
	spec   forestall.GroupSpec
	digest string
}

// digest returns the digest of ref.Spec. It encodes the spec only after a change.
func (r *Runner) digest(ref drivers.Ref) string {
	last, _ := r.digests.Load(ref.Resource)
	d, _ := last.(*digested)
	if d == nil || !reflect.DeepEqual(&d.spec, &ref.Spec) {
		d = &digested{ref.Spec, ref.Spec.Digest()}
		r.digests.Store(ref.Resource, d)
	}
	return d.digest
}

func reload(ctx context.Context, d drivers.Driver, ref drivers.Ref) ([]forestall.PendingChange, error) {
	reloader, ok := d.(drivers.Reloader)
	if !ok {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	return reloader.Reload(ctx, ref)
}

// reserve occupies the queue of an idle resource until release is called.
func (r *Runner) reserve(id forestall.ResourceID, cancel context.CancelCauseFunc) (release func(), ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if q := r.queues[id]; r.effects[id].Down || q != nil && (q.Running != nil || len(q.Waiting) > 0) {
		return nil, false
	}
	q := &queue{Queue: Queue{Running: &forestall.Task{Verb: verbReload}}, cancel: cancel}
	r.queues[id] = q
	return func() {
		r.mu.Lock()
		q.Running = nil
		r.mu.Unlock()
		select {
		case r.kick <- struct{}{}:
		default:
		}
	}, true
}

// reconfigure returns the implementation of forestall.VerbReconfigure.
func (r *Runner) reconfigure(d drivers.Driver, t forestall.Task) Verb {
	return func(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
		ref.Restarting = true
		if _, err := reload(ctx, d, ref); err != nil {
			return drivers.Result{}, fmt.Errorf("not restarted, because the configuration is invalid: %w", err)
		}
		// Reserve a third of the task's timeout for rolling back a failed restart.
		first, cancel := context.WithTimeout(ctx, t.Timeout.D()*2/3)
		defer cancel()
		got, err := stopAndStart(first, d, ref, t.Role)
		if err == nil || ctx.Err() != nil {
			return got, err
		}
		previous, missing := r.loadFallback(ref.Resource)
		if missing != nil {
			return got, fmt.Errorf("%w; no previous configuration to roll back to: %w", err, missing)
		}
		ref.Spec = previous
		ref.Report(50, "start failed; rolling back to the previous configuration")
		got, again := stopAndStart(ctx, d, ref, t.Role)
		if again != nil {
			return got, fmt.Errorf("%w; the previous configuration failed too: %w", err, again)
		}
		return got, fmt.Errorf("%w; it is running again with its previous configuration", err)
	}
}

// stopAndStart restarts a resource in its role. It calls the driver's Fence directly,
// so that a writer keeps its lease and epoch.
func stopAndStart(ctx context.Context, d drivers.Driver, ref drivers.Ref, role forestall.Role) (drivers.Result, error) {
	ref.How, ref.Restarting = forestall.FenceGraceful, true
	if _, err := d.Fence(ctx, ref); err != nil {
		return drivers.Result{}, err
	}
	switch {
	case role != forestall.RoleStandby:
		return d.Activate(ctx, ref)
	case ref.Tier == forestall.Warm:
		return d.Provision(ctx, ref)
	}
	return d.Restart(ctx, ref)
}

// fallbackPath names the file that holds the last spec that was fully in effect.
func (r *Runner) fallbackPath(id forestall.ResourceID) string { return specPath(r.cfg.Dir, id) }

func specPath(dataDir string, id forestall.ResourceID) string {
	return filepath.Join(dataDir, "specs", string(id)+".json")
}

func (r *Runner) saveFallback(ref drivers.Ref, digest string) (err error) {
	if saved, _ := r.fallbacks.Load(ref.Resource); saved == digest {
		return nil
	}
	defer func() {
		if err == nil {
			r.fallbacks.Store(ref.Resource, digest)
		}
	}()
	data, err := json.Marshal(ref.Spec)
	if err != nil {
		return err
	}
	path, data := r.fallbackPath(ref.Resource), durable.Seal(data)
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, data) {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return durable.WriteFile(path, data, 0o600)
}

func (r *Runner) loadFallback(id forestall.ResourceID) (forestall.GroupSpec, error) {
	return StoredSpec(r.cfg.Dir, id)
}

// StoredSpec returns the last spec that was fully in effect for a resource of the agent with this data directory.
func StoredSpec(dataDir string, id forestall.ResourceID) (spec forestall.GroupSpec, err error) {
	data, err := os.ReadFile(specPath(dataDir, id))
	if err == nil {
		data, err = durable.Unseal(data)
	}
	if err == nil {
		err = json.Unmarshal(data, &spec)
	}
	return spec, err
}

// wasInEffect reports whether ref.Spec is the last spec that was fully in effect.
func (r *Runner) wasInEffect(ref drivers.Ref) bool {
	last, err := r.loadFallback(ref.Resource)
	return err == nil && last.Digest() == ref.Spec.Digest()
}

func (r *Runner) removeFallback(id forestall.ResourceID) {
	r.fallbacks.Delete(id)
	r.digests.Delete(id)
	if spec, err := r.loadFallback(id); err == nil && !spec.Capabilities().Unmanaged {
		if _, err := os.Stat(filepath.Join(r.cfg.Dirs(id), spec.Driver+".json")); err == nil {
			return // its driver still has a state file, as after a release with --as-is, so forestall leave needs the spec
		}
	}
	if err := os.Remove(r.fallbackPath(id)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		r.cfg.Log.Warn("cannot delete the saved spec of a removed resource", "resource", id, "err", err)
	}
}
