// Package dbserver holds what the drivers of SQL databases have in common.
package dbserver

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
)

// LayOut creates the directories of p that a server needs besides its data.
func LayOut(p owned.Place, a owned.Account) error {
	for dir, mode := range map[string]fs.FileMode{p.Run(): 0o700, p.Log(): 0o700} {
		if err := os.MkdirAll(dir, mode); err != nil {
			return err
		}
		if err := os.Chmod(dir, mode); err != nil { // the umask may have removed permissions
			return err
		}
	}
	if err := errors.Join(a.Own(p.Run()), ProtectConf(p, a)); err != nil {
		return err
	}
	if err := os.Chmod(p.String(), 0o711); err != nil { // the server's user can traverse the directory but not list it
		return err
	}
	return a.Enter(p.String())
}

// ProtectConf lets only the server's Unix group read the configuration directory, because
// settings may be secret. New files inherit that group, so the server can read them as soon as
// they are created.
func ProtectConf(p owned.Place, a owned.Account) error {
	if err := os.MkdirAll(p.Conf(), 0o750); err != nil {
		return err
	}
	if !a.SwitchTo {
		return os.Chmod(p.Conf(), 0o750)
	}
	if err := os.Chown(p.Conf(), -1, a.GID); err != nil {
		return err
	}
	return os.Chmod(p.Conf(), 0o750|fs.ModeSetgid)
}

// Command returns a command that runs a program as the server's user. The process has the marker
// of p, inherits none of the agent's environment, and is killed when ctx ends.
func Command(ctx context.Context, ref drivers.Ref, p owned.Place, a owned.Account, path string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Dir = "/"
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C.UTF-8", p.Marker(), "FORESTALL_RESOURCE=" + string(ref.Resource), "FORESTALL_GROUP=" + string(ref.Group)}
	cmd.SysProcAttr = a.Attributes()
	cmd.Cancel = func() error { return unix.Kill(-cmd.Process.Pid, unix.SIGKILL) } // kill the whole process group
	cmd.WaitDelay = time.Second
	return cmd
}

// NormalizeSyncSet validates a synchronous standby set, and sorts and deduplicates its
// members.
func NormalizeSyncSet(ref drivers.Ref, want forestall.SyncSet) (forestall.SyncSet, error) {
	s := forestall.SyncSet{K: want.K, Members: slices.Compact(slices.Sorted(slices.Values(want.Members)))}
	switch {
	case s.K < 0 || s.K > len(s.Members) || s.K == 0 && len(s.Members) > 0:
		return s, fmt.Errorf("cannot require %d synchronous standbys from a set of %d: %w", want.K, len(s.Members), forestall.ErrInvalid)
	case slices.Contains(s.Members, ref.Resource):
		return s, fmt.Errorf("%s cannot be its own synchronous standby: %w", ref.Resource, forestall.ErrInvalid)
	case slices.ContainsFunc(s.Members, func(m forestall.ResourceID) bool { return strings.ContainsAny(string(m), "\n\x00'\"\\") }):
		return s, fmt.Errorf("the synchronous standby set %s contains an invalid resource ID: %w", s, forestall.ErrInvalid)
	}
	return s, nil
}

// SyncDir makes the entries of a directory durable.
func SyncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// WithWarnings returns a result with the warnings that are not empty. Its message has them too,
// because an operation records only that.
func WithWarnings(message string, warnings ...string) drivers.Result {
	res := drivers.Result{Message: message, Warning: JoinWarnings(warnings...)}
	if res.Warning != "" {
		res.Message += "; warning: " + res.Warning
	}
	return res
}

// JoinWarnings joins the warnings that are not empty.
func JoinWarnings(all ...string) string {
	return strings.Join(slices.DeleteFunc(all, func(w string) bool { return w == "" }), "; ")
}

// BlockedError rejects a switchover.
func BlockedError(vetoes []string) error {
	return fmt.Errorf("blocked by: %s: %w", strings.Join(vetoes, "; "), forestall.ErrRefused)
}
