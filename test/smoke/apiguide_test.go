//go:build smoke

package smoke

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// fencedBlocks returns the submatches (block, language, content) of a page's code blocks.
func fencedBlocks(t *testing.T, path string) [][]string {
	t.Helper()
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return regexp.MustCompile("(?ms)^```(\\w+)\n(.*?)^```").FindAllStringSubmatch(string(page), -1)
}

// goTool runs the go command without a time limit, because the build cache may be cold.
func goTool(t *testing.T, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go %v: %v", args, err)
	}
	return strings.TrimSpace(string(out))
}

// TestAPIGuide runs the examples of docs/reference/api.md and compares their output with
// the page. The server listens on an address that its initial certificate does not name.
func TestAPIGuide(t *testing.T) {
	t.Parallel()
	r := newGuideRunner(t, tempDir(t))
	listen := strings.Replace(port(t), "127.0.0.1", "127.0.0.2", 1)
	r.exports = fmt.Sprintf("export PATH=%[1]s:$PATH XDG_CONFIG_HOME=%[2]s FORESTALL_ADDR=%[3]s FORESTALL_CACERT=%[2]s/ca.crt FORESTALL_CERT=%[2]s/node.crt FORESTALL_KEY=%[2]s/node.key\n",
		r.bin, r.path("s1", "trust", "operator"), listen)
	r.shell("s1", "forestall-server init -cluster prod -servers s1 -out trust")
	r.write([]string{"s1"}, step{file: "server.yaml", text: "schema: forestall.server/v1\nid: s1\ndata_dir: data\ntls_dir: trust/s1\ngossip: 10.0.0.1:7500\nbootstrap_expect: 1\nlisten: " + listen + "\n"})
	r.daemon([]string{"s1"}, "forestall-server -config server.yaml")
	r.until("a leader", func() bool { return r.try("forestall group list").code == 0 })

	grpcurl := goTool(t, "-C", "../../tools/grpcurl", "tool", "-n", "grpcurl")
	script, want := "PATH="+filepath.Dir(grpcurl)+":$PATH\n", ""
	for _, block := range fencedBlocks(t, "../../docs/reference/api.md") {
		switch block[1] {
		case "sh":
			script += block[2]
		case "text":
			want += block[2]
		case "go":
			if err := os.WriteFile(r.path("example.go"), []byte(block[2]), 0o600); err != nil {
				t.Fatal(err)
			}
			goTool(t, "build", "-o", r.path("you", "example"), r.path("example.go"))
			script += "./example\n"
		}
	}
	got := r.try("%s", script)
	if diff := cmp.Diff(want, got.out); diff != "" || want == "" || got.code != 0 {
		t.Errorf("exit %d: %s\noutput (-page +actual):\n%s", got.code, got.errout, diff)
	}
}
