// Package adoption inspects the host of a server that Forestall did not start, and edits its files.
package adoption

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/drivers/internal/dbserver"
)

// OnParentFileSystem reports whether dir exists and is not a mount point.
func OnParentFileSystem(dir string) bool {
	var own, parent unix.Statx_t
	return unix.Statx(unix.AT_FDCWD, dir, 0, 0, &own) == nil && unix.Statx(unix.AT_FDCWD, filepath.Dir(dir), 0, 0, &parent) == nil &&
		own.Attributes&unix.STATX_ATTR_MOUNT_ROOT == 0 && own.Dev_major == parent.Dev_major && own.Dev_minor == parent.Dev_minor
}

// ReadFile reads a configuration file. It does not follow a symbolic link, because the server's
// user may own the directory.
func ReadFile(path string) (string, fs.FileInfo, error) {
	f, info, err := OpenRegular(path)
	if err != nil {
		return "", nil, err
	}
	defer f.Close()
	content, err := io.ReadAll(f)
	return string(content), info, err
}

// OpenRegular opens a regular file without following a symbolic link.
func OpenRegular(path string) (*os.File, fs.FileInfo, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, nil, err
	}
	info, err := f.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return nil, nil, errors.Join(fmt.Errorf("%s is not a regular file", path), err, f.Close())
	}
	return f, info, nil
}

// CreateLike durably writes a new file with the owner and mode of original.
func CreateLike(original fs.FileInfo, path string, content io.Reader) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, content)
	if owner, ok := original.Sys().(*syscall.Stat_t); ok && err == nil {
		err = f.Chown(int(owner.Uid), int(owner.Gid))
	}
	return errors.Join(err, f.Chmod(original.Mode().Perm()), f.Sync(), f.Close())
}

// ReplaceBlock atomically removes block from a configuration file and appends ending. A
// deleted file needs no change, because no server can start with it.
func ReplaceBlock(path, block, ending string) error {
	content, info, err := ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	next := strings.ReplaceAll(strings.TrimSuffix(content, block), block, "\n") + ending
	if err != nil || next == content {
		return err
	}
	temporary := path + ".forestall-new"
	if err := os.Remove(temporary); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := CreateLike(info, temporary, strings.NewReader(next)); err != nil {
		return err
	}
	if err := os.Rename(temporary, path); err != nil {
		return err
	}
	return dbserver.SyncDir(filepath.Dir(path))
}
