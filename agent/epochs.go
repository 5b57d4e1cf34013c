package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/guardian"
	"github.com/forestall/forestall/agent/internal/conns"
)

// epochs remembers what the guardian stored last, so that it need not be asked
// each second. It only ever says less than the guardian knows.
type epochs struct {
	guardian Guardian

	mu     sync.Mutex // guards what follows
	known  map[forestall.GroupID]uint64
	broken map[forestall.GroupID]forestall.BreakGlassPromotion
}

// admitFor is how long an order waits for a guardian that is being started.
const admitFor = 5 * time.Second

// Admit implements act.Admitter. It retries for up to admitFor while the guardian is
// starting.
func (e *epochs) Admit(ctx context.Context, group forestall.GroupID, epoch uint64, glass string) error {
	began := time.Now()
	for try := 0; ; try++ {
		err := e.guardian.Admit(ctx, group, epoch, glass)
		switch {
		case err == nil:
			e.note(map[forestall.GroupID]uint64{group: epoch})
			return nil
		case !errors.Is(err, forestall.ErrUnavailable) || time.Since(began) > admitFor:
			return err
		}
		if conns.Reconnect.Wait(ctx, try) != nil {
			return err
		}
	}
}

func (e *epochs) note(all map[forestall.GroupID]uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.known == nil {
		e.known = map[forestall.GroupID]uint64{}
	}
	for g, epoch := range all {
		e.known[g] = max(e.known[g], epoch)
	}
}

// read asks the guardian for all; what is known holds while it gives no answer.
func (e *epochs) read(ctx context.Context) map[forestall.GroupID]uint64 {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if all, err := e.guardian.Epochs(ctx); err == nil {
		e.note(all)
	}
	e.look(ctx)
	e.mu.Lock()
	defer e.mu.Unlock()
	return maps.Clone(e.known)
}

// look asks the guardian for which groups glass was broken here.
func (e *epochs) look(ctx context.Context) {
	if broken, err := e.guardian.Glass(ctx); err == nil {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.broken = broken
	}
}

// glass is what was broken for resource r of group g; nil: nothing. While there is
// any the guardian is asked each time, since orders may end it.
func (e *epochs) glass(ctx context.Context, g forestall.GroupID, r forestall.ResourceID) *forestall.BreakGlassPromotion {
	e.mu.Lock()
	broken := len(e.broken) > 0
	e.mu.Unlock()
	if broken {
		e.look(ctx)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if b := e.broken[g]; b.Resource == r && b.ID != "" {
		return &b
	}
	return nil
}

// of is the highest stored epoch of a group, as far as known.
func (e *epochs) of(g forestall.GroupID) uint64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.known[g]
}

// guardianEvery is how often at most the guardian process is looked for: so often that
// one that was killed is back before a lease of a second ends.
const guardianEvery = 250 * time.Millisecond

// GuardianProcess returns a Parts.Guardian that runs the guardian as a separate
// process, which outlives the agent. A running guardian is reused. argv returns the
// command line for a given state directory and socket.
func GuardianProcess(log *slog.Logger, argv func(dir, socket string) []string) func(dir string) (Guardian, func(context.Context) error, error) {
	return func(dir string) (Guardian, func(context.Context) error, error) {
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

// openGuardianLog opens the log of the guardian in dir for appending.
func openGuardianLog(dir string) (*os.File, error) {
	// O_CREATE blocks on a frozen file system even if the file exists.
	path := filepath.Join(dir, "guardian.log")
	if out, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0); err == nil {
		return out, nil
	}
	return os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
}

// startGuardian starts it apart from us: what ends the agent does not end it.
func startGuardian(dir string, argv []string) (pid int, err error) {
	out, err := openGuardianLog(dir)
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
