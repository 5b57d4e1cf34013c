package allow

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/forestall/forestall/internal/host/listeners"
	"github.com/forestall/forestall/internal/spec/specref"
)

// These rules apply where an allow list is absent. They keep a spec from getting more than its workloads' own users have.

// secretDirs hold the files that administrators have put there for specs.
var secretDirs = []string{"/etc/forestall", "/var/lib/libvirt/images"}

// ownFiles match Forestall's configuration, which has secrets of its own.
var ownFiles = []string{"/etc/forestall/server.*", "/etc/forestall/agent.*", "/etc/forestall/tls", "/etc/forestall/oidc.*"}

// actedOn are the fields whose files root passes on to libvirt or libpq. Their content or target decides what those open.
var actedOn = []string{"libvirt.template", "libvirt.image", "listen.pass_file"}

// refusedByDefault returns why ref is not allowed although its list is absent, or "".
func (p Policy) refusedByDefault(ref specref.Ref) string {
	switch {
	case !p.SafeDefaults || p.Lists.list(ref.Kind) != nil:
	case ref.Kind == specref.User && ref.Name != p.WorkloadUser && isPrivileged(ref.Name):
		return "it can become root or log in to the cluster"
	case ref.Kind == specref.Unit && ref.Field != "libvirt.adopt.domain" && isHostUnit(ref.Name):
		return "it belongs to Forestall or to the host"
	case ref.Kind == specref.File && filepath.IsAbs(ref.Name):
		return refusedFile(ref)
	}
	return ""
}

func isHostUnit(name string) bool {
	name = strings.TrimSuffix(name, ".service")
	return strings.HasPrefix(name, "forestall") || listeners.BelongsToHost(name+".service") ||
		slices.Contains([]string{"debug-shell", "emergency", "rescue", "nftables", "ufw", "firewalld", "iptables"}, name)
}

func refusedFile(ref specref.Ref) string {
	path := followLinks(ref.Name, maxLinks)
	within := func(patterns []string) bool {
		return slices.ContainsFunc(patterns, func(pattern string) bool {
			return covers(pattern, path) || covers(followLinks(pattern, maxLinks), path)
		})
	}
	switch {
	case within(ownFiles) || belongsToServer(path):
		return "it belongs to Forestall"
	case slices.Contains(actedOn, ref.Field) && !(isTrusted(ref.Name) && isTrusted(path)):
		return "a workload could replace it"
	case !within(secretDirs) && !isOpen(path):
		return "only root or an administrator can read it, and it is outside /etc/forestall"
	}
	return ""
}

// access describes a file or directory.
type access struct {
	mode     fs.FileMode
	uid, gid string
}

// accessAlong returns the access of each existing part of path, beginning with the last.
func accessAlong(path string) (all []access) {
	for path = filepath.Clean(path); ; path = filepath.Dir(path) {
		if info, err := os.Lstat(path); err == nil {
			st := info.Sys().(*syscall.Stat_t)
			all = append(all, access{info.Mode(), strconv.Itoa(int(st.Uid)), strconv.Itoa(int(st.Gid))})
		}
		if path == filepath.Dir(path) {
			return all
		}
	}
}

// grants reports whether some user that a spec may name has one of the permissions, which are given as those of others.
func (a access) grants(permissions fs.FileMode) bool {
	return a.mode&permissions != 0 || !isPrivileged(a.uid) || a.mode&(permissions<<3) != 0 && !isPrivilegedGroup(a.gid)
}

// isOpen reports whether a user that a spec may name can read a path without links anyway.
func isOpen(path string) bool {
	const read, search = 0o4, 0o1
	return !slices.ContainsFunc(accessAlong(path), func(a access) bool {
		return a.mode&fs.ModeSocket == 0 && (a.mode.IsDir() && !a.grants(search) || !a.mode.IsDir() && !a.grants(read))
	})
}

// isTrusted reports whether no user that a spec may name can change where path leads, or its content.
func isTrusted(path string) bool {
	const write = 0o2
	return !slices.ContainsFunc(accessAlong(path), func(a access) bool {
		if a.mode&(fs.ModeSticky|fs.ModeSymlink) != 0 { // only the owner of an entry can replace it
			return !isPrivileged(a.uid)
		}
		return a.grants(write)
	})
}

// belongsToServer reports whether a file is private to the server's user or group.
func belongsToServer(path string) bool {
	info, err := os.Stat(path)
	if err != nil || info.Mode()&0o004 != 0 {
		return false
	}
	st := info.Sys().(*syscall.Stat_t)
	uid, gid := ownIDs()
	return strconv.Itoa(int(st.Uid)) == uid || strconv.Itoa(int(st.Gid)) == gid
}

// PermitTarget checks the file that opening path has led to.
func (p Policy) PermitTarget(path, target string) error {
	if target == filepath.Clean(path) || !p.Restricts() || isTrusted(path) && isTrusted(target) {
		return nil
	}
	return p.PermitFile("the target of "+path, target)
}
