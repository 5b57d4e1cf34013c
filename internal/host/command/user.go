package command

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"strconv"
	"sync/atomic"
	"syscall"
)

// User is an account that a process running as root can switch to.
type User struct {
	Name, Home string
	Credential *syscall.Credential
}

// workloadUser is the OS user that runs workloads. It is global, so that no caller can forget
// to pass it on.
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

// SetUser makes a command from New run as the named user, with that user's groups and home. An
// empty name selects the process's own user.
func SetUser(c *exec.Cmd, name string) error {
	if name == "" {
		c.Env = append(c.Env, "HOME="+os.Getenv("HOME"))
		return nil
	}
	u, err := user.Lookup(name)
	if err != nil {
		return err
	}
	c.Env = append(c.Env, "HOME="+u.HomeDir)
	if u.Uid == strconv.Itoa(os.Geteuid()) {
		return nil
	}
	if os.Geteuid() != 0 {
		return fmt.Errorf("the agent must run as root to switch to user %s", name)
	}
	groups, _ := u.GroupIds() // without them, the user has only its primary group
	var ids []uint32
	for _, text := range append([]string{u.Uid, u.Gid}, groups...) {
		id, err := strconv.ParseUint(text, 10, 32)
		if err != nil {
			return fmt.Errorf("user %s: %w", name, err)
		}
		ids = append(ids, uint32(id))
	}
	c.SysProcAttr.Credential = &syscall.Credential{Uid: ids[0], Gid: ids[1], Groups: ids[1:]}
	return nil
}
