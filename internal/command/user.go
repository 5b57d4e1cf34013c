package command

import (
	"context"
	"os/exec"
	"sync/atomic"
	"syscall"
)

// User is an account that a process running as root can switch to.
type User struct {
	Name, Home string
	Credential *syscall.Credential
}

// workloadUser applies to the whole process, so that no caller can forget to pass it on.
var workloadUser atomic.Pointer[User]

// SetWorkloadUser sets the user for [FromSpec]. With nil, it is the process's own.
func SetWorkloadUser(u *User) { workloadUser.Store(u) }

// FromSpec is like New for a program that a group spec names without a user.
func FromSpec(ctx context.Context, args []string) *exec.Cmd {
	c := New(ctx, args)
	if u := workloadUser.Load(); u != nil {
		c.SysProcAttr.Credential, c.Dir = u.Credential, "/"
		c.Env = append(c.Environ(), "HOME="+u.Home, "USER="+u.Name, "LOGNAME="+u.Name, "FORESTALL_JOIN_TOKEN=")
	}
	return c
}
