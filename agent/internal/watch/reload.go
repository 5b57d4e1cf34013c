package watch

import (
	"bytes"
	"context"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/spec/specref"
)

// reloadEvery is how often an unchanged spec is applied again, which picks up changes
// to the files that it refers to.
const reloadEvery = 5 * time.Second

// reloader keeps one resource's configuration in line with its group spec. It has its
// own goroutine, so that a slow reload never delays failure detection.
type reloader struct {
	checks chan statusCheck // holds at most one
	result atomic.Pointer[reloadResult]
	files  atomic.Uint64 // counts the announced changes of files that the spec refers to
	// stopped is true if the latest status check found no process.
	stopped atomic.Bool
}

// statusCheck is what the reloader needs from one status check of a running resource.
type statusCheck struct {
	ready bool
	tasks int    // tasks that had ended before the check
	files uint64 // see reloader.files
}

type reloadResult struct {
	state *forestall.ConfigState
	spec  []byte // encoded
	check statusCheck
	at    time.Time
	began time.Time
}

// covers reports whether the last reload is recent and was made for the same status and spec,
// so that no new reload is needed yet.
func (r *reloadResult) covers(check statusCheck, spec []byte) bool {
	return r != nil && check == r.check && time.Since(r.at) < reloadEvery && bytes.Equal(spec, r.spec)
}

// report passes a status check to the reloader and returns the latest result. It
// returns nil if the resource is stopped, or if a task has ended since that result.
func (l *reloader) report(seen forestall.Observed, tasks int, spec []byte) *forestall.ConfigState {
	switch l.stopped.Store(seen.Running == "no"); seen.Running {
	case "no":
		return nil
	case "yes":
		check := statusCheck{seen.Ready, tasks, l.files.Load()}
		if l.result.Load().covers(check, spec) {
			break
		}
		select {
		case l.checks <- check:
		default:
		}
	}
	if last := l.result.Load(); last != nil && last.check.tasks == tasks {
		return last.state
	}
	return nil
}

// keepConfigured runs the watcher's reloader until ctx ends.
func (w *Watcher) keepConfigured(ctx context.Context) {
	last := &reloadResult{state: &forestall.ConfigState{}}
	for {
		var check statusCheck
		select {
		case <-ctx.Done():
			return
		case check = <-w.reloader.checks:
		}
		as := w.assigned().Declared()
		r := as.Resource
		if !isReloaded(r) || last.covers(check, as.EncodedSpec()) {
			continue
		}
		began := time.Now()
		ref := as.Ref(w.cfg.Dir, w.cfg.Address)
		ref.InMaintenance, ref.Copies = as.InMaintenance(), as.Copies
		state := w.cfg.Runner.Reload(ctx, w.driver, ref, check.ready && check.tasks == w.cfg.Runner.Effect(w.id).Ended)
		if state == nil {
			continue
		}
		if state.Error != "" && state.Error != last.state.Error {
			w.cfg.Log.Error("cannot apply the group spec; the previous configuration stays in effect", "group", r.Group, "resource", w.id, "err", state.Error)
		}
		last = &reloadResult{state: state, spec: as.EncodedSpec(), check: check, at: time.Now(), began: began}
		w.reloader.result.Store(last)
	}
}

// isReloaded is false while an operation starts or stops r.
func isReloaded(r forestall.Resource) bool {
	return r.Role != forestall.RoleNone && (r.Phase == forestall.Steady || r.Phase == forestall.Provisioning)
}

// HaveLoaded reports whether each running server with an issued certificate has read its files after the given time.
func (s *Set) HaveLoaded(after time.Time) bool {
	for _, w := range s.running.All() {
		as := w.assigned()
		_, reloads := w.driver.(drivers.Reloader)
		if !reloads || !specref.ReplicatesWithIssuedTLS(as.Spec) || !isReloaded(as.Resource) || w.reloader.stopped.Load() {
			continue
		}
		if last := w.reloader.result.Load(); last == nil || !last.began.After(after) || last.state.Error != "" {
			return false
		}
	}
	return true
}
