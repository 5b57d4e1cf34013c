package process

import (
	"errors"
	"io"
	"os"
	"syscall"
)

// isEmptyDir reports whether path is a readable directory without entries.
func isEmptyDir(path string) bool {
	dir, err := os.OpenFile(path, os.O_RDONLY|syscall.O_DIRECTORY, 0)
	if err != nil {
		return false
	}
	defer dir.Close()
	_, err = dir.Readdirnames(1)
	return errors.Is(err, io.EOF)
}
