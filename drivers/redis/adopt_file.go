package redis

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// operatorBlock ends the redis.conf of an adopted server. It is stored on disk and must not change.
const operatorBlock = "\n# Forestall manages this server. The next two lines block writes after a start outside Forestall.\n" + writeBlock

// readOperatorFile reads a redis.conf. It does not follow a symbolic link, because the server's
// user may own the directory.
func readOperatorFile(path string) (string, fs.FileInfo, error) {
	f, info, err := openRegular(path)
	if err != nil {
		return "", nil, err
	}
	defer f.Close()
	content, err := io.ReadAll(f)
	return string(content), info, err
}

func openRegular(path string) (*os.File, fs.FileInfo, error) {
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

func hasWriteBlock(path string) bool {
	content, _, _ := readOperatorFile(path)
	return strings.Contains(content, writeBlock)
}

func addWriteBlock(path string) error { return replaceWriteBlock(path, operatorBlock) }

// replaceWriteBlock atomically removes operatorBlock from a redis.conf and appends ending. A
// deleted file needs no change, because no server can start with it.
func replaceWriteBlock(path, ending string) error {
	content, info, err := readOperatorFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	next := strings.ReplaceAll(strings.TrimSuffix(content, operatorBlock), operatorBlock, "\n") + ending
	if err != nil || next == content {
		return err
	}
	temporary := path + ".forestall-new"
	if err := os.Remove(temporary); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := createLike(info, temporary, strings.NewReader(next)); err != nil {
		return err
	}
	if err := os.Rename(temporary, path); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// createLike durably writes a new file with the owner and mode of original.
func createLike(original fs.FileInfo, path string, content io.Reader) error {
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

// linkOrCopy gives a snapshot a second name, or copies it if that is on another file system.
func linkOrCopy(from, to string) error {
	if os.Link(from, to) == nil {
		return nil
	}
	f, info, err := openRegular(from)
	if err != nil {
		return err
	}
	defer f.Close()
	return createLike(info, to, f)
}
