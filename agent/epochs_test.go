package agent

import (
	"testing"

	"golang.org/x/sys/unix"
)

// With a PID of -1, the agent would reap the programs that drivers are waiting for.
func TestStartGuardianReturnsTheChildsPID(t *testing.T) {
	pid, err := startGuardian(t.TempDir(), []string{"true"})
	if err != nil || pid <= 0 {
		t.Fatalf("got PID %d, %v", pid, err)
	}
	if got, err := unix.Wait4(pid, nil, 0, nil); got != pid {
		t.Errorf("waiting for %d returned %d, %v", pid, got, err)
	}
}
