package contain

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/host/procset"
	"github.com/forestall/forestall/internal/testkit/need"
)

// Both processes have the host's mounts, but only the second is a container's workload.
func TestMountsOfAContainerRuntimeAreNotTheContainers(t *testing.T) {
	need.Root(t, "to create a PID namespace")
	dir := filepath.Join(t.TempDir(), "systemd")
	check(t, os.Mkdir(dir, 0o700))
	daemon, err := net.Listen("unix", filepath.Join(dir, "private"))
	check(t, err)
	defer daemon.Close()
	cmd := exec.CommandContext(t.Context(), "sleep", "60")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID}
	check(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	workload, _ := procset.Look(cmd.Process.Pid)

	for member, want := range map[procset.Proc]bool{server(t, "plain", nil): false, workload: true} {
		ref := drivers.Ref{Dir: t.TempDir(), Spec: forestall.GroupSpec{WriterPolicy: forestall.Single}}
		report := forestall.Observed{Running: "yes", Data: &forestall.DataState{}}
		members := func() ([]procset.Proc, error) { return []procset.Proc{member}, nil }
		new(Tracker).Observe(t.Context(), Instance{Ref: ref, Container: true, Members: members}, &report)
		if strings.Contains(report.Data.Unfenceable, "it mounts the socket") != want {
			t.Errorf("as the workload: %t; unfenceable is %q", want, report.Data.Unfenceable)
		}
	}
}
