package process

import (
	"context"
	"io/fs"
	"path/filepath"
	"syscall"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/dispose"
	"github.com/forestall/forestall/drivers/owned"
)

// The files that a standby creates while it starts, such as a PID file, may be deleted, because every start
// creates them again. Later files are kept, even if the standby never had a client.

// startsFromNothing reports whether the instance has no files yet, and gets none from others during its start.
func startsFromNothing(ref drivers.Ref) bool {
	return !ref.Spec.Process.Names("${source}") && !ref.Spec.IsWorker() && dispose.IsEmpty(owned.PlaceOf(ref.Dir).Data())
}

// noteStartFiles records the files of a standby that has just started. After an error, they are kept.
func noteStartFiles(ctx context.Context, ref drivers.Ref) {
	if last, err := lastChange(ref); err == nil && last > 0 {
		_, _ = change(ctx, ref, func(r *record) error { r.StartFilesUntil = last; return nil })
	}
}

// hasOnlyStartFiles reports whether no file has been added or changed since noteStartFiles.
func (r *record) hasOnlyStartFiles(ref drivers.Ref) bool {
	if r.StartFilesUntil == 0 {
		return false
	}
	last, err := lastChange(ref)
	return err == nil && last <= r.StartFilesUntil
}

// lastChange returns the latest ctime in the data directory. Unlike mtime, a copy does not preserve it.
// Directories count, because one can be moved in with its files.
func lastChange(ref drivers.Ref) (nanoseconds int64, _ error) {
	root := owned.PlaceOf(ref.Dir).Data()
	err := filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
		if err != nil || path == root {
			return err
		}
		info, err := e.Info()
		if err == nil {
			nanoseconds = max(nanoseconds, info.Sys().(*syscall.Stat_t).Ctim.Nano())
		}
		return err
	})
	return nanoseconds, err
}
