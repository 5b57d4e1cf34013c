package agent

import (
	"cmp"
	"os"

	"github.com/forestall/forestall/agent/internal/allow"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/netallow"
)

// Allow restricts what group specs may name on a node. An absent list has the default of its
// field, and an empty list allows nothing. In each entry, * matches any text except a slash.
type Allow struct {
	// Programs lists programs, and directories that contain them. Default: all programs.
	Programs []string `json:"programs,omitzero"`
	// Users lists the users that specs may name besides workload_user. Root must be listed
	// by name. Default: all users except root, forestall and those who can become root or have
	// a login to a cluster.
	Users []string `json:"users,omitzero"`
	// Files lists files, and directories that contain them, such as password files and
	// disk images. Default: the files that an allowed user can read, and those in /etc/forestall
	// and /var/lib/libvirt/images, except Forestall's own.
	Files []string `json:"files,omitzero"`
	// Units lists systemd units and existing libvirt domains. Default: all except the units of
	// Forestall and of the host, such as SSH and the firewall.
	Units []string `json:"units,omitzero"`
	// Listen lists the HOST:PORT addresses on which the router and workloads may listen.
	// HOST is an IP address, a CIDR range, a name or *, and PORT is a number, a range or *.
	// Default: all addresses.
	Listen []string `json:"listen,omitzero"`
	// Connect lists, in the same form, the destinations of the router, probes, polls and
	// queries. Include the nodes that run this node's groups. Default: all addresses.
	Connect []string `json:"connect,omitzero"`
	// Images lists image repositories, and registries or paths that contain them, such as
	// docker.io/library/nginx or registry.example.com. Default: all images, or none if programs is set.
	Images []string `json:"images,omitzero"`
	// Mounts lists the paths, and directories that contain them, that containers may mount and
	// change as root. Default: none.
	Mounts []string `json:"mounts,omitzero"`
	// Privileged lets specs run privileged containers, which makes their authors root on this
	// node. Default: false.
	Privileged bool `json:"privileged,omitempty"`
}

// rootWorkloads reports whether workloads run as root by default.
func (c Config) rootWorkloads() bool {
	return os.Geteuid() == 0 && cmp.Or(c.allowPolicy().WorkloadUser, rootUser) == rootUser
}

const rootUser = "root"

func (c Config) allowPolicy() allow.Policy {
	if c.Defaults != nil && c.Defaults.Enforced() {
		return c.safePolicy()
	}
	p := allow.Policy{Node: c.Node, Address: c.Address, WorkloadUser: c.WorkloadUser, Lists: allow.Lists(c.Allow), Secrets: c.secretsDir()}
	if p.WorkloadUser == rootUser && c.Allow.Users == nil {
		p.WorkloadUser = ""
	}
	return p
}

// safePolicy returns the policy that the node has once c.Defaults are enforced.
func (c Config) safePolicy() allow.Policy {
	defaults := c.Defaults
	c.Defaults = nil
	p := c.allowPolicy()
	if defaults != nil && c.WorkloadUser != rootUser { // root could read everything anyway
		p.WorkloadUser, p.SafeDefaults = cmp.Or(c.WorkloadUser, defaults.User), true
	}
	return p
}

func (c Config) restrict(spec forestall.GroupSpec) (forestall.GroupSpec, error) {
	return c.allowPolicy().Restrict(spec)
}

func (c Config) permitProbe(spec forestall.GroupSpec, probe forestall.ProbeSpec) error {
	return c.allowPolicy().PermitProbe(spec, probe)
}

// DefaultUser returns the user of the workloads whose spec names none, or "" for the agent's own.
func (c Config) DefaultUser() string { return c.allowPolicy().WorkloadUser }

// PermitTarget returns an error if this node forbids the file to which the links in path have led.
func (c Config) PermitTarget(path, target string) error {
	return c.allowPolicy().PermitTarget(path, target)
}

// Addresses returns the policy that allow.listen and allow.connect define.
func (c Config) Addresses() netallow.Policy { return c.allowPolicy().Addresses() }

// PermitFile returns an error if this node forbids the path that a spec field leads to.
func (c Config) PermitFile(field, path string) error { return c.allowPolicy().PermitFile(field, path) }

// PermitDomain returns an error if the XML of a libvirt domain uses something that this
// node forbids.
func (c Config) PermitDomain(field, xml string) error {
	return c.allowPolicy().PermitDomain(field, xml)
}
