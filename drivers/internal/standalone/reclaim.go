package standalone

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"

	"github.com/forestall/forestall/internal/lazyregexp"
)

var serviceCgroup = lazyregexp.New(`(?m)/([^/\s]+\.service)$`)

// UnitOf returns the unit whose main process is pid, or "". A unit that is still starting has no main
// process yet, so for a released one it is enough that pid is in it.
func UnitOf(ctx context.Context, pid int) string {
	cgroups, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid)) // empty if it has exited
	if m := serviceCgroup.FindSubmatch(cgroups); m != nil {
		if p, err := show(ctx, string(m[1])); Released(string(m[1])) || err == nil && p["MainPID"] == strconv.Itoa(pid) {
			return string(m[1])
		}
	}
	return ""
}

// Released reports whether a release has set unit up. Such a unit does not block an adoption, which
// calls Reclaim.
func Released(unit string) bool {
	text, _ := os.ReadFile(filepath.Join(unitDir, unit)) // most units are elsewhere
	return strings.HasPrefix(string(text), releasedHeader) || dropInContains(unit, "[Service]")
}

// Reclaim keeps a unit that a release has set up from starting its server, which keeps running.
// settings are further lines of its [Service] section. Other units are left unchanged.
func Reclaim(ctx context.Context, unit string, settings ...string) error {
	if !Released(unit) {
		return nil
	}
	text := "# Forestall manages this server. A release of its group replaces this file.\n[Service]\nRestart=no\nRestartForceExitStatus=\n" + strings.Join(append(settings, ""), "\n")
	return errors.Join(os.RemoveAll(stopDropIn(unit)), writeUnitFile(ctx, dropIn(unit), text), disable(ctx, unit))
}

// Restore undoes Reclaim, for an adoption that is rolled back.
func Restore(ctx context.Context, unit string) error {
	if !Released(unit) {
		return nil
	}
	return errors.Join(allowRestarts(ctx, unit), enable(ctx, unit))
}

var (
	debianUnit   = lazyregexp.New(`^postgresql@([\d.]+)-([^/]+)\.service$`)
	debianConfig = lazyregexp.New(`^/etc/postgresql/([\d.]+)/([^/]+)/postgresql\.conf$`)
)

// DebianUnit returns the unit of the Debian PostgreSQL cluster with this postgresql.conf, or "".
func DebianUnit(config string) string {
	if m := debianConfig.FindStringSubmatch(config); m != nil {
		return "postgresql@" + m[1] + "-" + m[2] + ".service"
	}
	return ""
}

// setDebianStart changes the start mode of a Debian PostgreSQL cluster, if unit is one.
func setDebianStart(unit, from, to string) error {
	m := debianUnit.FindStringSubmatch(unit)
	if m == nil {
		return nil
	}
	// The directory belongs to postgres, so a link in it must not be followed.
	f, err := os.OpenFile(filepath.Join("/etc/postgresql", m[1], m[2], "start.conf"), os.O_RDWR|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if errors.Is(err, fs.ErrNotExist) { // the default is auto
		return nil
	} else if err != nil {
		return err
	}
	defer f.Close()
	text, err := io.ReadAll(f)
	if err != nil {
		return err
	}
	text = regexp.MustCompile(`(?m)^[ \t]*`+from+`\b`).ReplaceAll(text, []byte(to))
	if _, err := f.WriteAt(text, 0); err != nil {
		return err
	}
	return errors.Join(f.Truncate(int64(len(text))), f.Sync())
}
