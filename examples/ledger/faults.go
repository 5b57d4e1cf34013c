package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/test/faults"
)

// postmaster asks the server at an address for its process.
func postmaster(ctx context.Context, address string) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, answerIn)
	defer cancel()
	c, err := pgx.Connect(ctx, as("postgres", address))
	if err != nil {
		return 0, err
	}
	defer c.Close(ctx) //nolint:errcheck // nothing is outstanding
	var backend int
	if err := c.QueryRow(ctx, "SELECT pg_backend_pid()").Scan(&backend); err != nil {
		return 0, err
	}
	if pid := faults.Parent(backend); pid > 1 {
		return pid, nil
	}
	return 0, fmt.Errorf("%s: the server is not on this machine", address)
}

// disk is the directory around a server's data, wherever that is mounted for the
// server; the caller closes it.
func disk(pid int) (*os.Root, error) {
	return os.OpenRoot(fmt.Sprintf("/proc/%d/cwd/..", pid)) // a server works in its data directory
}

// inject does a fault to the server at an address, and returns when it is over.
func inject(ctx context.Context, args []string) error {
	fs := flag.NewFlagSet("inject", flag.ContinueOnError)
	target := fs.String("target", "", "host:port of the PostgreSQL server (not a router)")
	fault := fs.String("fault", "", "disk-fill, sync-slow, kill or stop")
	syncs := fs.String("syncs", "", "fsync delay file that was passed to ledger node")
	seconds := fs.Float64("seconds", 30, "seconds until the disk is full or too slow, or until stopped processes resume")
	if err := fs.Parse(args); err != nil {
		return err
	}
	pid, err := postmaster(ctx, *target)
	if err != nil {
		return err
	}
	lasts := time.Duration(*seconds * float64(time.Second))
	switch *fault {
	case "disk-fill":
		return fill(ctx, pid, lasts)
	case "sync-slow":
		return slowSyncs(ctx, *syncs, lasts)
	case "kill":
		return syscall.Kill(pid, syscall.SIGKILL)
	case "stop":
		all, err := faults.Stop(pid)
		wait(ctx, lasts)
		return errors.Join(err, all.Signal(syscall.SIGCONT))
	}
	return fmt.Errorf("-fault %q: use disk-fill, sync-slow, kill or stop", *fault)
}

// node runs a program whose syncs can be made slow: fault sync-slow.
func node(_ context.Context, args []string) error {
	fs := flag.NewFlagSet("node", flag.ContinueOnError)
	syncs := fs.String("syncs", "", "file that controls the fsync delay")
	if err := fs.Parse(args); err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	if *syncs == "" || fs.NArg() == 0 {
		return errors.New("-syncs FILE and a program are needed")
	}
	return faults.ExecSlowable(*syncs, []string{self, "keep"}, fs.Args())
}

// keep is the other half of node.
func keep(_ context.Context, args []string) error { return faults.KeepSyncs(args[0]) }

// tooSlow is how long a sync takes when the callers' sessions, 16 and those of a
// moment, carry 200 writes a second no more: a commit waits for two.
const tooSlow = 45 * time.Millisecond

// slowSyncs makes each sync take longer in a straight line, tooSlow after lasts, and goes
// on until the third of that; it undoes it when ctx ends.
func slowSyncs(ctx context.Context, file string, lasts time.Duration) (err error) {
	defer func() { err = errors.Join(err, faults.SlowSyncs(file, 0)) }()
	for began := time.Now(); ctx.Err() == nil; wait(ctx, 100*time.Millisecond) {
		x := min(3, time.Since(began).Seconds()/lasts.Seconds())
		if err := faults.SlowSyncs(file, time.Duration(x*float64(tooSlow))); err != nil {
			return err
		}
	}
	return nil
}

// runaway is the log that nobody rotates. Where it is already, the disk is being
// filled, and with it all that is on it.
const runaway = "runaway.log"

// fill lets a log beside the server's data grow so that the room on its disk
// shrinks to nothing in a straight line over lasts, and takes it away when ctx ends.
func fill(ctx context.Context, pid int, lasts time.Duration) (err error) {
	root, err := disk(pid)
	if err != nil {
		return err
	}
	defer root.Close() //nolint:errcheck // only looked at
	f, err := root.OpenFile(runaway, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close(), root.Remove(runaway)) }()
	room, err := free(f)
	if err != nil {
		return err
	}
	block := make([]byte, 64<<10)
	for began := time.Now(); ctx.Err() == nil; wait(ctx, 100*time.Millisecond) {
		left, err := free(f)
		if err != nil {
			return err
		}
		// What others write or give back meanwhile bends no line.
		want := int64(float64(room) * (1 - time.Since(began).Seconds()/lasts.Seconds()))
		for ; left > max(0, want) && err == nil; left -= int64(len(block)) {
			_, err = f.Write(block)
		}
		if err != nil && !errors.Is(err, syscall.ENOSPC) {
			return err
		}
	}
	return nil
}

// free is the room on the file system of f, in bytes.
func free(f *os.File) (int64, error) {
	var s unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &s); err != nil {
		return 0, err
	}
	return int64(s.Bavail) * s.Bsize, nil
}

// segment is what PostgreSQL's log grows by: a server that finds no room for the
// next one ends (PANIC).
const segment = 16 << 20

// watch looks at the disk of the server at an address until it has no room for
// more log, or is too slow, and prints when that was.
func watch(ctx context.Context, args []string) error {
	fs := flag.NewFlagSet("watch", flag.ContinueOnError)
	target := fs.String("target", "", "host:port of the PostgreSQL server (not a router)")
	syncs := fs.String("syncs", "", "fsync delay file that was passed to ledger node")
	if err := fs.Parse(args); err != nil {
		return err
	}
	pid, err := postmaster(ctx, *target)
	if err != nil {
		return err
	}
	root, err := disk(pid)
	if err != nil {
		return err
	}
	defer root.Close() //nolint:errcheck // only looked at
	at, err := root.Open(".")
	if err != nil {
		return err
	}
	defer at.Close() //nolint:errcheck // as above
	for ; ctx.Err() == nil; wait(ctx, 100*time.Millisecond) {
		room, err := free(at)
		if err != nil {
			return err
		}
		take, err := faults.SyncsTake(*syncs)
		if err != nil {
			return err
		}
		if room < segment || take >= tooSlow {
			return json.NewEncoder(os.Stdout).Encode(map[string]any{"failed": true, "at": time.Now()})
		}
	}
	return json.NewEncoder(os.Stdout).Encode(map[string]any{"failed": false})
}

func wait(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
