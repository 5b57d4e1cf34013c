package redis

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/internal/adoption"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
	"github.com/forestall/forestall/internal/lazyregexp"
)

// findServer returns the process of the server to adopt, and any other servers that run in its
// data directory.
func findServer(target forestall.RedisAdoptSpec) (server procset.Proc, others []procset.Proc, err error) {
	sockets, err := procset.Listening(netip.Addr{}, uint16(target.Port))
	if err != nil {
		return server, nil, err
	}
	data := procset.Resolved(target.DataDir)
	set, err := procset.Find(func(q procset.Proc) bool { return q.Directory() == data })
	if err != nil {
		return server, nil, err
	}
	server, ok := mainProcess(slices.DeleteFunc(slices.Clone(set), func(q procset.Proc) bool { return !sockets.HeldBy(q) }))
	if !ok {
		return server, nil, fmt.Errorf("no server with the data directory %s listens on port %d of this host: start it, or correct data_dir and port", target.DataDir, target.Port)
	}
	return server, slices.DeleteFunc(set, func(q procset.Proc) bool {
		return q.PID == server.PID || q.Parent == server.PID || !hasServerName(q.Program()) && q.Program() != server.Program()
	}), nil
}

// checkProcess checks that the driver can fence the server and start it again.
func (in *inspection) checkProcess(q procset.Proc, others []procset.Proc) {
	spec := in.ref.Spec.Redis
	for _, other := range others {
		in.block("process %d, another server or a Sentinel, also runs in %s and would be killed by a fence: stop it, or give it its own dir", other.PID, in.found.Data)
	}
	if q.Program() != procset.Resolved(spec.Server) {
		in.block("the server runs %s, not %s: correct redis.server", q.Program(), spec.Server)
	}
	a, _ := owned.AccountOf(spec.OSUser, defaultOSUser) // Check reports an invalid user
	if info, err := os.Stat("/proc/" + strconv.Itoa(q.PID)); err == nil {
		if owner, ok := info.Sys().(*syscall.Stat_t); ok && int(owner.Uid) != a.UID {
			in.block("the server runs as user ID %d, not as %s: correct redis.os_user", owner.Uid, a.Name)
		}
	}
}

func (in *inspection) checkSupervisor(ctx context.Context, q procset.Proc) {
	for _, f := range adoption.Supervision(ctx, q).Findings {
		in.block("%s: %s", f.Found, f.Remedy)
	}
}

var renameCommand = lazyregexp.New(`(?im)^\s*rename-command\s`)

func (in *inspection) checkFiles() {
	path := in.found.Config
	content, _, err := adoption.ReadFile(path)
	if err == nil {
		err = unix.Access(filepath.Dir(path), unix.W_OK)
	}
	switch {
	case err != nil:
		in.block("cannot edit %s (%v): config_file must be a regular file in a directory that the agent can write", path, err)
	case strings.Contains(content, writeBlock):
		in.block("%s has the write block of another group: release that group, or remove Forestall's lines if it no longer exists", path)
	case renameCommand.MatchString(content):
		in.block("rename-command would not apply after a restart or a move: deny those commands in redis.users, and remove the directive from %s", path)
	}
	p := dirOf(in.ref.Dir)
	_, err = os.Lstat(p.Data())
	if link, _ := os.Readlink(p.Data()); err == nil && link != in.found.Data || path == p.conf() {
		in.block("%s holds the files of a released group: use another group ID", p)
	}
}
