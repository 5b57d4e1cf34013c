package allow

import (
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
)

// ownUser runs the server, and owns the CA's key.
const ownUser = "forestall"

// privilegedGroups have members that can become root, read its secrets or change other workloads' disks.
var privilegedGroups = []string{"root", ownUser, "sudo", "wheel", "admin", "shadow", "disk", "docker", "podman", "lxd", "incus-admin", "libvirt", "kvm", "qemu"}

func isPrivilegedGroup(gid string) bool {
	g, err := user.LookupGroupId(gid)
	return gid == "0" || err == nil && slices.Contains(privilegedGroups, g.Name)
}

// isPrivileged reports whether a program that runs as a user could get root or a login to a cluster. name may be
// a numeric ID.
func isPrivileged(name string) bool {
	u, err := user.Lookup(name)
	if _, numeric := strconv.Atoi(name); numeric == nil && err != nil {
		u, err = user.LookupId(name)
	}
	if err != nil {
		return isRoot(name) || name == ownUser
	}
	groups, _ := u.GroupIds() // without them, the user has only its primary group
	return u.Uid == "0" || u.Username == ownUser || slices.ContainsFunc(append(groups, u.Gid), isPrivilegedGroup) || hasLogin(u)
}

// hasLogin reports whether a person keeps a login to a cluster in their home. System accounts do not count,
// because one login as postgres would keep every database on the node from starting.
func hasLogin(u *user.User) bool {
	const firstPerson = 1000
	if uid, _ := strconv.Atoi(u.Uid); uid < firstPerson {
		return false
	}
	_, err := os.Stat(filepath.Join(u.HomeDir, ".config", "forestall"))
	return err == nil
}

// ownIDs returns the user and group ID of ownUser, which are empty if it does not exist.
func ownIDs() (uid, gid string) {
	if u, err := user.Lookup(ownUser); err == nil {
		return u.Uid, u.Gid
	}
	return "", ""
}
