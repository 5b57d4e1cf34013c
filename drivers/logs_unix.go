//go:build unix

package drivers

import (
	"io/fs"
	"syscall"
)

// diskUsage returns a file's size without holes. A writer that does not use
// O_APPEND leaves a hole after each truncation.
func diskUsage(file fs.FileInfo) int64 {
	return min(file.Size(), file.Sys().(*syscall.Stat_t).Blocks*512)
}
