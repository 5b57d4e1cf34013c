package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/forestall/forestall/agent"
	"github.com/forestall/forestall/drivers/process"
	"github.com/forestall/forestall/internal/host/command"
)

// setUpCgroup checks the configured cgroup. Without one, an agent that systemd started uses the
// cgroup of its unit, if that works.
func setUpCgroup(cfg *agent.Config, log *slog.Logger) error {
	if cfg.Cgroup != "" {
		return process.Delegate(cfg.Cgroup)
	}
	if os.Getenv("NOTIFY_SOCKET") == "" {
		return nil
	}
	var err error
	if cfg.Cgroup, err = unitCgroup(); err != nil {
		log.Warn("cannot use the cgroup of the agent's unit; single-writer services on this node cannot fail over if it is lost", "err", err)
	}
	return nil
}

// unitCgroup returns the cgroup v2 directory of the systemd service that this process belongs
// to. The agent stays in that cgroup, which keeps the kernel from enabling controllers for
// child cgroups. With controllers enabled, systemd could not start the next agent beside the
// running workloads.
func unitCgroup() (string, error) {
	groups, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return "", err
	}
	_, path, _ := strings.Cut("\n"+string(groups), "\n0::")
	if path, _, _ = strings.Cut(path, "\n"); !strings.HasSuffix(path, ".service") {
		return "", errors.New("the agent is not in the cgroup v2 of a service; boot with systemd.unified_cgroup_hierarchy=1")
	}
	dir := filepath.Join("/sys/fs/cgroup/unified", path) // beside cgroup v1
	if _, err := os.Stat(dir); err != nil {
		dir = filepath.Join("/sys/fs/cgroup", path)
	}
	if err := process.Delegate(dir); err != nil {
		return "", fmt.Errorf("%w; set Delegate=yes in the unit", err)
	}
	group, err := os.Open(dir)
	if err != nil {
		return "", err
	}
	defer group.Close()
	try := exec.Command("/proc/self/exe", "version")
	try.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(group.Fd())}
	if err := try.Run(); err != nil {
		return "", fmt.Errorf("cannot start a process in a cgroup, which requires Linux 5.7: %w", err)
	}
	return dir, nil
}

// checkGuardianCgroup returns an error unless the guardian has joined cgroup. It outlives the
// agent, so it may have been started without one.
func checkGuardianCgroup(cgroup string) error {
	if len(guardiansIn(cgroup)) == 0 {
		return errors.New("the guardian was started before the agent had its cgroup; reboot the host")
	}
	return nil
}

// guardiansIn returns the /proc directories of the guardian and its backup.
func guardiansIn(cgroup string) (dirs []string) {
	pids, _ := os.ReadFile(filepath.Join(cgroup, "forestall-guardian", "cgroup.procs")) // missing if it never joined
	for pid := range strings.FieldsSeq(string(pids)) {
		if name, _ := os.ReadFile(filepath.Join("/proc", pid, "comm")); string(name) == "forestall-guard\n" || string(name) == "forestall-mate\n" {
			dirs = append(dirs, filepath.Join("/proc", pid))
		}
	}
	return dirs
}

// fencesContainers is a subcommand that succeeds in every release whose guardian closes a container's gate.
const fencesContainers = "fences-containers"

// olderGuardians maps the inode of a guardian's program to whether it lacks fencesContainers.
var olderGuardians sync.Map

// checkGuardianFencesContainers returns an error if a guardian has outlived an upgrade from a release without containers.
func checkGuardianFencesContainers(cgroup string) error {
	for _, dir := range guardiansIn(cgroup) {
		var program syscall.Stat_t
		if syscall.Stat(dir+"/exe", &program) != nil {
			continue // it has exited
		}
		older, known := olderGuardians.Load(program.Ino)
		if !known {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second) // a status check waits for it
			err := command.New(ctx, []string{dir + "/exe", fencesContainers}).Run()
			cancel()
			exit, _ := errors.AsType[*exec.ExitError](err)
			if older = exit != nil && exit.Exited(); err != nil && older == false {
				return fmt.Errorf("check the guardian's release: %w", err)
			}
			olderGuardians.Store(program.Ino, older)
		}
		if older == true {
			return errors.New("the guardian is of an earlier release, which could miss a container that is starting; reboot the host")
		}
	}
	return checkGuardianCgroup(cgroup)
}
