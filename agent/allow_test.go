package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/spec/conf"
)

func TestAgentConfigurationRestrictsSpecs(t *testing.T) {
	dir := t.TempDir()
	if err := errors.Join(os.WriteFile(filepath.Join(dir, "node.key"), nil, 0o600), os.Symlink("node.key", filepath.Join(dir, "link"))); err != nil {
		t.Fatal(err)
	}
	const strict = "workload_user: nobody\nallow: {programs: [/opt/shop/, /usr/lib/check_*], users: ['*'], files: [/etc/shop], units: [shop.service]}"
	for _, c := range []struct{ config, spec, forbidden string }{
		{"slots: 1", `{"process": {"command": ["sh"], "os_user": "root"}}`, ""},
		{"workload_user: nobody", `{"process": {"os_user": "root"}}`, "process.os_user"},
		{"workload_user: nobody\nallow: {users: [root]}", `{"process": {"os_user": "root"}}`, ""},
		{"workload_user: nobody", `{"process": {"env_file": "` + dir + `/link"}}`, "process.env_file"},
		{"allow: {programs: []}", `{"process": {"command": ["/opt/shop/run"]}}`, "process.command"},
		{strict, `{"process": {"command": ["${artifact}/run"], "artifact": "/opt/shop/1.4", "env_file": "/etc/shop/env"}, "probes": [{"command": ["/usr/lib/check_tcp"]}]}`, ""},
		{strict, `{"process": {"command": ["/opt/shop/${artifact}"], "artifact": "../../bin/sh"}}`, "process.command"},
		{strict, `{"process": {"command": ["/opt/shopping/run"]}}`, "process.command"},
		{strict, `{"process": {"command": ["sh"]}}`, "process.command"},
		{strict, `{"process": {"os_user": "root"}}`, "process.os_user"},
		{strict, `{"process": {"env": {"LD_PRELOAD": "/tmp/x.so"}}}`, "process.env.LD_PRELOAD"},
		{strict, `{"probes": [{"command": ["/bin/sh"]}]}`, "probes[0].command"},
		{strict, `{"probes": [{"options": {"password_file": "/etc/other"}}]}`, "probes[0].options.password_file"},
		{strict, `{"postgres": {"password_command": ["/bin/cat"]}}`, "postgres.password_command"},
		{strict, `{"postgres": {"settings": {"Archive_Command": "true"}}}`, "postgres.settings.Archive_Command"},
		{strict, `{"redis": {"users": [{"password_file": "/etc/other"}]}}`, "redis.users[0].password_file"},
		{strict, `{"external": {"activate": ["/bin/sh"]}}`, "external.activate"},
		{strict, `{"systemd": {"units": [{"name": "shop"}, {"name": "ssh"}]}}`, "systemd.units[1].name"},
		{strict, `{"libvirt": {"image": "/srv/other.img"}}`, "libvirt.image"},
		{strict, `{"libvirt": {"uri": "qemu+unix:///system?socket=/run/other.sock"}}`, "libvirt.uri"},
		{strict, `{"libvirt": {"migration": {"uri": "qemu+ssh://${host}/system?keyfile=/etc/other"}}}`, "libvirt.migration.uri"},
	} {
		var cfg Config
		var spec forestall.GroupSpec
		if err := errors.Join(conf.Decode("agent.yaml", []byte(c.config), &cfg), json.Unmarshal([]byte(c.spec), &spec)); err != nil {
			t.Fatal(err)
		}
		got, err := cfg.allowPolicy().Restrict(spec)
		if (err == nil) != (c.forbidden == "") || !strings.HasPrefix(fmt.Sprint(err), c.forbidden) {
			t.Errorf("%s: got %v, want %q to be forbidden", c.spec, err, c.forbidden)
		}
		if _, err := cfg.allowPolicy().Restrict(got); err != nil && !strings.Contains(err.Error(), "not-allowed") {
			t.Errorf("%s: the result still has the forbidden value: %v", c.spec, err)
		}
		if spec.Process != nil && spec.Process.OSUser == "" && got.Process.OSUser != cfg.WorkloadUser {
			t.Errorf("%s: runs as %q", c.spec, got.Process.OSUser)
		}
	}
}

func TestInvalidAddressEntriesAreReported(t *testing.T) {
	err := Config{Allow: Allow{Listen: []string{"*:80", "80"}, Connect: []string{"10.0.*:80"}}}.Check()
	if text := fmt.Sprint(err); !strings.Contains(text, "allow.listen[1]") || !strings.Contains(text, "allow.connect[0]") || strings.Contains(text, "allow.listen[0]") {
		t.Error(err)
	}
}
