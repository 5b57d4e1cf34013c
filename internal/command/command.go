// Package command runs programs that others wrote: what they start ends with them, and
// of what they say no more is kept than there is room for.
package command

import (
	"context"
	"os/exec"
	"syscall"
	"time"
)

// New is a program with its arguments, without a shell. With ctx it ends together with
// all that it started.
func New(ctx context.Context, args []string) *exec.Cmd {
	c := exec.CommandContext(ctx, args[0], args[1:]...) //nolint:gosec // a file of the operator's names it
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGKILL) }
	c.WaitDelay = 100 * time.Millisecond // for a descendant that left the group and holds the pipe
	return c
}

// Output keeps the first Most bytes that are written to it.
type Output struct {
	Most int
	kept []byte
}

// Write discards what exceeds the limit and never fails.
func (o *Output) Write(p []byte) (int, error) {
	o.kept = append(o.kept, p[:min(len(p), o.Most-len(o.kept))]...)
	return len(p), nil
}

// Bytes returns the output that was kept.
func (o *Output) Bytes() []byte { return o.kept }

// String returns the output that was kept, as text.
func (o *Output) String() string { return string(o.kept) }
