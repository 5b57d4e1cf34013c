package allow

import (
	"errors"
	"os"
	"os/user"
	"strconv"
	"strings"
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/file/textfile"
	"github.com/forestall/forestall/internal/testkit/need"
	"github.com/forestall/forestall/internal/testkit/testdir"
)

// hostFiles returns a directory with files of root and of the user nobody.
func hostFiles(t *testing.T) string {
	need.Root(t, "to own files as another user")
	dir := testdir.New(t, "allow")
	writeFiles(t, map[string]string{
		dir + "/private": "A=1", dir + "/public": "A=1", dir + "/closed/public": "A=1", dir + "/app/own": "A=1", dir + "/app/link": "->../private",
	})
	u, err := user.Lookup("nobody")
	if err != nil {
		t.Fatal(err)
	}
	uid, _ := strconv.Atoi(u.Uid)
	if err := errors.Join(os.Chmod(dir, 0o755), os.Chmod(dir+"/public", 0o644), os.Chmod(dir+"/closed/public", 0o644),
		os.Chown(dir+"/app", uid, -1), os.Chown(dir+"/app/own", uid, -1)); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestDefaultsGiveNeitherRootNorForestallsUserNorItsKeys(t *testing.T) {
	dir := hostFiles(t)
	process := func(p forestall.ProcessSpec) forestall.GroupSpec { return forestall.GroupSpec{Process: &p} }
	unit := func(name string) forestall.GroupSpec {
		return forestall.GroupSpec{Systemd: &forestall.SystemdSpec{Units: []forestall.SystemdUnit{{Name: name}}}}
	}
	template := func(path string) forestall.GroupSpec {
		return forestall.GroupSpec{Libvirt: &forestall.LibvirtSpec{Template: path}}
	}
	for name, c := range map[string]struct {
		spec    forestall.GroupSpec
		refusal string
	}{
		"an ordinary user":       {process(forestall.ProcessSpec{OSUser: "daemon"}), ""},
		"root":                   {process(forestall.ProcessSpec{OSUser: "root"}), "the user root"},
		"the server's user":      {process(forestall.ProcessSpec{OSUser: "forestall"}), "the user forestall"},
		"a public file":          {process(forestall.ProcessSpec{EnvFile: dir + "/public"}), ""},
		"a workload's file":      {process(forestall.ProcessSpec{EnvFile: dir + "/app/own"}), ""},
		"a file for specs":       {process(forestall.ProcessSpec{EnvFile: "/etc/forestall/shop.env"}), ""},
		"root's file":            {process(forestall.ProcessSpec{EnvFile: dir + "/private"}), "only root"},
		"a link to it":           {process(forestall.ProcessSpec{EnvFile: dir + "/app/link"}), "only root"},
		"a detour to it":         {process(forestall.ProcessSpec{EnvFile: dir + "/app/../private"}), "only root"},
		"root's directory":       {process(forestall.ProcessSpec{EnvFile: dir + "/closed/public"}), "only root"},
		"the server's variables": {process(forestall.ProcessSpec{EnvFile: "/etc/forestall/server.env"}), "belongs to Forestall"},
		"a key":                  {process(forestall.ProcessSpec{EnvFile: "/etc/forestall/tls/ca.key"}), "Forestall"},
		"an ordinary unit":       {unit("nginx"), ""},
		"the server's unit":      {unit("forestall-server.service"), "belongs to Forestall"},
		"a root shell":           {unit("debug-shell"), "to the host"},
		"root's template":        {template(dir + "/public"), ""},
		"a workload's template":  {template(dir + "/app/own"), "could replace it"},
	} {
		t.Run(name, func(t *testing.T) {
			before := Policy{Node: "a", WorkloadUser: "nobody"}
			policy := before
			policy.SafeDefaults = true
			_, err := policy.Restrict(c.spec)
			if (err == nil) != (c.refusal == "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
				t.Errorf("got %v, want %q", err, c.refusal)
			}
			if _, old := before.Restrict(c.spec); old == nil && (before.Dependency(policy, c.spec, true) == nil) != (err == nil) {
				t.Errorf("the dependency on the former defaults is %v", before.Dependency(policy, c.spec, true))
			}
		})
	}
	listed := Policy{WorkloadUser: "nobody", SafeDefaults: true, Lists: Lists{Files: []string{dir + "/private"}}}
	if err := listed.PermitFile("process.env_file", dir+"/private"); err != nil {
		t.Error(err)
	}
}

func TestOnlyProgramsWithoutAUserDependOnRoot(t *testing.T) {
	next := Policy{WorkloadUser: "nobody", SafeDefaults: true}
	service := forestall.GroupSpec{Driver: "process", Process: &forestall.ProcessSpec{Command: []string{"/bin/shop"}}}
	withUser := forestall.GroupSpec{Driver: "process", Process: &forestall.ProcessSpec{Command: []string{"/bin/shop"}, OSUser: "daemon"}}
	probed := withUser
	probed.Probes = []forestall.ProbeSpec{{Name: "check", Type: "exec", Command: []string{"/bin/true"}}}
	for i, c := range []struct {
		spec            forestall.GroupSpec
		hosted, depends bool
	}{{service, true, true}, {service, false, false}, {withUser, true, false}, {probed, false, true}} {
		if err := (Policy{}).Dependency(next, c.spec, c.hosted); (err != nil) != c.depends {
			t.Errorf("case %d: %v", i, err)
		}
	}
}

func TestLinkThatAppearsAfterTheCheckIsNotRead(t *testing.T) {
	dir, policy := hostFiles(t), Policy{WorkloadUser: "nobody", SafeDefaults: true}
	textfile.SetGuard(policy.PermitTarget)
	defer textfile.SetGuard(Policy{}.PermitTarget)
	path := dir + "/app/own"
	if err := errors.Join(policy.PermitFile("process.env_file", path), os.Rename(dir+"/app/link", path), os.Symlink("private", dir+"/roots-link")); err != nil {
		t.Fatal(err)
	}
	if text, err := textfile.ReadSecret(path); !errors.Is(err, forestall.ErrRefused) {
		t.Errorf("read %q, %v", text, err)
	}
	if _, err := textfile.ReadSecret(dir + "/roots-link"); err != nil {
		t.Errorf("a link that only root can change: %v", err)
	}
}
