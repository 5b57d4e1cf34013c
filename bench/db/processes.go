package db

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"

	"github.com/forestall/forestall/test/faults"
)

// postmaster is the process that holds a PostgreSQL data directory.
func postmaster(data string) (int, error) {
	text, err := os.ReadFile(filepath.Join(data, "postmaster.pid"))
	if err != nil {
		return 0, err
	}
	first, _, _ := strings.Cut(string(text), "\n")
	pid, err := strconv.Atoi(first)
	if err != nil {
		return 0, fmt.Errorf("%s/postmaster.pid: %q", data, first)
	}
	// A file that outlived its process names nobody, or a stranger.
	if at, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid)); err != nil || at != data {
		return 0, fmt.Errorf("%s: process %d is not its postmaster: %w", data, pid, os.ErrProcessDone)
	}
	return pid, nil
}

// strike is how a fault is done to a server and, where the fault asks for it, to
// what manages it on its node; again starts that manager anew.
func strike(f Fault, server, manager int, again func() error) (Strike, error) {
	one, err := os.FindProcess(server)
	if err != nil {
		return nil, err
	}
	alone := faults.Processes{one}
	resume := func(p faults.Processes) func() error { return func() error { return p.Signal(syscall.SIGCONT) } }
	switch f {
	case Kill:
		return func() (func() error, error) { return nil, alone.Signal(syscall.SIGKILL) }, nil
	case StopPostmaster:
		return func() (func() error, error) { return resume(alone), alone.Signal(syscall.SIGSTOP) }, nil
	case Stop:
		return func() (func() error, error) {
			all, err := faults.Stop(server)
			return resume(all), err
		}, nil
	case Freeze:
		return func() (func() error, error) {
			above, err := faults.Stop(manager) // first: it must not see its server stop
			if err != nil {
				return resume(above), err
			}
			below, err := faults.Stop(server)
			all := append(above, below...)
			rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] }) // as a host resumes
			return resume(all), err
		}, nil
	case Node:
		return func() (func() error, error) {
			above, err := faults.Tree(manager)
			if err != nil {
				return nil, err
			}
			below, err := faults.Tree(server)
			if err != nil {
				return nil, err
			}
			return again, append(above, below...).Signal(syscall.SIGKILL)
		}, nil
	}
	return nil, fmt.Errorf("fault %q does not apply to processes", f)
}

// starve has two busy loops on each core compete with all there is, and most of all
// with servers, agents and clients, whose session they share: to the kernel that is
// one group, and each session of PostgreSQL another (sched(7), autogroup).
func starve() (heal func() error, err error) {
	var loops []*exec.Cmd
	end := func() (err error) {
		for _, l := range loops {
			err = errors.Join(err, l.Process.Kill())
			l.Wait() //nolint:errcheck // it was killed
		}
		return err
	}
	for range 2 * runtime.NumCPU() {
		l := exec.Command("sh", "-c", "while :; do :; done")
		if err := l.Start(); err != nil {
			return end, err
		}
		loops = append(loops, l)
	}
	return end, nil
}

// killServers kills what runs in data directories below dir. Its processes write
// over the environment by which they could be known (PostgreSQL's ps_status.c).
func killServers(dir string) {
	_ = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.Name() != "postmaster.pid" {
			return nil //nolint:nilerr // files come and go while it runs
		}
		if pid, err := postmaster(filepath.Dir(path)); err == nil {
			if all, err := faults.Tree(pid); err == nil {
				_ = all.Signal(syscall.SIGKILL)
			}
		}
		return nil
	})
}

// asPostgres is a command line that gives up root, which PostgreSQL refuses.
func asPostgres(args ...string) []string {
	if os.Getuid() != 0 {
		return args
	}
	return append([]string{"setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups"}, args...)
}
