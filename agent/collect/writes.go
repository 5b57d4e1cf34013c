//go:build linux

package collect

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/host/mounts"
)

const (
	// A resource's open files are searched more often while a file system grows.
	searchEvery, searchIdleEvery = 20 * time.Second, 5 * time.Minute
	// maxSearched is about the number of descriptors that one search examines.
	maxSearched = 1024
)

// writes records the file systems to which a resource has written. It keeps them while they are
// mounted, because a job may write only once a day.
type writes struct {
	to       map[*fileSystem]bool
	searched time.Time
	found    chan devices // nil unless a search is running
}

// devices lists where a resource has files open for writing, and where its spec names directories.
type devices struct{ open, named []string }

// noteCloses attributes the files that were written and closed since the last sample.
func (c *Collector) noteCloses(targets []Target) {
	type event struct {
		pid int
		fs  unix.Fsid
	}
	seen := map[event]bool{}
	c.fileSystems.closes.Drain(c.buf, func(pid int, id unix.Fsid) {
		if seen[event{pid, id}] {
			return
		}
		seen[event{pid, id}] = true
		owner := slices.IndexFunc(targets, func(t Target) bool { return slices.Contains(t.PIDs, pid) })
		for _, fs := range c.fileSystems.all {
			switch {
			case fs.id != id:
			case owner >= 0:
				c.resources[targets[owner].Resource].writes.to[fs] = true
			case !fs.exitedWriter && unix.Access(filepath.Join(c.cfg.Proc, strconv.Itoa(pid)), unix.F_OK) != nil:
				fs.exitedWriter = true
			}
		}
	})
}

// searchWrites takes the result of the last search for the file systems of t, and starts another if one is due.
func (c *Collector) searchWrites(now time.Time, t *Target, r *resource) {
	f, w := &c.fileSystems, &r.writes
	select {
	case found := <-w.found:
		before := w.to
		w.found, w.to = nil, map[*fileSystem]bool{}
		for _, fs := range f.all {
			mayBeUnseen := fs.unwatchable.Load() || fs.exitedWriter && r.processes.forks
			if before[fs] || slices.Contains(found.open, fs.device) || mayBeUnseen && slices.Contains(found.named, fs.device) {
				w.to[fs] = true
			}
		}
	default:
	}
	age := now.Sub(w.searched)
	if w.found != nil || len(t.PIDs) == 0 || age < searchEvery ||
		!slices.ContainsFunc(f.ranked, func(m *mountSeries) bool { return !w.to[m.fs] && (m.grew.After(w.searched) || age > searchIdleEvery) }) {
		return
	}
	result, table, spec := make(chan devices, 1), c.host.faults.volumes.table, t.Spec.Process
	pids := slices.Clone(t.PIDs[:min(len(t.PIDs), maxProcesses)])
	w.found, w.searched = result, now
	go func() { result <- devices{openDevices(table, c.cfg.Proc, pids), namedDevices(table, spec)} }()
}

func openDevices(table mounts.Table, proc string, pids []int) (found []string) {
	for _, pid := range pids {
		files, _ := table.OpenFiles(filepath.Join(proc, strconv.Itoa(pid)), max(16, maxSearched/len(pids)))
		for _, f := range files {
			if f.Written {
				found = append(found, f.Device)
			}
		}
	}
	return found
}

// namedDevices returns the devices of the directories in a command's arguments and environment.
func namedDevices(table mounts.Table, spec *forestall.ProcessSpec) (found []string) {
	if spec == nil {
		return nil
	}
	words := slices.AppendSeq(slices.Clone(spec.Command), maps.Values(spec.Env))
	for path := range strings.FieldsFuncSeq(strings.Join(words, " "), func(r rune) bool { return strings.ContainsRune(" =:,;'\"", r) }) {
		if m := table.Of(path); m == nil || !m.Local() {
			continue
		}
		if info, err := os.Stat(path); err == nil && info.IsDir() {
			if m := table.Of(resolve(path)); m != nil {
				found = append(found, m.Device)
			}
		}
	}
	return found
}
