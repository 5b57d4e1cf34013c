// Package allow checks group specs against a node's allow lists of programs, users, files,
// units and addresses. Package specref finds the values to check.
package allow

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strings"

	"github.com/forestall/forestall/agent/internal/secrets"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/internal/spec/specref"
)

// Lists holds the allow lists, which agent.Allow documents. A nil list allows everything that
// Policy.SafeDefaults does not refuse, and an empty list nothing.
type Lists struct {
	Programs, Users, Files, Units, Listen, Connect []string
	Images, Mounts                                 []string
	Privileged                                     bool
}

// Policy holds the restrictions of one node. The zero value allows everything.
type Policy struct {
	Node         forestall.NodeID
	Address      string // the node's host name or IP address
	WorkloadUser string
	Lists        Lists
	// SafeDefaults refuses what would give a spec root, Forestall's user or its keys, unless a list allows it.
	SafeDefaults bool
	// Secrets is the directory of the generated secrets. Whatever the lists allow, a spec can use
	// those of its own group and no others.
	Secrets secrets.Dir

	group forestall.GroupID // of the spec that is being checked
}

func (l Lists) list(kind string) []string {
	return map[string][]string{
		specref.Program: l.Programs, specref.User: l.Users, specref.File: l.Files, specref.Unit: l.Units,
		specref.Image: l.Images, specref.Mount: l.Mounts,
	}[kind]
}

// Absent returns the keys of the lists that allow everything because they are not set.
func (l Lists) Absent() (keys []string) {
	for i, list := range [][]string{l.Programs, l.Users, l.Files, l.Units, l.Listen, l.Connect} {
		if list == nil {
			keys = append(keys, []string{"programs", "users", "files", "units", "listen", "connect"}[i])
		}
	}
	return keys
}

// Check calls fault for each invalid entry.
func (l Lists) Check(fault func(field, value, remedy string)) {
	for _, kind := range []string{specref.Program, specref.User, specref.File, specref.Unit, specref.Image, specref.Mount} {
		for i, pattern := range l.list(kind) {
			field := fmt.Sprintf("allow.%ss[%d]", kind, i)
			if _, err := filepath.Match(pattern, ""); err != nil || pattern == "" {
				fault(field, pattern, "use a name, or a pattern with *")
			} else if (kind == specref.Program || kind == specref.File || kind == specref.Mount) && !filepath.IsAbs(pattern) {
				fault(field, pattern, "use the absolute path of a file or directory")
			} else if kind == specref.Image && !isRepositoryPattern(pattern) {
				fault(field, pattern, "begin with the registry and omit the tag, as in docker.io/library/nginx or registry.example.com/shop")
			}
		}
	}
	for kind, entries := range [][]string{l.Listen, l.Connect} {
		for i, entry := range entries {
			if _, err := netallow.Parse(entries[i : i+1]); err != nil {
				fault(fmt.Sprintf("allow.%s[%d]", []string{specref.Listen, specref.Connect}[kind], i), entry, err.Error())
			}
		}
	}
}

// Addresses returns the policy that allow.listen and allow.connect define.
func (p Policy) Addresses() netallow.Policy {
	addresses := netallow.Policy{Node: string(p.Node)}
	addresses.Listen, _ = netallow.Parse(p.Lists.Listen) // Check reports invalid entries
	addresses.Connect, _ = netallow.Parse(p.Lists.Connect)
	return addresses
}

// Restricts reports whether the node sets workload_user or any allow list.
func (p Policy) Restricts() bool {
	return p.WorkloadUser != "" || p.Lists.Programs != nil || p.Lists.Users != nil || p.Lists.Files != nil || p.Lists.Units != nil ||
		p.Lists.Listen != nil || p.Lists.Connect != nil || p.Lists.Images != nil || p.Lists.Mounts != nil
}

// Restrict applies workload_user to a spec, and resolves its secrets. If the spec names something that this node
// forbids, it returns an error and a spec in which those fields are unusable.
func (p Policy) Restrict(spec forestall.GroupSpec) (forestall.GroupSpec, error) {
	if !p.Restricts() && p.Secrets == "" && (spec.Process == nil || spec.Process.Image == "") {
		return spec, nil
	}
	spec, p.group = specref.WithUser(p.Resolve(spec), p.WorkloadUser), spec.ID
	var errs []error
	reported := map[string]bool{}
	for _, ref := range specref.Refs(spec, p.Address) {
		if reported[ref.Field] {
			continue
		}
		if err := p.permitIncluded(ref, map[string]bool{}); err != nil {
			spec, errs, reported[ref.Field] = specref.Disable(spec, ref.Field), append(errs, err), true
		}
	}
	return spec, errors.Join(errs...)
}

// permitIncluded checks ref against the allow lists. If ref is a file that includes further
// references, it checks those recursively.
func (p Policy) permitIncluded(ref specref.Ref, read map[string]bool) error {
	if err := p.permit(ref); err != nil || ref.Includes == nil || !filepath.IsAbs(ref.Name) {
		return err
	}
	if l := p.Lists; l.Programs == nil && l.Files == nil && l.Listen == nil && l.Connect == nil {
		return nil
	}
	file := followLinks(ref.Name, maxLinks)
	if read[file] {
		return nil
	}
	read[file] = true
	for _, inner := range ref.Includes() {
		if err := p.permitIncluded(inner, read); err != nil {
			return fmt.Errorf("%w (included from %s)", err, ref.Name)
		}
	}
	return nil
}

// PermitProbe returns an error if a probe would use something that this node forbids.
// Its destination is checked each time it connects.
func (p Policy) PermitProbe(spec forestall.GroupSpec, probe forestall.ProbeSpec) error {
	spec.Probes, p.group = []forestall.ProbeSpec{probe}, spec.ID
	spec = p.Resolve(spec)
	for _, ref := range specref.Refs(spec, p.Address) {
		if ref.Kind == specref.Connect || !specref.UsedByProbes(ref.Field) {
			continue
		}
		if err := p.permit(ref); err != nil {
			return err
		}
	}
	return nil
}

// PermitFile returns an error if this node forbids the path that a spec field leads to.
func (p Policy) PermitFile(field, path string) error {
	return p.permit(specref.Ref{Kind: specref.File, Field: field, Name: path})
}

// PermitDomain returns an error if the XML of a libvirt domain uses something that this
// node forbids.
func (p Policy) PermitDomain(field, xml string) error {
	if !p.Restricts() {
		return nil
	}
	p.SafeDefaults = false // with them, an administrator has written the template
	refs, err := specref.DomainRefs(field, xml)
	if err != nil {
		return fmt.Errorf("%s: the template is not valid domain XML: %w", field, err)
	}
	for _, ref := range refs {
		err = errors.Join(err, p.permit(ref))
	}
	return err
}

func (p Policy) permit(ref specref.Ref) error {
	if owner, isSecret := p.secretOwner(ref); isSecret {
		return p.permitSecret(ref, owner)
	}
	switch {
	case ref.Kind == specref.Image, ref.Kind == specref.Mount, ref.Kind == specref.Privileged:
		return p.permitContainer(ref)
	case !p.Restricts():
	case ref.Kind == specref.Listen, ref.Kind == specref.Connect:
		return p.permitAddress(ref)
	case ref.Kind == specref.File && holdsClusterKeys(ref.Name):
		return fmt.Errorf("%s: %w: %s is one of the cluster's keys; use another file", ref.Field, forestall.ErrRefused, ref.Name)
	case !p.allows(ref.Kind, ref.Name):
		return fmt.Errorf("%s: %w: node %s does not allow the %s %s; %s", ref.Field, forestall.ErrRefused, p.Node, ref.Kind, ref.Name, remedy(ref))
	}
	if why := p.refusedByDefault(ref); why != "" {
		return fmt.Errorf("%s: %w: node %s does not allow the %s %s, because %s; %s", ref.Field, forestall.ErrRefused, p.Node, ref.Kind, ref.Name, why, remedy(ref))
	}
	return nil
}

func remedy(ref specref.Ref) string {
	add := fmt.Sprintf("add it to allow.%ss in that node's agent configuration", ref.Kind)
	switch isPath := ref.Kind == specref.File || ref.Kind == specref.Mount || ref.Kind == specref.Program && strings.Contains(ref.Name, "/"); {
	case isPath && !isFinalPath(ref.Name):
		return fmt.Sprintf("use an absolute path, without .. or variables, that allow.%ss lists", ref.Kind)
	case isPath && followLinks(ref.Name, maxLinks) != filepath.Clean(ref.Name):
		return fmt.Sprintf("change the spec, or %s, together with its target %s", add, followLinks(ref.Name, maxLinks))
	}
	return "change the spec, or " + add
}

func (p Policy) permitAddress(ref specref.Ref) error {
	policy := p.Addresses()
	list, refusal := policy.Connect, policy.ConnectError
	if ref.Kind == specref.Listen {
		list, refusal = policy.Listen, policy.ListenError
	}
	if list.Permits(ref.Name) || !ref.Final && list.MayPermit(ref.Name) {
		return nil
	}
	return fmt.Errorf("%s: %w: %w", ref.Field, forestall.ErrRefused, refusal(ref.Name))
}

func (p Policy) allows(kind, name string) bool {
	patterns := p.Lists.list(kind)
	matches := func(name string) bool {
		return slices.ContainsFunc(patterns, func(pattern string) bool {
			ok, _ := filepath.Match(filepath.Clean(pattern), name)
			return ok
		})
	}
	switch {
	case kind == specref.User && p.WorkloadUser != "" && isRoot(name):
		return slices.Contains(patterns, name)
	case patterns == nil, kind == specref.User && name == p.WorkloadUser:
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
	return name == "root" || name != "" && strings.Trim(name, "0") == "" || err == nil && u.Uid == "0"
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
