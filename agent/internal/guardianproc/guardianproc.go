// Package guardianproc starts the guardian as a separate process, and restarts it when it
// exits. The guardian outlives the agent.
package guardianproc

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/agent/guardian"
)

// guardianEvery is how often at most the guardian process is looked for: so often that
// one that was killed is back before a lease of a second ends.
const guardianEvery = 250 * time.Millisecond

// Connect returns a client for the guardian whose state is in dir, and a function that keeps that
// guardian running until its context ends. argv returns the guardian's command line.
func Connect(dir string, argv func(dir, socket string) []string, log *slog.Logger) (*guardian.Client, func(context.Context) error, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, nil, fmt.Errorf("guardian: %w", err)
	}
	socket, err := socketPath(dir)
	if err != nil {
		return nil, nil, err
	}
	client := guardian.Dial(socket)
	return client, func(ctx context.Context) error { return keepGuardian(ctx, client, dir, argv(dir, socket), log) }, nil
}

// socketPath is a path to dir/guardian.sock that fits into a socket address (107
// bytes); a long one goes by way of an open directory, which stays open as long
// as the process lives.
func socketPath(dir string) (string, error) {
	path, err := filepath.Abs(filepath.Join(dir, "guardian.sock"))
	if err != nil || len(path) < 107 {
		return path, err
	}
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", fmt.Errorf("guardian: %w", err)
	}
	return "/proc/" + strconv.Itoa(os.Getpid()) + "/fd/" + strconv.Itoa(fd) + "/guardian.sock", nil
}

// keepGuardian starts the guardian where none answers, until ctx ends.
func keepGuardian(ctx context.Context, client *guardian.Client, dir string, argv []string, log *slog.Logger) error {
	ticks := time.NewTicker(guardianEvery)
	defer ticks.Stop()
	var started []int
	for {
		if answers(ctx, client) {
			client.WaitForExit(ctx)
		} else if ctx.Err() == nil {
			next, err := startGuardian(dir, argv)
			if err != nil {
				log.Error("cannot start the guardian; tasks cannot run without it", "err", err)
			} else {
				started = append(started, next)
				log.Info("guardian started")
			}
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-ticks.C:
		}
		started = slices.DeleteFunc(started, func(pid int) bool { // those that ended
			got, err := unix.Wait4(pid, nil, unix.WNOHANG, nil)
			return got == pid || err != nil
		})
	}
}

func answers(ctx context.Context, client *guardian.Client) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err := client.Epochs(ctx)
	return err == nil
}

// OpenLog opens the log of the guardian in dir for appending.
func OpenLog(dir string) (*os.File, error) {
	// O_CREATE blocks on a frozen file system even if the file exists.
	path := filepath.Join(dir, "guardian.log")
	if out, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0); err == nil {
		return out, nil
	}
	return os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
}

// startGuardian starts it apart from us: what ends the agent does not end it.
func startGuardian(dir string, argv []string) (pid int, err error) {
	out, err := OpenLog(dir)
	if err != nil { // expired writers must be stopped even without a log
		out, err = os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	}
	if err != nil {
		return 0, fmt.Errorf("start the guardian: %w", err)
	}
	defer out.Close() //nolint:errcheck // the guardian has its own
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr = out, out
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return 0, fmt.Errorf("start the guardian: %w", err)
	}
	pid = cmd.Process.Pid // Release sets the field to -1
	return pid, cmd.Process.Release()
}
