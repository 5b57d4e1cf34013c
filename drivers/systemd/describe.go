package systemd

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/forestall/forestall/internal/host/command"
	"github.com/forestall/forestall/internal/host/procset"
	"github.com/forestall/forestall/internal/spec/discovered"
)

// DescribeUnit returns the state of the named service. It changes nothing.
func (d *Driver) DescribeUnit(ctx context.Context, name string) (discovered.UnitState, error) {
	u, err := d.systemd.status(ctx, name)
	if err != nil || u.text("LoadState") == "not-found" {
		return discovered.UnitState{}, err
	}
	s := discovered.UnitState{Name: u.text("Id"), Installed: true, Running: u.active()}
	if err := u.startable(); err != nil {
		s.Unusable = err.Error()
	}
	if !s.Running {
		return s, nil
	}
	if dirs := property[[]string](u, "StateDirectory"); len(dirs) > 0 {
		s.Data = "/var/lib/" + dirs[0]
	}
	processes, err := processesOf(u.text("ControlGroup"))
	for _, p := range processes {
		s.Data = cmp.Or(s.Data, dataFileOf(p))
	}
	if start := u.commands("ExecStart"); len(start) > 0 && strings.Contains(u.text("FragmentPath"), "/lib/") { // otherwise no package has the unit
		if out, err := command.New(ctx, []string{"dpkg-query", "--search", "--", start[0][0]}).Output(); err == nil {
			s.Package, _, _ = strings.Cut(string(out), ":")
		}
	}
	return s, err
}

// transientDirs hold files that no service needs on another host.
var transientDirs = []string{"/dev/", "/proc/", "/sys/", "/run/", "/tmp/", "/var/tmp/", "/var/log/", "/var/cache/", "/var/lib/nginx/"}

// dataFileOf returns a file other than a log that p has open for writing, or "".
func dataFileOf(p procset.Proc) string {
	dir := fmt.Sprintf("/proc/%d/fd/", p.PID)
	open, _ := os.ReadDir(dir) // the process may have exited
	for _, fd := range open {
		path, _ := os.Readlink(dir + fd.Name())
		link, err := fd.Info()
		switch {
		case err != nil, link.Mode()&0o200 == 0, fd.Name() == "1", fd.Name() == "2", !strings.HasPrefix(path, "/"):
		case slices.ContainsFunc(transientDirs, func(d string) bool { return strings.HasPrefix(path, d) }):
		case slices.ContainsFunc([]string{" (deleted)", ".log", "_log", ".pid", ".lock"}, func(end string) bool { return strings.HasSuffix(path, end) }):
		default:
			return path
		}
	}
	return ""
}
