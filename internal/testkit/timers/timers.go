// Package timers lets the programs of a test cluster share their wake-ups.
package timers

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Coalesce lets each timer of this process, and of those that it starts later, expire up to a millisecond late.
//
// The Go runtime sleeps for a few microseconds whenever a program wakes up. On a virtual machine, the
// resulting interrupts cost a cluster of twenty programs a fifth of two cores, which its clients then lack.
func Coalesce() {
	_, _, _ = syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(time.Millisecond), 0) // not available with cgo
}
