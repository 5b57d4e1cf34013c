package standalone

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/forestall/forestall/internal/host/procset"
)

func systemctl(ctx context.Context, args ...string) error {
	if out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("systemctl %s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(out))
	}
	return nil
}

func show(ctx context.Context, unit string) (map[string]string, error) {
	out, err := exec.CommandContext(ctx, "systemctl", "show", "--property=LoadState,ActiveState,MainPID,ControlGroup,KillSignal,Transient,Restart,Job", "--", unit).Output()
	if err != nil {
		return nil, fmt.Errorf("systemctl show %s: %w", unit, err)
	}
	properties := map[string]string{}
	for line := range strings.Lines(string(out)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		properties[name] = value
	}
	return properties, nil
}

// Installed reports whether unit has a unit file and is not masked.
func Installed(ctx context.Context, unit string) bool {
	if unit == "" {
		return false
	}
	p, err := show(ctx, unit)
	return err == nil && p["LoadState"] == "loaded" && p["Transient"] != "yes"
}

// supervise makes the running server the processes of unit.
func (s Service) supervise(ctx context.Context, unit string) error {
	p, err := show(ctx, unit)
	if err == nil && p["MainPID"] != strconv.Itoa(s.Main.PID) {
		if err = writeUnitFile(ctx, stopDropIn(unit), s.stopSettings(unit)); err == nil {
			err = startAround(ctx, unit, s.Main.PID)
		}
		if err == nil {
			p, err = show(ctx, unit)
		}
	}
	if err != nil {
		return err
	}
	if p["MainPID"] != strconv.Itoa(s.Main.PID) {
		return fmt.Errorf("%s is %s with main process %s instead of %d; see systemctl status", unit, p["ActiveState"], p["MainPID"], s.Main.PID)
	}
	if s.Main.Parent == os.Getpid() {
		go s.reap(context.WithoutCancel(ctx), unit)
	}
	return errors.Join(removeTemporaryFiles(ctx, unit), s.moveTo(p["ControlGroup"]))
}

// stopDropIn returns the path of the drop-in with stopSettings, which lasts until the next boot.
func stopDropIn(unit string) string {
	return filepath.Join("/run/systemd/system", unit+".d", "zzz-stop.conf")
}

// stopSettings make a stop wait for the server. systemd does not wait for a main process that it has not
// started, and would kill it while it saves its data.
func (s Service) stopSettings(unit string) string {
	signal, argument := `trap '' TERM; systemctl kill -- "$0"`, unit
	if s.StopSignal != "" {
		signal, argument = `kill -s "$0" "$MAINPID"`, s.StopSignal
	}
	script := `[ -z "$MAINPID" ] || { ` + signal + `; while kill -0 "$MAINPID" 2>/dev/null; do sleep 0.1; done; }`
	return releasedHeader + "[Service]\nExecStop=+" + CommandLine("/bin/sh", "-c", script, argument) + "\n"
}

func temporaryDropIn(unit string) string {
	return filepath.Join("/run/systemd/system", unit+".d", "zzz-take-over.conf")
}

func temporaryPIDFile(unit string) string { return "/run/take-over-" + unit + ".pid" }

// startAround starts unit with pid as its main process, and runs none of its commands. systemd accepts
// a process outside the unit if root owns the PID file, and keeps it when the drop-in is removed.
func startAround(ctx context.Context, unit string, pid int) error {
	text := "[Service]\nType=forking\nPIDFile=" + escapeSpecifiers(temporaryPIDFile(unit)) + "\nExecStartPre=\nExecStartPost=\nExecStart=\nExecStart=+/bin/true\n"
	err := os.WriteFile(temporaryPIDFile(unit), fmt.Appendln(nil, pid), 0o644)
	if err == nil {
		err = writeUnitFile(ctx, temporaryDropIn(unit), text)
	}
	if err == nil {
		_ = systemctl(ctx, "reset-failed", "--", unit) // it fails for a unit that is not loaded
		err = systemctl(ctx, "start", "--", unit)
	}
	if err != nil {
		return errors.Join(err, removeTemporaryFiles(context.WithoutCancel(ctx), unit))
	}
	return nil
}

func removeTemporaryFiles(ctx context.Context, unit string) error {
	if err := errors.Join(os.RemoveAll(temporaryDropIn(unit)), os.RemoveAll(temporaryPIDFile(unit))); err != nil {
		return err
	}
	return systemctl(ctx, "daemon-reload")
}

// moveTo moves the server's processes into a cgroup. It repeats until none was forked meanwhile.
func (s Service) moveTo(cgroup string) error {
	files, _ := filepath.Glob("/sys/fs/cgroup/*") // the hierarchies of cgroup v1
	files = append(files, "/sys/fs/cgroup")
	for i := range files {
		files[i] = filepath.Join(files[i], cgroup, "cgroup.procs")
	}
	files = slices.DeleteFunc(files, func(path string) bool { _, err := os.Stat(path); return err != nil })
	if cgroup == "" || len(files) == 0 {
		return fmt.Errorf("the unit's cgroup %q does not exist", cgroup)
	}
	moved := map[int]bool{}
	for pass, found := 0, true; found && pass < 5; pass++ { // a busy server forks all the time, but by then inside the cgroup
		all, err := s.Members()
		if err != nil {
			return err
		}
		found = false
		for _, q := range append([]procset.Proc{s.Main}, all...) {
			if moved[q.PID] {
				continue
			}
			moved[q.PID], found = true, true
			for _, file := range files {
				if err := os.WriteFile(file, []byte(strconv.Itoa(q.PID)), 0); err != nil && !errors.Is(err, syscall.ESRCH) {
					return fmt.Errorf("move process %d into its unit: %w", q.PID, err)
				}
			}
		}
	}
	return nil
}

// reap collects the main process when it exits. While the agent is its parent, systemd sees no exit
// status, and notices the exit only when the unit has no processes left.
func (s Service) reap(ctx context.Context, unit string) {
	if s.Main.Ended(ctx) != nil {
		return
	}
	clean := s.Main.Reap() == "exited with status 0"
	switch p, err := show(ctx, unit); {
	case err != nil, p["Restart"] == "no", p["Job"] != "": // it was adopted again, or is being stopped
	case p["Restart"] != "always" && !clean:
		_ = systemctl(ctx, "restart", "--no-block", "--", unit) // the journal has any failure
	case p["ActiveState"] == "active" && p["MainPID"] == strconv.Itoa(s.Main.PID):
		_ = systemctl(ctx, "kill", "--signal=KILL", "--", unit) // its other processes may have exited meanwhile
	}
}
