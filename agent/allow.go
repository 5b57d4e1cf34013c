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
	"github.com/forestall/forestall/internal/specref"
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
}

// rootWorkloads reports whether workloads run as root by default.
func (c Config) rootWorkloads() bool { return c.WorkloadUser == "" && os.Geteuid() == 0 }

func (c Config) restricts() bool {
	return c.WorkloadUser != "" || c.Allow.Programs != nil || c.Allow.Users != nil || c.Allow.Files != nil || c.Allow.Units != nil
}

// restrict applies workload_user to a spec. If the spec names something that this node
// forbids, it returns an error and a spec in which those fields are unusable.
func (c Config) restrict(spec forestall.GroupSpec) (forestall.GroupSpec, error) {
	if !c.restricts() {
		return spec, nil
	}
	spec = specref.WithUser(spec, c.WorkloadUser)
	var errs []error
	for _, ref := range specref.Refs(spec) {
		if spec.Process != nil && ref.Field == "process.command" {
			ref.Name = strings.ReplaceAll(ref.Name, "${artifact}", spec.Process.Artifact)
		}
		if err := c.permit(ref); err != nil {
			spec, errs = specref.Disable(spec, ref.Field), append(errs, err)
		}
	}
	return spec, errors.Join(errs...)
}

// permitProbe returns an error if a probe would use something that this node forbids.
func (c Config) permitProbe(p probing) error {
	p.Spec.Probes = []forestall.ProbeSpec{p.Probe}
	for _, ref := range specref.Refs(p.Spec) {
		if err := c.permit(ref); err != nil && specref.UsedByProbes(ref.Field) {
			return err
		}
	}
	return nil
}

// restrictRoute removes the files that this node forbids. The route must still be
// applied, or clients would stay with a former primary.
func (a *Agent) restrictRoute(r forestall.Route) forestall.Route {
	l := &r.Listen
	for field, path := range map[string]*string{"pass_file": &l.PassFile, "cert_file": &l.CertFile, "key_file": &l.KeyFile, "backend_ca_file": &l.BackendCAFile} {
		if *path == "" {
			continue
		}
		if err := a.cfg.permit(specref.Ref{Kind: specref.File, Field: "listen." + field, Name: *path}); err != nil {
			*path = ""
			a.log.Error("the router ignores a file", "group", r.Group, "err", err)
		}
	}
	return r
}

func (c Config) permit(ref specref.Ref) error {
	switch {
	case !c.restricts():
	case ref.Kind == specref.File && holdsClusterKeys(ref.Name):
		return fmt.Errorf("%s: %w: %s is one of the cluster's keys; use another file", ref.Field, forestall.ErrRefused, ref.Name)
	case !c.allows(ref.Kind, ref.Name):
		return fmt.Errorf("%s: %w: node %s does not allow the %s %s; change the spec, or add it to allow.%[4]ss in that node's agent configuration", ref.Field, forestall.ErrRefused, c.Node, ref.Kind, ref.Name)
	}
	return nil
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
	if !filepath.IsAbs(name) || strings.Contains(name, "$") || slices.Contains(strings.Split(name, "/"), "..") {
		return false // the final path is unknown
	}
	for name = filepath.Clean(name); name != "/" && !matches(name); {
		name = filepath.Dir(name)
	}
	return matches(name)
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
func (a *Agent) usable(as Assigned) Assigned {
	if declared := as.Spec; a.cfg.restricts() {
		as.declared = &declared
		as.Spec, _ = a.runner.Usable(as.Resource.ID, declared) // the reloader reports the error
	}
	return as
}
