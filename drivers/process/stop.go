package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/internal/engine"
	"github.com/forestall/forestall/drivers/internal/graceful"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
)

// target identifies the processes of one resource.
type target struct {
	dir    string
	id     forestall.ResourceID
	cgroup string // the resource's cgroup, or "" if it has none
}

// Stop immediately kills all processes of the resource and returns nil once none is
// left. The guardian uses it, so it needs no agent or epoch. It kills first and only
// then writes to disk to cancel a pending start. Its reads can block on a hung disk, so
// the guardian also runs the Killer from Locate.
func Stop(ctx context.Context, dir string, resource forestall.ResourceID, cgroup string) error {
	t := target{dir, resource, groupDir(cgroup, resource)}
	r, err := stateFile.Read(owned.PlaceOf(dir))
	if err != nil {
		r = record{} // the marker identifies the processes without the state file
	}
	t.kill(r)
	return t.stop(ctx, 0)
}

// groupDir returns the resource's cgroup below root, or "" if root is empty.
func groupDir(root string, id forestall.ResourceID) string {
	if root == "" {
		return ""
	}
	return filepath.Join(root, "forestall-"+string(id))
}

// stop stops all processes of the resource. It revokes the start token, sends SIGTERM to the
// program, waits for up to grace, and then sends SIGKILL to every process. It returns nil
// only after two consecutive scans have found none.
func (t target) stop(ctx context.Context, grace time.Duration) error {
	r, err := t.revokeStartToken(ctx)
	if err = errors.Join(err, engine.SlotOf(t.dir).Close()); err != nil {
		return err
	}
	if grace > 0 {
		t.terminate(ctx, r, grace)
	}
	empty := 0
	for wait := time.Millisecond; ; wait = min(2*wait, 50*time.Millisecond) {
		left, err := r.members(t.dir, t.cgroup)
		switch {
		case err != nil:
			return fmt.Errorf("list the processes of %s: %w", t.id, err)
		case len(left) > 0:
			empty = 0
			t.kill(r)
		case empty == 1:
			return nil
		default:
			empty++
			continue
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return fmt.Errorf("%d processes of %s are still running (%s): %w", len(left), t.id, list(left), ctx.Err())
		}
	}
}

// revokeStartToken clears the start token, so that a launcher that is still starting cannot
// run the command. Without a state file, there is no token.
func (t target) revokeStartToken(ctx context.Context) (record, error) {
	if _, err := os.Stat(t.dir); errors.Is(err, os.ErrNotExist) {
		return record{}, nil
	}
	unlock, err := lock(ctx, t.dir)
	if err != nil {
		return record{}, err
	}
	defer unlock()
	p := owned.PlaceOf(t.dir)
	r, err := stateFile.Read(p)
	if err == nil {
		err = stateFile.Edit(p, &r, func(r *record) { r.Launch = "" })
	}
	return r, err
}

// terminate sends SIGTERM or the image's stop signal to the program, and waits for up to grace until all processes have
// exited. If the main process had already exited, it waits only for those that get the signal.
func (t target) terminate(ctx context.Context, r record, grace time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	all, err := r.members(t.dir, t.cgroup)
	if err == nil && len(all) == 0 {
		return
	}
	t.thaw(r)
	signal, running := cmp.Or(r.Container.StopSignal, unix.SIGTERM), r.alive()
	if r.Container.ID != "" && signal == unix.SIGTERM && !graceful.Expects(r.mainProcess()) {
		// The signal would end any other process, but the kernel drops it for a container's first one.
		all, running = slices.DeleteFunc(all, func(p procset.Proc) bool { return p.PID == r.PID }), false
	}
	tree := graceful.Observe(r.PID, all, r.Port)
	if running {
		send(r.mainProcess(), signal)
	}
	if signal == unix.SIGTERM {
		tree.Relay(ctx)
	}
	for running {
		left, err := r.members(t.dir, t.cgroup)
		if err != nil || len(left) == 0 || left[0].Ended(ctx) != nil {
			return
		}
	}
}

// kill sends SIGKILL to all current processes of the resource. It ignores an error from
// cgroup.kill, because the signals have the same effect.
func (t target) kill(r record) {
	_ = engine.SlotOf(t.dir).Close() // stop repeats this, and reports the error
	if t.cgroup != "" {
		os.WriteFile(filepath.Join(t.cgroup, "cgroup.kill"), []byte("1"), 0)
	}
	left, err := r.members(t.dir, t.cgroup)
	if err != nil {
		return // the caller scans again and reports the error
	}
	for _, s := range left {
		send(s, unix.SIGKILL)
	}
}

// send sends sig to p. It ignores errors, because the caller's next scan still finds p and
// reports it.
func send(p procset.Proc, sig syscall.Signal) {
	p.Signal(sig)
}

// freeze suspends all processes of the resource and returns once they are confirmed to be
// suspended.
func (t target) freeze(ctx context.Context, r record) error {
	if t.cgroup != "" && os.WriteFile(filepath.Join(t.cgroup, "cgroup.freeze"), []byte("1"), 0) == nil {
		return t.awaitFrozen(ctx, func() bool {
			b, err := os.ReadFile(filepath.Join(t.cgroup, "cgroup.events"))
			return err == nil && strings.Contains(string(b), "frozen 1")
		})
	}
	return t.awaitFrozen(ctx, func() bool {
		all, err := r.members(t.dir, t.cgroup)
		running := slices.DeleteFunc(all, func(p procset.Proc) bool { return p.State == 'T' })
		for _, s := range running {
			send(s, unix.SIGSTOP)
		}
		return err == nil && len(running) == 0
	})
}

func (t target) awaitFrozen(ctx context.Context, done func() bool) error {
	for !done() {
		select {
		case <-time.After(2 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("freeze %s: %w", t.id, ctx.Err())
		}
	}
	return nil
}

// thaw undoes freeze, both in the cgroup and with SIGCONT. It has no effect on running
// processes. It ignores errors, because a process that stays frozen fails its readiness check.
func (t target) thaw(r record) {
	if t.cgroup != "" {
		os.WriteFile(filepath.Join(t.cgroup, "cgroup.freeze"), []byte("0"), 0)
	}
	all, _ := r.members(t.dir, t.cgroup)
	for _, s := range all {
		send(s, unix.SIGCONT)
	}
}

func list(set []procset.Proc) string {
	out := ""
	for i, s := range set[:min(len(set), 5)] {
		if i > 0 {
			out += ", "
		}
		out += fmt.Sprintf("pid %d in state %c", s.PID, s.State)
	}
	return out
}
