// Package command runs external programs. It kills their child processes along with
// them and limits how much output is kept.
package command

import (
	"context"
	"os/exec"
	"time"
)

// New returns a command that runs args without a shell. The program and its children
// are killed when ctx is done.
func New(ctx context.Context, args []string) *exec.Cmd {
	c := exec.CommandContext(ctx, args[0], args[1:]...) //nolint:gosec // a file of the operator's names it
	killAsGroup(c)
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
