// Package procset finds, signals and waits for sets of local processes, which need not
// be children of the caller. Processes are identified by PID and start time, so PID
// reuse is harmless.
package procset

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Proc describes a process, as read from /proc/PID/stat.
type Proc struct {
	PID, Parent, Session int
	State                byte // such as 'T', stopped by a signal
	Threads              int
	Start                uint64 // ticks since boot
	CPU                  uint64 // ticks of user and system time
	Kernel               bool   // true for kernel threads
}

// buffers holds reusable buffers for reading /proc files.
var buffers = sync.Pool{New: func() any { return new([4 << 10]byte) }}

// Look returns the process with the given PID, or false if there is none.
func Look(pid int) (Proc, bool) {
	b := buffers.Get().(*[4 << 10]byte) // the line has at most 52 numbers and 16 bytes of a name
	defer buffers.Put(b)
	return parse(b[:read(pid, "stat", b[:])])
}

// read reads the start of a /proc/PID file and returns the number of bytes. It avoids
// unnecessary system calls, because clients wait while a stop verifies that no process is
// left.
func read(pid int, name string, into []byte) int {
	fd, err := unix.Open("/proc/"+strconv.Itoa(pid)+"/"+name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		noteShortage(err)
		return 0
	}
	defer unix.Close(fd)
	n, err := unix.Read(fd, into)
	if err != nil {
		noteShortage(err)
		return 0
	}
	return n
}

// shortages counts the reads of /proc that failed for lack of descriptors or memory. Each of them
// makes a running process look as if it had exited.
var shortages atomic.Uint64

func noteShortage(err error) {
	if errors.Is(err, unix.EMFILE) || errors.Is(err, unix.ENFILE) || errors.Is(err, unix.ENOMEM) {
		shortages.Add(1)
	}
}

// Verifier returns a function that returns an error if a process may have been overlooked since
// Verifier was called. Use it before concluding that a process has exited.
func Verifier() func() error {
	before := shortages.Load()
	return func() error {
		if shortages.Load() != before {
			return errors.New("cannot read /proc for lack of file descriptors or memory; raise the agent's limits")
		}
		return nil
	}
}

const pfKthread = 0x00200000 // PF_KTHREAD of linux/sched.h

// parse reads /proc/PID/stat; the command may hold anything, parentheses and
// spaces too, so fields are counted from its last ')'.
func parse(b []byte) (Proc, bool) {
	var p Proc
	open, end := bytes.IndexByte(b, '('), bytes.LastIndexByte(b, ')')
	if open < 1 || end < open {
		return p, false
	}
	pid, err := strconv.Atoi(string(bytes.TrimSpace(b[:open])))
	if err != nil {
		return p, false
	}
	p.PID = pid
	fields := 0
	for f := range bytes.FieldsSeq(b[end+1:]) {
		if fields == 0 {
			if len(f) != 1 {
				return p, false
			}
			p.State = f[0]
		} else if err := p.field(fields, f); err != nil {
			return p, false
		}
		fields++
	}
	return p, fields >= 20
}

// field parses the nth field after the command name.
func (p *Proc) field(n int, f []byte) (err error) {
	switch n {
	case 1:
		p.Parent, err = strconv.Atoi(string(f))
	case 3:
		p.Session, err = strconv.Atoi(string(f))
	case 6:
		var flags uint64
		flags, err = strconv.ParseUint(string(f), 10, 64)
		p.Kernel = flags&pfKthread != 0
	case 11, 12:
		var ticks uint64
		ticks, err = strconv.ParseUint(string(f), 10, 64)
		p.CPU += ticks
	case 17:
		p.Threads, err = strconv.Atoi(string(f))
	case 19:
		p.Start, err = strconv.ParseUint(string(f), 10, 64)
	}
	return err
}

// Dead reports whether p is a zombie with no running threads.
func (p Proc) Dead() bool { return (p.State == 'Z' || p.State == 'X') && p.Threads <= 1 }

// Stopped reports whether a signal or a debugger has stopped the process (proc(5)).
func (p Proc) Stopped() bool { return p.State == 'T' || p.State == 't' }

// Alive reports whether the same process is still there.
func (p Proc) Alive() bool {
	now, ok := Look(p.PID)
	return ok && now.Start == p.Start && !now.Dead()
}

// Find returns the live processes for which ours returns true, excluding the caller
// and kernel threads. It takes about 10 µs per process, plus the time spent in ours.
func Find(ours func(Proc) bool) ([]Proc, error) {
	kernel, verify := kernelThreads(), Verifier()
	dir, err := os.Open("/proc")
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	names, err := dir.Readdirnames(-1)
	if err != nil {
		return nil, err
	}
	self := os.Getpid()
	var out []Proc
	for _, name := range names {
		pid, err := strconv.Atoi(name)
		if err != nil || pid == self || kernel[name] {
			continue
		}
		if p, ok := Look(pid); ok && !p.Dead() && !p.Kernel && ours(p) {
			out = append(out, p)
		}
	}
	if len(out) == 0 {
		return nil, verify()
	}
	return out, nil
}

// kernelThreads returns the PIDs of the current children of kthreadd, which is always process
// 2. On a large host they are most of the processes. In a container they are not visible, and
// the result is empty.
func kernelThreads() map[string]bool {
	const kthreadd = 2
	if p, ok := Look(kthreadd); !ok || !p.Kernel {
		return nil
	}
	children, err := os.ReadFile("/proc/2/task/2/children")
	if err != nil { // a kernel without CONFIG_PROC_CHILDREN
		return nil
	}
	all := map[string]bool{}
	for pid := range strings.FieldsSeq(string(children)) {
		all[pid] = true
	}
	return all
}

// Program returns the path of p's executable, and Directory its working directory.
// Both return "" if access is denied.
func (p Proc) Program() string   { return p.link("exe") }
func (p Proc) Directory() string { return p.link("cwd") }

func (p Proc) link(name string) string {
	to, err := os.Readlink(fmt.Sprintf("/proc/%d/%s", p.PID, name))
	if err != nil {
		return ""
	}
	return strings.TrimSuffix(to, " (deleted)")
}

// Resolved returns path with symbolic links resolved, as /proc shows it.
func Resolved(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		path = abs
	}
	if real, err := filepath.EvalSymlinks(path); err == nil {
		path = real
	}
	return path
}

// Signal sends sig to p. It opens a pidfd before checking the start time, so it never
// signals a process that reused the PID. It returns nil if p has exited.
func (p Proc) Signal(sig syscall.Signal) error {
	fd, err := unix.PidfdOpen(p.PID, 0)
	if err == nil {
		defer unix.Close(fd)
		if !p.Alive() {
			return nil
		}
		err = unix.PidfdSendSignal(fd, sig, nil, 0)
	}
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	return err
}

// Reap collects and describes p's exit status if p is an exited child of this process.
// Otherwise it returns "".
func (p Proc) Reap() string {
	now, ok := Look(p.PID)
	if !ok || !now.Dead() || now.Start != p.Start || now.Parent != os.Getpid() {
		return ""
	}
	var ws unix.WaitStatus
	if pid, err := unix.Wait4(p.PID, &ws, unix.WNOHANG, nil); err != nil || pid != p.PID {
		return ""
	}
	if ws.Signaled() {
		return fmt.Sprintf("ended by signal %d (%v)", ws.Signal(), ws.Signal())
	}
	return fmt.Sprintf("exited with status %d", ws.ExitStatus())
}

// Ended waits on a pidfd until p exits. It returns ctx's error if ctx is done first.
func (p Proc) Ended(ctx context.Context) error {
	fd, err := unix.PidfdOpen(p.PID, unix.PIDFD_NONBLOCK)
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), "pidfd")
	defer f.Close()
	if !p.Alive() {
		return nil
	}
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}
	past := time.Unix(1, 0)
	defer context.AfterFunc(ctx, func() { f.SetReadDeadline(past) })()
	err = conn.Read(func(fd uintptr) bool {
		poll := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
		n, err := unix.Poll(poll, 0)
		return err == nil && n > 0
	})
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}
