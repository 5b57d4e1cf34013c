package prereq

import (
	"errors"
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/drivers/owned"
)

// Readable returns an error if path does not exist or a may not read it.
func Readable(a owned.Account, path string) error { return access(a, path, unix.R_OK, "readable") }

// access asks the kernel, so that ACLs and mount options apply.
func access(a owned.Account, path string, mode uint32, adjective string) error {
	err := AsAccount(a, func() error {
		if _, err := os.Stat(path); err != nil {
			return err
		}
		return unix.Faccessat(unix.AT_FDCWD, path, mode, unix.AT_EACCESS) // before Linux 5.8, this checks for the agent's user
	})
	switch {
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ENOTDIR), errors.Is(err, unix.ELOOP):
		return fmt.Errorf("%q does not exist; install it on this node", path)
	case errors.Is(err, unix.EACCES) && a.SwitchTo:
		return fmt.Errorf("%q is not %s by user %s; correct its permissions", path, adjective, a.Name)
	case errors.Is(err, unix.EACCES):
		return fmt.Errorf("%q is not %s; correct its permissions", path, adjective)
	}
	return nil
}

// AsAccount runs f with the file permissions of a. The server's user controls the
// paths in its configuration, so an agent that is root must not follow them as root.
// f must not start goroutines that use files.
func AsAccount(a owned.Account, f func() error) error {
	if !a.SwitchTo {
		return f()
	}
	ours, err := unix.Getgroups()
	if err != nil {
		return err
	}
	var theirs []int
	for _, g := range a.Attributes().Credential.Groups {
		theirs = append(theirs, int(g))
	}
	become := func(uid, gid int, groups []int) error { // for the calling thread only
		return errors.Join(unix.Setgroups(groups), unix.Setfsgid(gid), unix.Setfsuid(uid))
	}
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() {
			// Changing the main thread's credentials would clear the process's parent-death signal.
			// Keep the main thread locked and call AsAccount again, which then runs on another
			// thread.
			defer runtime.UnlockOSThread()
			done <- AsAccount(a, f)
			return
		}
		err := become(a.UID, a.GID, theirs)
		if err == nil {
			err = f()
		}
		if become(os.Geteuid(), os.Getegid(), ours) == nil { // otherwise the thread exits
			runtime.UnlockOSThread()
		}
		done <- err
	}()
	return <-done
}
