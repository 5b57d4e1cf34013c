package graceful

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/internal/host/procset"
)

var shells = []string{"sh", "ash", "bash", "busybox", "dash", "ksh", "zsh"}

// process is what the kernel shows about a process's part in a stop.
type process struct {
	procset.Proc
	group          int  // process group
	handles        bool // it catches SIGTERM, or blocks it in order to read it
	ignoresSIGINT  bool
	ignoresSIGTERM bool
}

func inspect(p procset.Proc) process {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.PID)) // empty if it has exited
	has := func(field string, signal syscall.Signal) bool {
		_, rest, _ := strings.Cut(string(status), "\n"+field+":\t")
		digits, _, _ := strings.Cut(rest, "\n")
		mask, err := strconv.ParseUint(digits, 16, 64)
		return err == nil && mask&(1<<(signal-1)) != 0
	}
	group, _ := unix.Getpgid(p.PID)
	return process{
		Proc: p, group: group,
		handles:       has("SigCgt", unix.SIGTERM) || has("SigBlk", unix.SIGTERM),
		ignoresSIGINT: has("SigIgn", unix.SIGINT), ignoresSIGTERM: has("SigIgn", unix.SIGTERM),
	}
}

// inForegroundOf reports whether parent is a shell that runs p in the foreground. POSIX gives a
// background command either its own process group, or another standard input and an ignored SIGINT.
// Runtimes may restore that signal.
func (p process) inForegroundOf(parent process) bool {
	if p.group != parent.group || p.ignoresSIGINT && !parent.ignoresSIGINT || !slices.Contains(shells, filepath.Base(parent.Program())) {
		return false
	}
	const kcmpFile, stdin = 0, 0
	order, _, errno := unix.Syscall6(unix.SYS_KCMP, uintptr(p.PID), uintptr(parent.PID), kcmpFile, stdin, stdin, 0)
	return errno == 0 && order == 0
}

// readsFrom reports whether a pipe leads from the output of writer to the input of p.
func (p process) readsFrom(writer process) bool {
	input := p.file(0)
	return strings.HasPrefix(input, "pipe:") && (input == writer.file(1) || input == writer.file(2))
}

func (p process) file(descriptor int) string {
	name, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", p.PID, descriptor))
	return name
}

// Expects reports whether p handles, awaits or deliberately ignores SIGTERM. It is true if that is unknown.
func Expects(p procset.Proc) bool {
	waits := func() bool { // the signal does not appear blocked meanwhile
		call, err := os.ReadFile(fmt.Sprintf("/proc/%d/syscall", p.PID))
		return err != nil || strings.HasPrefix(string(call), strconv.Itoa(unix.SYS_RT_SIGTIMEDWAIT)+" ")
	}
	before, status := waits(), inspect(p)
	return before || status.handles || status.ignoresSIGTERM || waits()
}
