//go:build linux

package guardian

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"
)

// Harden helps the calling process survive an overloaded host. It locks the process's
// memory, exempts it from the OOM killer, raises its priority, and moves it out of the
// agent's cgroup. For each step that the host does not permit, it logs a warning with
// the remedy. It also renames the process, so that signals sent to the agent by name
// do not reach it.
func Harden(name, cgroup string, log *slog.Logger) {
	for _, h := range []struct {
		do     func() error
		lacks  string
		remedy string
	}{
		// Lock pages on first use, because a Go program maps far more than it uses.
		{
			func() error { return unix.Mlockall(unix.MCL_CURRENT | unix.MCL_FUTURE | unix.MCL_ONFAULT) },
			"memory is not locked", "raise RLIMIT_MEMLOCK (LimitMEMLOCK=infinity)",
		},
		{
			func() error { return os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0) },
			"may be killed when memory runs out", "grant CAP_SYS_RESOURCE",
		},
		{raisePriority, "cannot raise its scheduling priority", "grant CAP_SYS_NICE"},
		{func() error { return joinCgroup(cgroup) }, "is in the agent's control group", "set cgroup in the agent's configuration, or use KillMode=process"},
		{func() error { return os.WriteFile("/proc/self/comm", []byte(name), 0) }, "cannot set its process name", "none"},
	} {
		if err := h.do(); err != nil {
			log.Warn(name+" "+h.lacks, "reason", h.remedy, "err", err)
		}
	}
}

// raisePriority raises the priority of every thread. New threads inherit it.
func raisePriority() error {
	tasks, err := os.ReadDir("/proc/self/task")
	if err != nil {
		return err
	}
	for _, t := range tasks {
		tid, err := strconv.Atoi(t.Name())
		if err != nil {
			continue
		}
		if err := unix.Setpriority(unix.PRIO_PROCESS, tid, -20); err != nil && err != unix.ESRCH {
			return err
		}
	}
	return nil
}

// joinCgroup moves the process into its own cgroup below the delegated root. It does nothing
// if root is empty.
func joinCgroup(root string) error {
	if root == "" {
		return nil
	}
	dir := filepath.Join(root, "forestall-guardian")
	if err := os.Mkdir(dir, 0o755); err != nil && !os.IsExist(err) {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, "cgroup.procs"), []byte(strconv.Itoa(os.Getpid())), 0); err != nil {
		return fmt.Errorf("control group: %w", err)
	}
	return nil
}
