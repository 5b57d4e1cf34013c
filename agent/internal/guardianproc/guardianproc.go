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

// checkEvery is the minimum interval between two checks of the guardian. It is short enough to
// restart a killed guardian before a one-second lease expires.
const checkEvery = 250 * time.Millisecond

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
	return client, func(ctx context.Context) error { return supervise(ctx, client, dir, argv(dir, socket), log) }, nil
}

// socketPath returns a path to dir/guardian.sock that fits into a socket address (107 bytes).
// A longer path is replaced by one through /proc and a descriptor of dir, which stays open
// until this process exits.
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

// supervise starts the guardian whenever none responds, until ctx ends.
func supervise(ctx context.Context, client *guardian.Client, dir string, argv []string, log *slog.Logger) error {
	ticks := time.NewTicker(checkEvery)
	defer ticks.Stop()
	var started []int
	for {
		if responds(ctx, client) {
			client.WaitForExit(ctx)
		} else if ctx.Err() == nil {
			next, err := start(dir, argv)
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
		started = slices.DeleteFunc(started, func(pid int) bool { // reap the ones that have exited
			got, err := unix.Wait4(pid, nil, unix.WNOHANG, nil)
			return got == pid || err != nil
		})
	}
}

func responds(ctx context.Context, client *guardian.Client) bool {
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

// start runs the guardian in its own session, so that signals to the agent's process group do
// not reach it.
func start(dir string, argv []string) (pid int, err error) {
	out, err := OpenLog(dir)
	if err != nil { // expired writers must be stopped even without a log
		out, err = os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	}
	if err != nil {
		return 0, fmt.Errorf("start the guardian: %w", err)
	}
	defer out.Close()
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr = out, out
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return 0, fmt.Errorf("start the guardian: %w", err)
	}
	pid = cmd.Process.Pid // Release sets the field to -1
	return pid, cmd.Process.Release()
}
