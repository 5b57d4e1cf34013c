package setup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
)

// The system users. They differ so that workloads cannot read a server's CA key.
const (
	ServerUser   = "forestall"
	WorkloadUser = "forestall-workload"
)

// SystemWide reports whether root is setting up the configuration that the unit reads.
func (h *Host) SystemWide() bool { return os.Geteuid() == 0 && h.Config == h.unitConfig() }

// EnsureUser returns a system user. It creates the user if no package did.
func EnsureUser(ctx context.Context, name, home string) (*user.User, error) {
	if u, err := user.Lookup(name); err == nil {
		return u, nil
	}
	if err := run(ctx, "useradd", "--system", "--user-group", "--no-create-home", "--home-dir", home, "--shell", "/usr/sbin/nologin", name); err != nil {
		return nil, fmt.Errorf("create the user %s: %w", name, err)
	}
	return user.Lookup(name)
}

// Chown gives paths and everything below them to u. It follows a symbolic link only if
// it is one of the paths.
func Chown(u *user.User, paths ...string) error {
	uid, uidErr := strconv.Atoi(u.Uid)
	gid, gidErr := strconv.Atoi(u.Gid)
	if err := errors.Join(uidErr, gidErr); err != nil {
		return err
	}
	for _, path := range paths {
		root, err := filepath.EvalSymlinks(path)
		if err != nil {
			return err
		}
		if err := filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
			return errors.Join(err, os.Lchown(path, uid, gid))
		}); err != nil {
			return err
		}
	}
	return nil
}

// Start enables and starts the systemd unit. If that does not apply, it prints the
// command that starts the daemon and returns false.
func (h *Host) Start(ctx context.Context) (bool, error) {
	unit := h.program() + ".service"
	if h.noStart || !h.SystemWide() || !Exists("/run/systemd/system") {
		fmt.Fprintf(h.Out, "the %s was not started; run: %s -config %s\n", h.Role, h.program(), h.Config)
		return false, nil
	}
	if err := run(ctx, "systemctl", "enable", "--now", unit); err != nil {
		return false, fmt.Errorf("%w; see journalctl -u %s, then repeat this command", err, unit)
	}
	fmt.Fprintf(h.Out, "started %s\n", unit)
	return true, nil
}

func run(ctx context.Context, program string, args ...string) error {
	if out, err := exec.CommandContext(ctx, program, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", program, err, bytes.TrimSpace(out))
	}
	return nil
}
