package process

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall/drivers/internal/engine"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
)

// mainProcess returns the recorded main process, which may have exited.
func (r record) mainProcess() procset.Proc { return procset.Proc{PID: r.PID, Start: r.Start} }

// alive reports whether the recorded main process is running.
func (r record) alive() bool {
	if r.PID == 0 || r.Boot != procset.BootID() {
		return false
	}
	return r.mainProcess().Alive()
}

// members returns the processes of an instance: those in its cgroup or container, those with
// its tag or environment marker, and those in the main process's session. A
// session ID can be reused, so after the main process has exited, a member of the
// session counts only if it has a file in the resource directory open. It scans
// every process of the host (about 15 us each).
func (r record) members(resourceDir, cgroup string) ([]procset.Proc, error) {
	return procset.Find(r.memberSince(0, resourceDir, cgroup))
}

// memberSince returns the test that members applies. It rejects processes that started before the given clock tick.
func (r record) memberSince(start uint64, resourceDir, cgroup string) func(procset.Proc) bool {
	mark, below := owned.PlaceOf(resourceDir).Marker(), procset.Resolved(resourceDir)+"/"
	isMember := r.matcher(resourceDir, below, cgroup)
	return func(p procset.Proc) bool { return p.Start >= start && (isMember(p) || p.Bears(mark)) }
}

// killer returns a Killer for the instance's processes. It finds them by cgroup, tag and
// session, so it needs neither their environment nor disk access.
func (r record) killer(resourceDir, cgroup string) owned.Killer {
	below := owned.PlaceOf(resourceDir).String() + "/"
	return func(ctx context.Context) error {
		closed := engine.SlotOf(resourceDir).Close()
		return errors.Join(closed, procset.Kill(ctx, func() ([]procset.Proc, error) { return procset.Find(r.matcher(resourceDir, below, cgroup)) }))
	}
}

// matcher returns a function that recognizes an instance's processes by cgroup, container, rlimit tag and
// session. It is valid for one scan of the host's processes.
func (r record) matcher(resourceDir, below, cgroup string) func(procset.Proc) bool {
	inGroup := cgroupMembers(cgroup)
	known := r.PID != 0 && r.Boot == procset.BootID()
	first, there := procset.Look(r.PID)
	if known && there && first.Start != r.Start {
		known = false // the PID was reused, so the old session has no members left
	}
	tag, inContainer := tagOf(resourceDir), engine.Contains(engine.SlotOf(resourceDir).ID())
	return func(p procset.Proc) bool {
		insider := known && p.Session == r.PID && p.Start >= r.Start
		return inGroup[p.PID] || hasTag(p.PID, tag) || inContainer(p) || insider && (there || hasOpenBelow(strconv.Itoa(p.PID), below))
	}
}

// hasOpenBelow reports whether a process has its working directory or an open file below a
// directory. A process that cannot be inspected belongs to another user and does not count.
func hasOpenBelow(pid, below string) bool {
	links := []string{"/proc/" + pid + "/cwd"}
	if fds, err := os.ReadDir("/proc/" + pid + "/fd"); err == nil {
		for _, fd := range fds {
			links = append(links, "/proc/"+pid+"/fd/"+fd.Name())
		}
	}
	return slices.ContainsFunc(links, func(link string) bool {
		to, err := os.Readlink(link)
		return err == nil && strings.HasPrefix(to+"/", below)
	})
}

// cgroupMembers returns the PIDs in a cgroup and in any child cgroups that the workload has
// created. The result is empty if the cgroup does not exist.
func cgroupMembers(dir string) map[int]bool {
	if dir == "" {
		return nil
	}
	out := map[int]bool{}
	for _, g := range groups(dir) {
		b, err := os.ReadFile(filepath.Join(g, "cgroup.procs"))
		if err != nil {
			continue // the cgroup was removed, so it is empty
		}
		for f := range strings.FieldsSeq(string(b)) {
			if pid, err := strconv.Atoi(f); err == nil {
				out[pid] = true
			}
		}
	}
	return out
}

// groups returns the cgroup dir and its descendants, parents first. It skips those that cannot
// be read.
func groups(dir string) (out []string) {
	filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err == nil && e.IsDir() {
			out = append(out, path)
		}
		return nil
	})
	return out
}

// removeGroup removes an empty cgroup. It ignores errors: a leftover cgroup is harmless, and
// the next start tries again.
func removeGroup(dir string) {
	if dir == "" {
		return
	}
	for _, g := range slices.Backward(groups(dir)) {
		os.Remove(g)
	}
}
