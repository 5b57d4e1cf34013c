package process

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
)

// first is the recorded process, whether it is there or not.
func (r record) first() procset.Proc { return procset.Proc{PID: r.PID, Start: r.Start} }

// alive reports whether the recorded process itself is there.
func (r record) alive() bool {
	if r.PID == 0 || r.Boot != procset.BootID() {
		return false
	}
	return r.first().Alive()
}

// members returns the processes of an instance: those in its cgroup, those with
// its tag or environment marker, and those in the main process's session. A
// session ID can be reused, so after the main process has exited, a member of the
// session counts only if it has a file in the resource directory open. It scans
// every process of the host (about 15 us each).
func (r record) members(resourceDir, cgroup string) ([]procset.Proc, error) {
	return r.membersSince(0, resourceDir, cgroup)
}

// membersSince is like members, but ignores processes that started before the given clock tick.
func (r record) membersSince(start uint64, resourceDir, cgroup string) ([]procset.Proc, error) {
	mark, below := owned.PlaceOf(resourceDir).Marker(), procset.Resolved(resourceDir)+"/"
	isMember := r.matcher(resourceDir, below, cgroup)
	return procset.Find(func(p procset.Proc) bool { return p.Start >= start && (isMember(p) || p.Bears(mark)) })
}

// killer kills the members that can be recognized without the marker or a disk.
func (r record) killer(resourceDir, cgroup string) owned.Killer {
	below := owned.PlaceOf(resourceDir).String() + "/"
	return func(ctx context.Context) error {
		return procset.Kill(ctx, func() ([]procset.Proc, error) { return procset.Find(r.matcher(resourceDir, below, cgroup)) })
	}
}

// matcher recognizes members by cgroup, tag and session, for one scan.
func (r record) matcher(resourceDir, below, cgroup string) func(procset.Proc) bool {
	inGroup := cgroupMembers(cgroup)
	known := r.PID != 0 && r.Boot == procset.BootID()
	first, there := procset.Look(r.PID)
	if known && there && first.Start != r.Start {
		known = false // the number was used again, so the old session is extinct
	}
	tag := tagOf(resourceDir)
	return func(p procset.Proc) bool {
		insider := known && p.Session == r.PID && p.Start >= r.Start
		return inGroup[p.PID] || hasTag(p.PID, tag) || insider && (there || opens(strconv.Itoa(p.PID), below))
	}
}

// opens reports whether a process works in, or has open, anything below a
// directory; one that we may not look into is another user's.
func opens(pid, below string) bool {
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

// cgroupMembers reads the processes of a control group and of those below it,
// which a workload may have made; none where there is no group.
func cgroupMembers(dir string) map[int]bool {
	if dir == "" {
		return nil
	}
	out := map[int]bool{}
	for _, g := range groups(dir) {
		b, err := os.ReadFile(filepath.Join(g, "cgroup.procs"))
		if err != nil {
			continue // gone: it holds nobody
		}
		for f := range strings.FieldsSeq(string(b)) {
			if pid, err := strconv.Atoi(f); err == nil {
				out[pid] = true
			}
		}
	}
	return out
}

// groups is the control group dir and those below it, parents first.
func groups(dir string) (out []string) {
	filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error { //nolint:errcheck // what cannot be read is left out
		if err == nil && e.IsDir() {
			out = append(out, path)
		}
		return nil
	})
	return out
}

// removeGroup takes an empty control group away; one that stays costs nothing,
// and the next start uses it.
func removeGroup(dir string) {
	if dir == "" {
		return
	}
	for _, g := range slices.Backward(groups(dir)) {
		os.Remove(g) //nolint:errcheck // see above
	}
}
