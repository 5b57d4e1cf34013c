// Package owned provides the parts shared by drivers that run servers on the agent's
// node: the resource directory (Place), the state file that rejects stale tasks
// (Book), process tracking (Watch), the operating system user (Account) and port
// allocation.
//
// Each driver supplies its own way to identify, query and stop a server. This package
// signals and removes only what its caller specifies.
package owned

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// Place is the absolute path of a resource's directory. A driver removes only the
// files that it created there.
type Place string

// PlaceOf returns the Place for dir.
func PlaceOf(dir string) Place {
	if abs, err := filepath.Abs(dir); err == nil {
		return Place(abs)
	}
	return Place(dir)
}

// Data returns the server's data directory. Similarly, Run holds its socket, Conf its
// generated configuration, Log its output and Drill the copy used by a drill.
func (p Place) Data() string { return p.At("data") }
func (p Place) Run() string  { return p.At("run") }
func (p Place) Conf() string { return p.At("conf") }
func (p Place) Log() string  { return p.At("log") }
func (p Place) Drill() Place { return Place(p.At("drill")) }

// String returns the path of the directory.
func (p Place) String() string { return string(p) }

// At returns the path of name inside the directory.
func (p Place) At(name ...string) string {
	return filepath.Join(append([]string{string(p)}, name...)...)
}

// Marker returns the environment variable that identifies the resource's processes. It
// contains the directory, because two agents on one host can have resources with the
// same name.
func (p Place) Marker() string { return "FORESTALL_DIR=" + string(p) }

// maxLog is the size in bytes above which a log is rotated when its server starts.
const maxLog = 16 << 20

// OpenLog opens the named log file for appending. A file over 16 MiB is first renamed
// with the suffix .1.
func (p Place) OpenLog(name string) (*os.File, error) {
	path := filepath.Join(p.Log(), name)
	if st, err := os.Stat(path); err == nil && st.Size() > maxLog {
		if err := os.Rename(path, path+".1"); err != nil {
			return nil, err
		}
	}
	return os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
}

// LastLines returns the lines in the last 4 KiB of the server's standard error log, or
// nil if the log is empty or unreadable.
func (p Place) LastLines() []string {
	f, err := os.Open(filepath.Join(p.Log(), "stderr"))
	if err != nil {
		return nil
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return nil
	}
	b := make([]byte, min(st.Size(), 4<<10))
	n, err := f.ReadAt(b, st.Size()-int64(len(b)))
	if err != nil || n == 0 {
		return nil
	}
	return strings.Split(strings.TrimSpace(string(b[:n])), "\n")
}

// Grace returns the time allowed for a graceful stop. It shortens want so that one
// second remains for a kill before the deadline of ctx.
func Grace(ctx context.Context, want time.Duration) time.Duration {
	if end, ok := ctx.Deadline(); ok {
		want = min(want, time.Until(end)-time.Second)
	}
	return max(want, 0)
}

// Sleep waits for d, or returns ctx's error when that ends first.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
