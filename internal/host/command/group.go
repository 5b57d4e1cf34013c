//go:build !wasip1

package command

import (
	"os/exec"
	"syscall"
)

// killAsGroup gives c its own process group, which is killed when c is cancelled.
func killAsGroup(c *exec.Cmd) {
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGKILL) }
}
