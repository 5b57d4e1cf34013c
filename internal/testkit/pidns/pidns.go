// Package pidns hides the host's other processes from a test binary.
//
// The drivers attribute a process to an instance if a daemon starts it at the same moment. The tests
// of other packages, which run at the same time, look like such daemons.
package pidns

import (
	"os"
	"os/exec"
	"slices"
	"syscall"
)

const marker = "FORESTALL_TEST_PID_NAMESPACE"

// Enter runs the test binary again in a PID namespace of its own. Call it from TestMain. It returns
// in that namespace, or at once if the host does not allow one.
func Enter() {
	unshare, err := exec.LookPath("unshare")
	if err != nil || os.Getenv(marker) != "" {
		return
	}
	args := []string{unshare, "--pid", "--kill-child", "--mount-proc"}
	if os.Geteuid() != 0 {
		args = append(args, "--map-current-user")
	}
	if exec.Command(unshare, append(slices.Clone(args[1:]), "true")...).Run() != nil {
		return
	}
	// The shell stays as PID 1 and reaps orphans.
	args = slices.Concat(args, []string{"sh", "-c", `"$@"; exit $?`, "sh"}, os.Args)
	panic(syscall.Exec(unshare, args, append(os.Environ(), marker+"=1")))
}
