//go:build smoke

package containers

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// guideBlock matches a spec or a command.
var guideBlock = regexp.MustCompile("(?s)```yaml\n(.*?)```|\n    forestall ([^\n]*)")

func TestContainersGuide(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/guides/containers.md")
	check(t, err)
	s := startSite(t, "docker", "workload_user: nobody\n")
	spec := filepath.Join(s.shared, "shop.yaml")
	for tag, workers := range map[string]string{"1.3": "13", "1.4": "14"} {
		s.registry.push("shop", tag, object{"Entrypoint": []string{"/shop", "serve", "-listen", ":8000", "-workers", workers}, "ExposedPorts": object{"8000/tcp": object{}}})
	}
	text := strings.NewReplacer("registry.example.com", registryAddress, "shop.yaml", spec).Replace(string(page))
	for _, block := range guideBlock.FindAllStringSubmatch(text, -1) {
		if block[1] != "" {
			check(t, os.WriteFile(spec, []byte(block[1]), 0o600))
		} else {
			s.run(append(strings.Fields(block[2]), "--yes")...)
		}
	}
	if len(s.nodes["east"].running("/shop .* -workers 14 -data /data")) == 0 {
		t.Error("the new image does not run with the spec's arguments")
	}
}
