// Package durable replaces files atomically. After a process or host crash, a reader
// finds either the old content or the new content. It also provides file locks and
// checksums.
package durable

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
)

// suffix marks the temporary file. It is constant, so a crash leaves at most one such file,
// which the next write reuses.
const suffix = ".new"

// WriteFile atomically replaces path with data and sets its mode to exactly perm. It
// returns nil once both would survive a power failure. After an error, path holds
// either the old or the new content. Callers must not write one path concurrently.
func WriteFile(path string, data []byte, perm os.FileMode) error {
	if err := stage(path+suffix, data, perm); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	if err := os.Rename(path+suffix, path); err != nil {
		return fmt.Errorf("write %s: %w", path, errors.Join(err, os.Remove(path+suffix)))
	}
	if err := syncDir(filepath.Dir(path)); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

// Remove deletes path and its reserve, and any temporary file that a crash left next to
// it. A missing file is not an error.
func Remove(path string) error {
	for _, p := range []string{path + suffix, path + replacedSuffix, path + reserveSuffix, path} {
		if err := os.Remove(p); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return nil
}

// stage writes data to a temporary file and syncs it.
func stage(name string, data []byte, perm os.FileMode) error {
	f, err := os.OpenFile(name, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, perm)
	if err != nil {
		return err
	}
	err = f.Chmod(perm) // before writing, because the umask or a leftover file may give another mode
	if err == nil {
		_, err = f.Write(data)
	}
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, os.Remove(name))
	}
	return nil
}

// syncDir syncs a directory's entries. Without it, a power failure may undo a rename
// (fsync(2)).
func syncDir(dir string) error {
	if runtime.GOOS == "windows" { // it cannot flush a directory
		return nil
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// ErrLocked is returned by Lock if another process holds the lock.
var ErrLocked = errors.New("locked by another process")
