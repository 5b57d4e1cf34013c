package owned

import (
	"fmt"
	"os"
	"os/exec"
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
)

// The test's second process uses the same resource directory, so its search for a free port
// starts at the same port.
func TestFreePortIsReservedUntilResourceIsRemoved(t *testing.T) {
	const childDir = "FORESTALL_TEST_PORT_OF"
	pick := func(dir string) int {
		port, err := FreePort(drivers.Ref{Host: "127.0.0.1", Dir: dir}, 0, 0)
		if err != nil {
			t.Fatal(err)
		}
		return port
	}
	if dir := os.Getenv(childDir); dir != "" {
		fmt.Println(pick(dir))
		return
	}
	dir := t.TempDir()
	pickInOtherProcess := func() (port int) {
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), childDir+"="+dir)
		out, err := cmd.Output()
		if err == nil {
			_, err = fmt.Sscan(string(out), &port)
		}
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return port
	}
	first := pick(dir)
	if again := pick(dir); again != first {
		t.Errorf("the same resource got port %d and then %d", first, again)
	}
	if pickInOtherProcess() == first {
		t.Errorf("another process also got port %d", first)
	}
	if err := os.Remove(dir); err != nil {
		t.Fatal(err)
	}
	pick(t.TempDir())
	if got := pickInOtherProcess(); got != first {
		t.Errorf("another process got port %d, want the removed resource's port %d", got, first)
	}
}

func TestFreePortReservesMetricsPort(t *testing.T) {
	ref := drivers.Ref{Host: "127.0.0.1", Dir: t.TempDir()}
	ref.Spec.Process = &forestall.ProcessSpec{Env: map[string]string{"METRICS": ":${metrics_port}"}}
	if port, err := FreePort(ref, 0, 0); err != nil || reserve(t.TempDir(), port+1, []int{0}) {
		t.Errorf("the port after %d is not reserved: %v", port, err)
	}
}
