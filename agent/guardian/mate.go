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
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall"
)

// PageFD is the file descriptor on which the backup guardian inherits the Page.
const PageFD = 3

// mateFile names the mate of a guardian's directory: its process number.
const mateFile = "mate"

// Mate is Backup with only the required settings.
func Mate(ctx context.Context, dir string, page *Page, stop func(context.Context, forestall.ResourceID) error, log *slog.Logger) error {
	return Backup(ctx, Config{Dir: dir, Page: page, Stop: stop, Log: log})
}

// Backup runs the backup guardian, which stops writers when the guardian is dead or
// frozen. It only reads cfg.Page, and by keeping it open passes the leases on to the next
// guardian. It returns when ctx ends, another backup guardian replaces it, or cfg.Dir is
// removed. cfg.Mate and cfg.Watchdog apply only to the guardian.
func Backup(ctx context.Context, cfg Config) error {
	log, flush := NonBlocking(cfg.Log)
	defer flush()
	cfg.Log = log
	if cfg.Clock == nil {
		cfg.Clock = Now
	}
	m := mate{cfg: cfg}
	defer m.running.Wait()
	guarding, retire := context.WithCancel(ctx)
	defer retire()
	m.running.Go(func() { keepPIDFile(guarding, cfg.Dir, log); retire() })
	for {
		select {
		case <-guarding.Done():
			return nil
		case <-time.After(m.look(ctx)):
		}
	}
}

// keepPIDFile keeps this process's PID in dir. It returns when ctx ends, the file is
// removed, or another backup guardian has taken over.
func keepPIDFile(ctx context.Context, dir string, log *slog.Logger) {
	me, path := strconv.Itoa(os.Getpid()), filepath.Join(dir, mateFile)
	written, failing := false, false
	for {
		content, err := os.ReadFile(path)
		switch {
		case written && errors.Is(err, os.ErrNotExist):
			return
		case written && (err != nil || string(content) == me):
		case written && replaced(dir):
			return
		default:
			if written && !failing {
				log.Warn("rewriting the backup guardian's PID file", "err", fmt.Errorf("%s does not contain the PID of a backup guardian", path))
			}
			if err = named(path, me); errors.Is(err, os.ErrNotExist) {
				return
			}
			if err != nil && !failing {
				log.Warn("cannot write the backup guardian's PID file; retrying", "err", err)
			}
			written, failing = written || err == nil, err != nil
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Second):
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
	cfg     Config
	last    map[forestall.GroupID]Group // the newest page that could be read
	running sync.WaitGroup
	// stops has the overdue lease of each group whose stop is running or has succeeded.
	stops sync.Map
}

// overdueLease identifies one expiry of a lease.
type overdueLease struct {
	holder forestall.ResourceID
	epoch  uint64
	end    time.Duration
}

// look starts a stop for each overdue writer and does not wait for it. It returns when to
// look again: after a Tick while a lease is held, or sooner if one is overdue by then.
func (m *mate) look(ctx context.Context) time.Duration {
	if groups, err := m.cfg.Page.read(); err == nil {
		m.last = groups
	}
	again := 2 * Tick // no lease is so short
	now := m.cfg.Clock()
	for id, g := range m.last {
		if g.Holder == "" && g.Stopping == "" {
			m.stops.Delete(id)
			continue
		}
		m.cfg.track(g)
		r, _, wait := g.Overdue(now)
		if again = min(again, Tick); wait > 0 {
			again = min(again, wait)
		}
		if r == "" {
			continue
		}
		lease := overdueLease{r, g.Epoch, g.end}
		if previous, _ := m.stops.Swap(id, lease); previous != lease {
			m.running.Go(func() { m.halt(ctx, id, lease) })
		}
	}
	return again
}

// halt stops the holder of a lease. If that fails, the next look tries again.
func (m *mate) halt(ctx context.Context, id forestall.GroupID, lease overdueLease) {
	if err := stop(ctx, m.cfg.Stop, lease.holder); err != nil {
		m.cfg.Log.Error("cannot stop the writer; retrying", "group", id, "resource", lease.holder, "err", err)
		m.stops.CompareAndDelete(id, lease)
		return
	}
	m.cfg.Log.Warn("the backup guardian stopped a writer whose lease expired, because the guardian did not", "group", id, "resource", lease.holder, "epoch", lease.epoch)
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
	return pageOf(pid, dir)
}

// unlistedPage is like formerPage for a backup guardian that could not write its PID file.
// Without a guard file, dir is new and must not inherit the leases of a removed directory.
func unlistedPage(dir string) (*Page, *os.Process) {
	if _, err := os.Stat(filepath.Join(dir, guardFile)); err != nil {
		return nil, nil
	}
	processes, _ := os.ReadDir("/proc") // on an error, no backup guardian is found
	for _, entry := range processes {
		if pid, err := strconv.Atoi(entry.Name()); err == nil && pid != os.Getpid() && hasPage(pid) {
			if page, p := pageOf(pid, dir); page != nil {
				return page, p
			}
		}
	}
	return nil, nil
}

func pagePath(pid int) string { return fmt.Sprintf("/proc/%d/fd/%d", pid, PageFD) }

func hasPage(pid int) bool {
	name, err := os.Readlink(pagePath(pid))
	return err == nil && strings.HasPrefix(name, "/memfd:"+pageName)
}

// pageOf returns the page and handle of a process, or nil unless it is dir's backup guardian.
func pageOf(pid int, dir string) (*Page, *os.Process) {
	// A handle of one process, not of a number that may be another's by now; and
	// then a look whether it has what only a mate has.
	p, err := os.FindProcess(pid)
	if err != nil {
		return nil, nil
	}
	if !hasPage(pid) || !serves(pid, dir) {
		return nil, nil
	}
	f, err := os.OpenFile(pagePath(pid), os.O_RDWR, 0)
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
