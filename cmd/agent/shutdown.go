package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/forestall/forestall/agent"
	"github.com/forestall/forestall/internal/install/setup"
)

// The shutdown subcommand talks to the agent through a Unix socket in the data directory. It
// sends the timeout, and receives shutdownUpdates.

const (
	// defaultShutdownTimeout and shutdownSlack together fit systemd's default stop timeout of 90 s.
	defaultShutdownTimeout = 80 * time.Second
	shutdownSlack          = 5 * time.Second
	minShutdownTimeout     = 3 * time.Second
)

type shutdownUpdate struct {
	Message string `json:"message,omitempty"`
	Done    bool   `json:"done,omitempty"`
	Error   string `json:"error,omitempty"`
}

// controlDir is accessible only to the agent's user.
func controlDir(dataDir string) string { return filepath.Join(dataDir, "control") }

// socketIn returns the address of the socket in the open directory dir. It fits a socket
// address however long the directory's path is.
func socketIn(dir *os.File) string { return fmt.Sprintf("/proc/self/fd/%d/shutdown.sock", dir.Fd()) }

// shutDown implements the shutdown subcommand.
func shutDown(ctx context.Context, args []string, stdout io.Writer) error {
	flags := flag.NewFlagSet("forestall-agent shutdown", flag.ContinueOnError)
	file := flags.String("config", filepath.Join(setup.ConfigDir, "agent.yaml"), "the agent's configuration file")
	dataDir := flags.String("data-dir", "", "the agent's data directory, instead of -config")
	timeout := flags.Duration("timeout", defaultShutdownTimeout, "time limit; moves get two thirds of it, and the rest is for stopping what remains")
	ifStopping := flags.Bool("if-system-stopping", false, "do nothing unless systemd is shutting the host down and the agent is running")
	switch err := flags.Parse(args); {
	case err != nil:
		return usageError{err}
	case flags.NArg() > 0:
		return usageError{errors.New("shutdown takes only flags; see -help")}
	case *timeout < minShutdownTimeout:
		return usageError{fmt.Errorf("-timeout %s: use at least %s", *timeout, minShutdownTimeout)}
	}
	ctx, cancel := context.WithTimeout(ctx, *timeout+shutdownSlack)
	defer cancel()
	if *ifStopping {
		// Use the output of systemctl and not its exit status, which is 1 for every state except
		// "running".
		switch out, err := exec.CommandContext(ctx, "systemctl", "is-system-running").Output(); {
		case len(out) == 0:
			return fmt.Errorf("systemctl is-system-running reported no state: %w", err)
		case strings.TrimSpace(string(out)) != "stopping":
			return nil
		}
	}
	if *dataDir == "" {
		cfg, err := agent.Load(*file)
		if err != nil {
			return usageError{err}
		}
		*dataDir = cfg.DataDir
	}
	err := requestShutdown(ctx, *dataDir, *timeout, stdout)
	if *ifStopping && errors.Is(err, errNoAgent) {
		_, err = fmt.Fprintln(stdout, err)
	}
	return err
}

var errNoAgent = errors.New("no running agent accepts shutdown requests, so nothing was handed over")

func requestShutdown(ctx context.Context, dataDir string, timeout time.Duration, stdout io.Writer) error {
	var conn net.Conn
	dir, err := os.Open(controlDir(dataDir))
	if err == nil {
		defer dir.Close()
		conn, err = new(net.Dialer).DialContext(ctx, "unix", socketIn(dir))
	}
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		return fmt.Errorf("%s: %w", dataDir, errNoAgent)
	case err != nil:
		return fmt.Errorf("%w; run this command as the agent's user", err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	err = json.NewEncoder(conn).Encode(timeout)
	for updates := json.NewDecoder(conn); err == nil; {
		var u shutdownUpdate
		switch err = updates.Decode(&u); {
		case err != nil:
		case u.Error != "":
			return errors.New(u.Error)
		case u.Done:
			_, err := fmt.Fprintln(stdout, "the host is ready to shut down; if it stays up, restart the agent to return it to service")
			return err
		default:
			_, err = fmt.Fprintln(stdout, u.Message)
		}
	}
	return fmt.Errorf("the agent did not finish the shutdown: %w", errors.Join(ctx.Err(), err))
}

// acceptShutdowns passes the requests of the shutdown subcommand to handle until ctx ends. The
// caller must hold the lock on the data directory.
func acceptShutdowns(ctx context.Context, dataDir string, handle func(agent.Shutdown) error, log *slog.Logger) error {
	if err := os.MkdirAll(controlDir(dataDir), 0o700); err != nil {
		return err
	}
	dir, err := os.Open(controlDir(dataDir))
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := os.Remove(socketIn(dir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	l, err := net.Listen("unix", socketIn(dir))
	if err != nil {
		return err
	}
	defer l.Close()
	defer context.AfterFunc(ctx, func() { l.Close() })()
	for {
		conn, err := l.Accept()
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil: // such as too many open files
			time.Sleep(100 * time.Millisecond)
			continue
		}
		if err := errors.Join(answerShutdown(conn, handle), conn.Close()); err != nil {
			log.Warn("lost the connection to the shutdown command", "err", err)
		}
	}
}

// answerShutdown serves one request. The shutdown continues if the command disconnects.
func answerShutdown(conn net.Conn, handle func(agent.Shutdown) error) error {
	var timeout time.Duration
	if err := errors.Join(conn.SetReadDeadline(time.Now().Add(time.Second)), json.NewDecoder(io.LimitReader(conn, 64)).Decode(&timeout)); err != nil {
		return err
	}
	var mu sync.Mutex // guards conn and failed
	var failed error
	send := func(u shutdownUpdate) {
		mu.Lock()
		defer mu.Unlock()
		if failed == nil {
			failed = errors.Join(conn.SetWriteDeadline(time.Now().Add(time.Second)), json.NewEncoder(conn).Encode(u))
		}
	}
	last := shutdownUpdate{Done: true}
	if err := handle(agent.Shutdown{Timeout: max(timeout, minShutdownTimeout), Progress: func(m string) { send(shutdownUpdate{Message: m}) }}); err != nil {
		last.Error = err.Error()
	}
	send(last)
	return failed
}
