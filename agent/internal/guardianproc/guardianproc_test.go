package guardianproc

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// With a PID of -1, the agent would reap the programs that drivers are waiting for.
func TestStartReturnsChildPID(t *testing.T) {
	pid, err := start(t.TempDir(), []string{"true"})
	if err != nil || pid <= 0 {
		t.Fatalf("got PID %d, %v", pid, err)
	}
	if got, err := unix.Wait4(pid, nil, 0, nil); got != pid {
		t.Errorf("waiting for %d returned %d, %v", pid, got, err)
	}
}

func TestSocketPathWorksInLongDirectory(t *testing.T) {
	for _, name := range []string{"short", strings.Repeat("long", 40)} {
		dir := filepath.Join(t.TempDir(), name)
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		path, err := socketPath(dir)
		if err != nil {
			t.Fatal(err)
		}
		l, err := net.Listen("unix", path)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(filepath.Join(dir, "guardian.sock")); err != nil {
			t.Error(err)
		}
		l.Close()
	}
}
