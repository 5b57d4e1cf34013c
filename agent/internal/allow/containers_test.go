package allow

import (
	"os"
	"strings"
	"testing"

	"github.com/forestall/forestall/api/forestall"
)

func TestContainersNeedConsent(t *testing.T) {
	dir := t.TempDir()
	if err := os.Symlink("/etc", dir+"/link"); err != nil {
		t.Fatal(err)
	}
	installed, listed := Policy{WorkloadUser: "nobody"}, Policy{Lists: Lists{Images: []string{"registry.example.com/team"}, Mounts: []string{dir}}}
	const image = "registry.example.com/team/shop:1"
	mounting := func(source string) forestall.ProcessSpec {
		return forestall.ProcessSpec{Image: image, Container: forestall.ContainerSpec{Volumes: []string{source + ":/x"}}}
	}
	privileged := forestall.ProcessSpec{Image: image, Container: forestall.ContainerSpec{Privileged: true}}
	for i, c := range []struct {
		policy  Policy
		process forestall.ProcessSpec
		needs   string
	}{
		{Policy{}, mounting("/"), ""},
		{Policy{}, privileged, "allow.privileged"},
		{Policy{Lists: Lists{Privileged: true}}, privileged, ""},
		{installed, mounting("${data}"), ""},
		{installed, mounting("/etc"), "allow.mounts"},
		{Policy{Lists: Lists{Programs: []string{"/opt"}}}, mounting("${data}"), "allow.images"},
		{listed, mounting(dir + "/new"), ""},
		{listed, mounting(dir + "/link"), "allow.mounts"},
		{listed, forestall.ProcessSpec{Image: "registry.example.com/team-b/shop"}, "allow.images"},
		{listed, forestall.ProcessSpec{Image: image, Artifact: "other"}, "allow.images"},
	} {
		spec, err := c.policy.Restrict(forestall.GroupSpec{Process: &c.process})
		_, unusable := forestall.ParseImage(spec.Process.Image)
		if (err == nil) != (c.needs == "") || (unusable == nil) != (err == nil) || err != nil && !strings.Contains(err.Error(), c.needs) || spec.Process.OSUser != "" {
			t.Errorf("case %d: got %v and %+v, want a refusal that names %q", i, err, spec.Process, c.needs)
		}
	}
}
