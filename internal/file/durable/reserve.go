package durable

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

const (
	reserveSuffix  = ".reserve"
	replacedSuffix = ".replaced" // a second link to the old content, which becomes the next reserve
	// reserveSlack is the minimum number of bytes by which a file can still grow while its disk
	// is full.
	reserveSlack = 512
)

// WriteReserved is like WriteFile, but also works after the disk has filled up. It keeps a
// second file beside path and reuses that file's blocks. A copy-on-write file system
// allocates new blocks even then.
func WriteReserved(path string, data []byte, perm os.FileMode) error {
	err := WriteFile(path, data, perm)
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		if rerr := swapReserve(path, data); rerr != nil {
			return fmt.Errorf("%w (using the reserved space failed too: %w)", err, rerr)
		}
		return nil
	}
	if info, serr := os.Stat(path + reserveSuffix); err == nil && (serr != nil || info.Size() < int64(len(data)+reserveSlack)) {
		_ = stage(path+reserveSuffix, make([]byte, len(data)+2*reserveSlack), perm) // the next write tries again
	}
	return err
}

// swapReserve writes data into the preallocated reserve file and exchanges that file with
// path.
func swapReserve(path string, data []byte) error {
	reserve, replaced := path+reserveSuffix, path+replacedSuffix
	f, err := os.OpenFile(reserve, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err := errors.Join(err, f.Truncate(int64(len(data))), f.Sync(), f.Close()); err != nil {
		return err
	}
	// Keep a hard link to the old file, so that its blocks are not freed and taken by another
	// process. The write succeeds even if linking fails.
	_ = os.Remove(replaced)
	linked := os.Link(path, replaced) == nil
	if err := os.Rename(reserve, path); err != nil {
		return err
	}
	if err := syncDir(filepath.Dir(path)); err != nil || !linked {
		return err
	}
	return os.Rename(replaced, reserve)
}
