package host

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// limit is a resource limit in a cgroup v1 or v2 control file.
type limit struct{ dir, controller, file, value string }

// In each list, the first limit whose control file exists is used.
var (
	cpuLimits    = []limit{{"/sys/fs/cgroup/cpu", "cpu", "cpu.cfs_quota_us", "1000"}, {"/sys/fs/cgroup", "", "cpu.max", "1000 100000"}}
	throttles    = []limit{{"/sys/fs/cgroup/cpu", "cpu", "cpu.cfs_quota_us", "20000"}, {"/sys/fs/cgroup", "", "cpu.max", "20000 100000"}}
	memoryLimits = []limit{{"/sys/fs/cgroup/memory", "memory", "memory.limit_in_bytes", "1048576"}, {"/sys/fs/cgroup", "", "memory.max", "1048576"}}
)

// Starve limits the host to 1 % of a CPU core until Feed is called.
func (h *Host) Starve() error {
	if err := h.confine(cpuLimits); err != nil {
		return err
	}
	return h.move(h.cgroup)
}

// Throttle limits some of the host's processes together to a fifth of a CPU core until Feed is called.
func (h *Host) Throttle(pids []int) error {
	if err := h.confine(throttles); err != nil {
		return err
	}
	for _, pid := range pids {
		if err := join(h.cgroup, pid); err != nil {
			return err
		}
	}
	return nil
}

// Squeeze limits a process to 1 MB of additional memory until Feed is called. The
// kernel kills the process if it needs more.
func (h *Host) Squeeze(pid int) error {
	if err := h.confine(memoryLimits); err != nil {
		return err
	}
	return join(h.cgroup, pid)
}

// confine creates a cgroup with a limit. A host has a cgroup only during a fault, because the
// scheduler would give each cgroup as much CPU as all ungrouped processes together.
func (h *Host) confine(to []limit) error {
	for _, l := range to {
		dir := filepath.Join(l.dir, fmt.Sprintf("%s%d-%s", Mark, os.Getpid(), h.Name))
		if err := os.Mkdir(dir, 0o755); err != nil {
			continue
		}
		if err := os.WriteFile(filepath.Join(dir, l.file), []byte(l.value), 0); err == nil {
			h.cgroup, h.originalCgroup = dir, filepath.Join(l.dir, currentCgroup(l.controller))
			return nil
		}
		if err := os.Remove(dir); err != nil {
			return err
		}
	}
	return fmt.Errorf("the kernel has no cgroup with %s or %s", to[0].file, to[1].file)
}

// Feed removes the limit set by Starve, Throttle or Squeeze.
func (h *Host) Feed() error {
	if h.cgroup == "" {
		return nil
	}
	defer func() { h.cgroup = "" }()
	// A process that is exiting cannot be moved, and keeps the cgroup busy.
	for deadline := time.Now().Add(10 * time.Second); ; time.Sleep(50 * time.Millisecond) {
		if err := h.move(h.originalCgroup); err != nil {
			return err
		}
		if err := os.Remove(h.cgroup); !errors.Is(err, syscall.EBUSY) || time.Now().After(deadline) {
			return err
		}
	}
}

// move moves all of the host's processes into a cgroup.
func (h *Host) move(dir string) error {
	for range 3 { // repeat to catch processes that were forked meanwhile
		all, err := h.Processes()
		if err != nil {
			return err
		}
		for _, p := range all {
			if err := join(dir, p.Pid); err != nil {
				return err
			}
		}
	}
	return nil
}

// join moves a process into a cgroup, unless it has exited.
func join(dir string, pid int) error {
	err := os.WriteFile(filepath.Join(dir, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0)
	if _, gone := os.Stat(fmt.Sprintf("/proc/%d", pid)); gone != nil {
		return nil
	}
	return err
}

// currentCgroup returns this process's cgroup for a controller.
func currentCgroup(controller string) string {
	text, _ := os.ReadFile("/proc/self/cgroup")
	for line := range strings.Lines(string(text)) {
		if f := strings.SplitN(strings.TrimSpace(line), ":", 3); len(f) == 3 && (f[1] == controller || strings.HasPrefix(f[1], controller+",")) {
			return f[2]
		}
	}
	return "/"
}
