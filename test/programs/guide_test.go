//go:build smoke

package programs

import (
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// guideBlock matches a spec, or a command and the output that follows it.
var guideBlock = regexp.MustCompile("(?s)```yaml\n(.*?)```|\n    forestall ([^\n]*)\n(?:\n```text\n(.*?)```)?")

func TestContainersGuide(t *testing.T) {
	page, err := os.ReadFile("../../docs/guides/containers.md")
	check(t, err)
	s, text := startSite(t), string(page)
	text = strings.Replace(text, "protocol: http", "protocol: http, nodes: [router]", 1) // the agents share a host
	for controller, c := range map[string]struct{ flag, series, limit string }{
		"memory": {"--memory=512m,", "memory.cgroup", "512MiB"},
		"pids":   {"--pids-limit=256,", "threads.cgroup", "256"},
	} {
		if strings.Contains(s.shell(t, "cat /sys/fs/cgroup/cgroup.controllers"), controller) {
			text = strings.Replace(text, "```text\n", "```text\n"+c.series+" watched limit "+c.limit+"\n", 1)
		} else {
			t.Logf("%s is not checked, because cgroup v2 has no %s controller on this host", c.series, controller)
			text = strings.Replace(text, c.flag, "", 1)
		}
	}
	var stopClient func()
	for _, block := range guideBlock.FindAllStringSubmatch(text, -1) {
		spec, command, output := block[1], strings.Fields(block[2]), block[3]
		if spec != "" {
			check(t, os.WriteFile(filepath.Join(s.Dir, "shop.yaml"), []byte(spec), 0o600))
			continue
		}
		until(t, "the output has\n"+output, func() bool { return hasLines(s.cli(t, command...), output) })
		if stopClient == nil {
			stopClient = s.startClient(t, http.MethodGet, "http://127.0.0.1:8080/healthz")
		}
	}
	if images := s.shell(t, "podman ps --format '{{.Image}}'"); !strings.Contains(images, "shop:1.4") {
		t.Fatalf("the new image does not run: %q", images)
	}
	stopClient()
	s.cli(t, "group", "delete", "shop", "--stop", "--yes")
	if left := s.shell(t, "podman ps --all --noheading"); left != "" {
		t.Errorf("containers are left:\n%s", left)
	}
}

// hasLines reports whether got has each line of want, apart from "..." and the widths of columns.
func hasLines(got, want string) bool {
	squeeze := func(text string) string { return strings.Join(strings.Fields(text), " ") }
	for line := range strings.Lines(want) {
		if line != "...\n" && !strings.Contains(squeeze(got), squeeze(line)) {
			return false
		}
	}
	return true
}
