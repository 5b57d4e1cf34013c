package agent

import (
	"os"

	"github.com/forestall/forestall/agent/internal/allow"
	"github.com/forestall/forestall/internal/net/netallow"
)

// Allow restricts what group specs may name on a node. An absent list allows everything,
// and an empty list nothing. In each entry, * matches any text except a slash.
type Allow struct {
	// Programs lists programs, and directories that contain them. Default: all programs.
	Programs []string `json:"programs,omitzero"`
	// Users lists the users that specs may name besides workload_user. Root must be listed
	// by name. Default: all users, except root if workload_user is set.
	Users []string `json:"users,omitzero"`
	// Files lists files, and directories that contain them, such as password files and
	// disk images. Default: all files.
	Files []string `json:"files,omitzero"`
	// Units lists systemd units and existing libvirt domains. Default: all of them.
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
	// change as root. Default: none if workload_user or any list is set, and otherwise all.
	Mounts []string `json:"mounts,omitzero"`
	// Privileged lets specs run privileged containers, which makes their authors root on this
	// node. Default: false.
	Privileged bool `json:"privileged,omitempty"`
}

// rootWorkloads reports whether workloads run as root by default.
func (c Config) rootWorkloads() bool { return c.WorkloadUser == "" && os.Geteuid() == 0 }

func (c Config) allowPolicy() allow.Policy {
	return allow.Policy{Node: c.Node, Address: c.Address, WorkloadUser: c.WorkloadUser, Lists: allow.Lists(c.Allow), Secrets: c.secretsDir()}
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
