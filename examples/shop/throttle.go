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

// throttled is a control group of our own whose quota of CPU time can be set.
type throttled struct {
	root, dir string
	quota     func(cpus float64) (file, value string)
	weight    [2]string // file, and the most that goes into it: nothing but the quota is to bind
}

// period is that of the kernel's default, in which a group may use its quota.
const period = 100 * time.Millisecond

// newThrottled makes the group, of cgroup version 2 or 1. It needs root.
func newThrottled(name string) (*throttled, error) {
	t := &throttled{root: "/sys/fs/cgroup", weight: [2]string{"cpu.weight", "10000"}, quota: func(cpus float64) (string, string) {
		return "cpu.max", fmt.Sprintf("%.0f %d", cpus*float64(period.Microseconds()), period.Microseconds())
	}}
	if _, err := os.Stat("/sys/fs/cgroup/cpu/cpu.shares"); err == nil {
		t = &throttled{root: "/sys/fs/cgroup/cpu", weight: [2]string{"cpu.shares", "262144"}, quota: func(cpus float64) (string, string) {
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

func (t *throttled) take(pid int) error {
	return os.WriteFile(filepath.Join(t.dir, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0)
}

// give lets a process go, if it is still there, and removes the group.
func (t *throttled) give(pid int) error {
	_ = os.WriteFile(filepath.Join(t.root, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0)
	return os.Remove(t.dir)
}

// uses is how much CPU time a process has used so far.
func uses(pid int) (time.Duration, error) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:])) // from the state on
	user, _ := strconv.Atoi(fields[11])
	system, _ := strconv.Atoi(fields[12])
	return time.Duration(user+system) * 10 * time.Millisecond, nil
}

// throttle lets a process have ever less CPU time, in a straight line from all that
// there is to half of what it needs, which it reaches after lasts, until ctx ends.
func throttle(ctx context.Context, pid int, lasts time.Duration) (err error) {
	t, err := newThrottled(fmt.Sprintf("shop-%d", pid))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, t.give(pid)) }()
	if err := t.take(pid); err != nil {
		return err
	}
	before, err := uses(pid)
	if err != nil {
		return err
	}
	const look = 2 * time.Second
	began, all, needs := time.Now(), float64(runtime.NumCPU()), 0.0
	tick := time.NewTicker(period)
	defer tick.Stop()
	for {
		if needs == 0 && time.Since(began) > look {
			now, err := uses(pid)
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
