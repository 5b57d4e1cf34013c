package testdir

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// RunInMemory runs a package's tests with their temporary files in memory, unless TMPDIR is set or
// /dev/shm is unsuitable. Database servers then start and are copied in about two thirds of the time.
func RunInMemory(m *testing.M) {
	const memory, needed = "/dev/shm", 4 << 30
	var fsys unix.Statfs_t
	if os.Getenv("TMPDIR") == "" && unix.Statfs(memory, &fsys) == nil && fsys.Flags&unix.ST_NOEXEC == 0 && fsys.Bavail*uint64(fsys.Bsize) >= needed {
		_ = os.Setenv("TMPDIR", memory) // fails only for an invalid name
	}
	m.Run()
}
