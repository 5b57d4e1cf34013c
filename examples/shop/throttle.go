package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"
)

// cpuCgroup is a cgroup with an adjustable CPU quota.
type cpuCgroup struct {
	root, dir string
	quota     func(cpus float64) (file, value string)
	weight    [2]string // file name and maximum value of the CPU weight, so that only the quota limits the process
}

// period is the kernel's default CFS period, to which the quota applies.
const period = 100 * time.Millisecond

// newCPUCgroup creates the cgroup under cgroup v1 or v2. It needs root.
func newCPUCgroup(name string) (*cpuCgroup, error) {
	t := &cpuCgroup{root: "/sys/fs/cgroup", weight: [2]string{"cpu.weight", "10000"}, quota: func(cpus float64) (string, string) {
		return "cpu.max", fmt.Sprintf("%.0f %d", cpus*float64(period.Microseconds()), period.Microseconds())
	}}
	if _, err := os.Stat("/sys/fs/cgroup/cpu/cpu.shares"); err == nil {
		t = &cpuCgroup{root: "/sys/fs/cgroup/cpu", weight: [2]string{"cpu.shares", "262144"}, quota: func(cpus float64) (string, string) {
			return "cpu.cfs_quota_us", fmt.Sprintf("%.0f", cpus*float64(period.Microseconds()))
		}}
	} else if err := os.WriteFile("/sys/fs/cgroup/cgroup.subtree_control", []byte("+cpu"), 0); err != nil {
		return nil, fmt.Errorf("setting a CPU quota needs root: %w", err)
	}
	t.dir = filepath.Join(t.root, name)
	if err := os.Mkdir(t.dir, 0o755); err != nil {
		return nil, fmt.Errorf("setting a CPU quota needs root: %w", err)
	}
	return t, os.WriteFile(filepath.Join(t.dir, t.weight[0]), []byte(t.weight[1]), 0)
}

func (t *cpuCgroup) add(pid int) error {
	return os.WriteFile(filepath.Join(t.dir, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0)
}

// release moves a process out of the cgroup if it still exists, and removes the cgroup.
func (t *cpuCgroup) release(pid int) error {
	_ = os.WriteFile(filepath.Join(t.root, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0)
	return os.Remove(t.dir)
}

// cpuTime returns the CPU time that a process has used.
func cpuTime(pid int) (time.Duration, error) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:])) // starts at the state field
	user, _ := strconv.Atoi(fields[11])
	system, _ := strconv.Atoi(fields[12])
	return time.Duration(user+system) * 10 * time.Millisecond, nil
}

// throttle lowers a process's CPU quota linearly until ctx ends. The quota starts at all cores
// and reaches half of the process's demand after lasts.
func throttle(ctx context.Context, pid int, lasts time.Duration) (err error) {
	t, err := newCPUCgroup(fmt.Sprintf("shop-%d", pid))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, t.release(pid)) }()
	if err := t.add(pid); err != nil {
		return err
	}
	before, err := cpuTime(pid)
	if err != nil {
		return err
	}
	const look = 2 * time.Second
	began, all, needs := time.Now(), float64(runtime.NumCPU()), 0.0
	tick := time.NewTicker(period)
	defer tick.Stop()
	for {
		if needs == 0 && time.Since(began) > look {
			now, err := cpuTime(pid)
			if err != nil {
				return err
			}
			needs = (now - before).Seconds() / time.Since(began).Seconds()
		}
		left := max(0.01, all-(all-needs/2)*time.Since(began).Seconds()/lasts.Seconds())
		file, value := t.quota(left)
		if err := os.WriteFile(filepath.Join(t.dir, file), []byte(value), 0); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}
