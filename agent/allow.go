package agent

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strings"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/internal/spec/specref"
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
}

func (a Allow) list(kind string) []string {
	return map[string][]string{specref.Program: a.Programs, specref.User: a.Users, specref.File: a.Files, specref.Unit: a.Units}[kind]
}

func (a Allow) check(fault func(field, value, remedy string)) {
	for _, kind := range []string{specref.Program, specref.User, specref.File, specref.Unit} {
		for i, pattern := range a.list(kind) {
			field := fmt.Sprintf("allow.%ss[%d]", kind, i)
			if _, err := filepath.Match(pattern, ""); err != nil || pattern == "" {
				fault(field, pattern, "use a name, or a pattern with *")
			} else if (kind == specref.Program || kind == specref.File) && !filepath.IsAbs(pattern) {
				fault(field, pattern, "use the absolute path of a file or directory")
			}
		}
	}
	for kind, entries := range [][]string{a.Listen, a.Connect} {
		for i, entry := range entries {
			if _, err := netallow.Parse(entries[i : i+1]); err != nil {
				fault(fmt.Sprintf("allow.%s[%d]", []string{specref.Listen, specref.Connect}[kind], i), entry, err.Error())
			}
		}
	}
}

// Addresses returns the policy that allow.listen and allow.connect define.
func (c Config) Addresses() netallow.Policy {
	p := netallow.Policy{Node: string(c.Node)}
	p.Listen, _ = netallow.Parse(c.Allow.Listen) // Check reports invalid entries
	p.Connect, _ = netallow.Parse(c.Allow.Connect)
	return p
}

// rootWorkloads reports whether workloads run as root by default.
func (c Config) rootWorkloads() bool { return c.WorkloadUser == "" && os.Geteuid() == 0 }

func (c Config) restricts() bool {
	return c.WorkloadUser != "" || c.Allow.Programs != nil || c.Allow.Users != nil || c.Allow.Files != nil || c.Allow.Units != nil ||
		c.Allow.Listen != nil || c.Allow.Connect != nil
}

// restrict applies workload_user to a spec. If the spec names something that this node
// forbids, it returns an error and a spec in which those fields are unusable.
func (c Config) restrict(spec forestall.GroupSpec) (forestall.GroupSpec, error) {
	if !c.restricts() {
		return spec, nil
	}
	spec = specref.WithUser(spec, c.WorkloadUser)
	var errs []error
	reported := map[string]bool{}
	for _, ref := range specref.Refs(spec, c.Address) {
		if reported[ref.Field] {
			continue
		}
		if err := c.permitIncluded(ref, map[string]bool{}); err != nil {
			spec, errs, reported[ref.Field] = specref.Disable(spec, ref.Field), append(errs, err), true
		}
	}
	return spec, errors.Join(errs...)
}

// permitIncluded is like permit, and also checks what an included file refers to.
func (c Config) permitIncluded(ref specref.Ref, read map[string]bool) error {
	if err := c.permit(ref); err != nil || ref.Includes == nil || !filepath.IsAbs(ref.Name) {
		return err
	}
	if a := c.Allow; a.Programs == nil && a.Files == nil && a.Listen == nil && a.Connect == nil {
		return nil
	}
	file := followLinks(ref.Name, maxLinks)
	if read[file] {
		return nil
	}
	read[file] = true
	for _, inner := range ref.Includes() {
		if err := c.permitIncluded(inner, read); err != nil {
			return fmt.Errorf("%w (included from %s)", err, ref.Name)
		}
	}
	return nil
}

// permitProbe returns an error if a probe would use something that this node forbids.
// Its destination is checked each time it connects.
func (c Config) permitProbe(p probing) error {
	p.Spec.Probes = []forestall.ProbeSpec{p.Probe}
	for _, ref := range specref.Refs(p.Spec, c.Address) {
		if ref.Kind == specref.Connect || !specref.UsedByProbes(ref.Field) {
			continue
		}
		if err := c.permit(ref); err != nil {
			return err
		}
	}
	return nil
}

// PermitFile returns an error if this node forbids the path that a spec field leads to.
func (c Config) PermitFile(field, path string) error {
	return c.permit(specref.Ref{Kind: specref.File, Field: field, Name: path})
}

// PermitDomain returns an error if the XML of a libvirt domain uses something that this
// node forbids.
func (c Config) PermitDomain(field, xml string) error {
	if !c.restricts() {
		return nil
	}
	refs, err := specref.DomainRefs(field, xml)
	if err != nil {
		return fmt.Errorf("%s: the template is not valid domain XML: %w", field, err)
	}
	for _, ref := range refs {
		err = errors.Join(err, c.permit(ref))
	}
	return err
}

func (c Config) permit(ref specref.Ref) error {
	switch {
	case !c.restricts():
	case ref.Kind == specref.Listen, ref.Kind == specref.Connect:
		return c.permitAddress(ref)
	case ref.Kind == specref.File && holdsClusterKeys(ref.Name):
		return fmt.Errorf("%s: %w: %s is one of the cluster's keys; use another file", ref.Field, forestall.ErrRefused, ref.Name)
	case !c.allows(ref.Kind, ref.Name):
		return fmt.Errorf("%s: %w: node %s does not allow the %s %s; %s", ref.Field, forestall.ErrRefused, c.Node, ref.Kind, ref.Name, remedy(ref))
	}
	return nil
}

func remedy(ref specref.Ref) string {
	add := fmt.Sprintf("add it to allow.%ss in that node's agent configuration", ref.Kind)
	switch isPath := ref.Kind == specref.File || ref.Kind == specref.Program && strings.Contains(ref.Name, "/"); {
	case isPath && !isFinalPath(ref.Name):
		return fmt.Sprintf("use an absolute path, without .. or variables, that allow.%ss lists", ref.Kind)
	case isPath && followLinks(ref.Name, maxLinks) != filepath.Clean(ref.Name):
		return fmt.Sprintf("change the spec, or %s, together with its target %s", add, followLinks(ref.Name, maxLinks))
	}
	return "change the spec, or " + add
}

func (c Config) permitAddress(ref specref.Ref) error {
	policy := c.Addresses()
	list, refusal := policy.Connect, policy.ConnectError
	if ref.Kind == specref.Listen {
		list, refusal = policy.Listen, policy.ListenError
	}
	if list.Permits(ref.Name) || !ref.Final && list.MayPermit(ref.Name) {
		return nil
	}
	return fmt.Errorf("%s: %w: %w", ref.Field, forestall.ErrRefused, refusal(ref.Name))
}

func (c Config) allows(kind, name string) bool {
	patterns := c.Allow.list(kind)
	matches := func(name string) bool {
		return slices.ContainsFunc(patterns, func(p string) bool {
			ok, _ := filepath.Match(filepath.Clean(p), name)
			return ok
		})
	}
	switch {
	case kind == specref.User && c.WorkloadUser != "" && isRoot(name):
		return slices.Contains(patterns, name)
	case patterns == nil, kind == specref.User && name == c.WorkloadUser:
		return true
	case kind == specref.User:
		return matches(name)
	case kind == specref.Unit:
		return matches(name) || matches(name+".service") || matches(strings.TrimSuffix(name, ".service"))
	case kind == specref.Program && !strings.Contains(name, "/"):
		name, _ = exec.LookPath(name)
	}
	return allowsPath(patterns, name)
}

func isRoot(name string) bool {
	u, err := user.Lookup(name)
	return name == "root" || err == nil && u.Uid == "0"
}

// holdsClusterKeys reports whether path is a private file in the TLS directory of an
// agent, a server or a user.
func holdsClusterKeys(path string) bool {
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		path = resolved
	}
	_, err := os.Stat(filepath.Join(filepath.Dir(path), "node.key"))
	return err == nil && slices.Contains([]string{"node.key", "ca.key", "gossip.key", "keyring.json"}, filepath.Base(path))
}

// usable returns as with the spec that this node may use for monitoring.
func (a *Agent) usable(as assignment.Assigned) assignment.Assigned {
	if a.cfg.restricts() {
		spec, _ := a.runner.Usable(as.Resource.ID, as.Spec) // the reloader reports the error
		return as.Restricted(spec)
	}
	return as
}
