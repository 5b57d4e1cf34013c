package host

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/internal/testkit/faults"
	"github.com/forestall/forestall/internal/testkit/timers"
)

// firstProcess is the environment variable that makes the program run as the init process of
// the named host.
const firstProcess = "FORESTALL_JEPSEN_HOST"

const ready = "ready\n"

// Arguments that make the program run as the fsync wrapper or as its supervisor.
const (
	slowable = "host-slowable"
	keeper   = "host-keep-syncs"
)

// First must be called at the start of any program that boots hosts. The program
// re-executes itself as each host's init process and as a command wrapper; in those
// cases First does not return.
func First() {
	if len(os.Args) > 2 && (os.Args[1] == slowable || os.Args[1] == keeper) {
		var err error
		if os.Args[1] == keeper {
			err = faults.KeepSyncs(os.Args[2])
		} else {
			err = faults.ExecSlowable(os.Args[2], []string{"/proc/self/exe", keeper}, os.Args[3:])
		}
		if err != nil {
			fmt.Fprintf(os.Stderr, "%s: %v\n", os.Args[1], err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	name := os.Getenv(firstProcess)
	if name == "" {
		timers.Coalesce()
		return
	}
	if err := setUpNamespaces(name, os.Getenv("HOME_DIR"), os.Getenv("IMAGE")); err != nil {
		fmt.Fprintf(os.Stderr, "host %s: %v\n", name, err)
		os.Exit(1)
	}
	signal.Ignore(syscall.SIGCHLD) // the kernel then reaps orphans
	fmt.Print(ready)
	io.Copy(io.Discard, os.Stdin) // blocks until the parent exits or closes the pipe
	if os.Getenv("IMAGE") != "" {
		disk(os.Getenv("HOME_DIR"), thaw, 0) // processes cannot exit while the disk is frozen
	}
	os.Exit(0) // the kernel then kills the rest of the PID namespace
}

// setUpNamespaces sets up the host's mounts, host name and loopback interface.
func setUpNamespaces(name, home, image string) error {
	// Keep later mounts from propagating to other namespaces.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("private mounts: %w", err)
	}
	if image != "" { // mount it before the new /dev/shm hides the image
		if err := run("mount", "-o", "loop", image, home); err != nil {
			return err
		}
		if err := os.Chmod(home, 0o711); err != nil {
			return err
		}
	}
	if err := errors.Join(unix.Mount("proc", "/proc", "proc", 0, ""), unix.Mount("tmpfs", "/dev/shm", "tmpfs", 0, "mode=1777"), unix.Sethostname([]byte(name))); err != nil {
		return err
	}
	return run("ip", "link", "set", "lo", "up")
}
