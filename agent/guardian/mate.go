package guardian

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall"
)

// PageFD is the file descriptor on which the backup guardian inherits the Page.
const PageFD = 3

// mateFile names the mate of a guardian's directory: its process number.
const mateFile = "mate"

// Mate runs the backup guardian, which stops writers when the guardian is dead or
// frozen. It only reads page, and by keeping it open passes the leases on to the next
// guardian. It returns when ctx ends, another backup guardian replaces it, or dir is
// removed.
func Mate(ctx context.Context, dir string, page *Page, stop func(context.Context, forestall.ResourceID) error, log *slog.Logger) error {
	me := strconv.Itoa(os.Getpid())
	path := filepath.Join(dir, mateFile)
	if err := named(path, me); err != nil {
		return err
	}
	m := mate{page: page, stop: stop, log: log, clock: Now}
	asked := time.Now()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(m.look(ctx)):
		}
		if time.Since(asked) < time.Second {
			continue
		}
		asked = time.Now()
		now, err := os.ReadFile(path)
		if errors.Is(err, os.ErrNotExist) {
			return nil
		}
		if err != nil || string(now) == me {
			continue
		}
		if replaced(dir) {
			return nil
		}
		log.Warn("rewriting the backup guardian's PID file", "err", fmt.Errorf("%s does not contain the PID of a backup guardian", path))
		if err := named(path, me); err != nil {
			log.Error("cannot write the PID file; a restarted guardian will not find the backup guardian", "err", err)
		}
	}
}

// replaced reports whether the PID file names another backup guardian of dir. A damaged
// file can name a thread of this process.
func replaced(dir string) bool {
	page, other := formerPage(dir)
	if page == nil {
		return false
	}
	defer page.f.Close()
	_, err := os.Stat(fmt.Sprint("/proc/self/task/", other.Pid))
	return err != nil
}

// serves reports whether an argument of a process names dir, however the path is spelled.
// With several agents on a host, a stale PID can be that of another agent's backup guardian.
func serves(pid int, dir string) bool {
	ours, err := os.Stat(dir)
	arguments, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // empty if it has exited
	return err == nil && slices.ContainsFunc(strings.Split(string(arguments), "\x00"), func(path string) bool {
		if strings.HasPrefix(path, "-") {
			_, path, _ = strings.Cut(path, "=")
		}
		if path != "" && !filepath.IsAbs(path) {
			path = fmt.Sprintf("/proc/%d/cwd/%s", pid, path)
		}
		theirs, err := os.Stat(path)
		return err == nil && os.SameFile(ours, theirs)
	})
}

// named puts a mate's process number where the next guardian looks for it.
func named(path, pid string) error {
	err := os.WriteFile(path+".new", []byte(pid), 0o600)
	if err == nil {
		err = os.Rename(path+".new", path)
	}
	if err != nil {
		return fmt.Errorf("mate: %w", err)
	}
	return nil
}

type mate struct {
	page  *Page
	stop  func(context.Context, forestall.ResourceID) error
	log   *slog.Logger
	clock func() Clock
	last  map[forestall.GroupID]Group // the newest page that could be read
}

// look stops what is overdue, one after the other: each of it is dead at the
// first kill, or nothing here can help. It returns when to look again: while
// anything is held each Tick, or sooner where it may be overdue sooner.
func (m *mate) look(ctx context.Context) time.Duration {
	if groups, err := m.page.read(); err == nil {
		m.last = groups
	}
	again := 2 * Tick // no lease is so short
	now := m.clock()
	for id, g := range m.last {
		if g.Holder == "" && g.Stopping == "" {
			continue
		}
		r, _, wait := g.Overdue(now)
		if again = min(again, Tick); wait > 0 {
			again = min(again, wait)
		}
		if r == "" {
			continue
		}
		err := stop(ctx, m.stop, r)
		if err == nil {
			m.log.Warn("the backup guardian stopped a writer whose lease expired, because the guardian did not", "group", id, "resource", r, "epoch", g.Epoch)
		} else {
			m.log.Error("cannot stop the writer; retrying", "group", id, "resource", r, "err", err)
		}
	}
	return again
}

// formerPage is the page of the mate that an earlier guardian of dir left, with
// its process; nil where there is none.
func formerPage(dir string) (*Page, *os.Process) {
	text, err := os.ReadFile(filepath.Join(dir, mateFile))
	if err != nil {
		return nil, nil
	}
	pid, err := strconv.Atoi(string(text))
	if err != nil || pid <= 1 {
		return nil, nil
	}
	// A handle of one process, not of a number that may be another's by now; and
	// then a look whether it has what only a mate has.
	p, err := os.FindProcess(pid)
	if err != nil {
		return nil, nil
	}
	at := fmt.Sprintf("/proc/%d/fd/%d", pid, PageFD)
	name, err := os.Readlink(at)
	if err != nil || !strings.HasPrefix(name, "/memfd:"+pageName) || !serves(pid, dir) {
		return nil, nil
	}
	f, err := os.OpenFile(at, os.O_RDWR, 0)
	if err != nil {
		return nil, nil
	}
	return OpenPage(f), p
}

// accompany keeps a mate beside the guardian, in place of the former one, until
// ctx ends. While something is held it leaves the last one alone then: it is
// what guards on.
func accompany(ctx context.Context, argv []string, page *Page, former *os.Process, log *slog.Logger) error {
	for try := 0; ; try++ {
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.ExtraFiles = []*os.File{page.f} // becomes PageFD
		cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		err := cmd.Start()
		if former != nil && err == nil {
			if err := former.Signal(unix.SIGKILL); err != nil && !errors.Is(err, os.ErrProcessDone) {
				log.Warn("cannot stop the previous backup guardian", "err", err)
			}
			former = nil
		}
		ended := make(chan error, 1)
		if err == nil {
			go func() { ended <- cmd.Wait() }() // ends with the mate, or with this process
		} else {
			ended <- err
		}
		select {
		case <-ctx.Done():
			if cmd.Process != nil && !page.holds() {
				return errors.Join(cmd.Process.Kill(), <-ended)
			}
			return nil
		case err := <-ended:
			log.Error("the backup guardian exited; restarting it", "err", err)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(min(time.Duration(try)*Tick, time.Second)):
		}
	}
}
