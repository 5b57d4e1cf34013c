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
	// reserveSlack is how much a file can grow while its disk is full, at the least.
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

// swapReserve overwrites the reserve with data and exchanges it with path.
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
	// Without the link, another process would take the blocks of the old content. The
	// write itself does not depend on it.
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
