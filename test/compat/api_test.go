package compat

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/forestall/forestall"

// tolerated matches the apidiff reports that do not break users.
var tolerated = []*regexp.Regexp{
	// These constants identify the current version, so their values must change.
	regexp.MustCompile(`^- \./server/scheduler\.Version: value changed `),
	regexp.MustCompile(`^- \./server/fsm\.Newest: value changed `),
	// This constant is the wording of an error message.
	regexp.MustCompile(`^- RedisNoSync: value changed `),
	// A new RPC adds a method to the generated interfaces. gRPC requires servers to
	// embed the Unimplemented type, and clients come from the generated constructor.
	regexp.MustCompile(`^- \./api/forestallpb\.(ControlPlane|Enrollment|AgentLink|AgentPeer)(Client|Server)\.\w+: added$`),
}

func TestReleasedGoAPI(t *testing.T) {
	released, current := trees(t)
	apidiff := strings.TrimSpace(output(t, current, "go", "tool", "-modfile=tools/apidiff/go.mod", "-n", "apidiff"))
	exported := filepath.Join(t.TempDir(), "released.api")
	output(t, released, apidiff, "-m", "-w", exported, module)
	aliases := exportedAliases(t, current)
	checkMovedTypes(t, apidiff, released, current, aliases)
	for line := range strings.Lines(output(t, current, apidiff, "-m", "-incompatible", exported, module)) {
		line = strings.TrimSpace(line)
		if onlyRenames(line, aliases) || slices.ContainsFunc(tolerated, func(r *regexp.Regexp) bool { return r.MatchString(line) }) {
			t.Logf("tolerated: %s", line)
		} else {
			t.Errorf("incompatible change: %s", line)
		}
	}
}

func TestReleasedProtobuf(t *testing.T) {
	released, current := trees(t)
	output(t, current, "tools/node_modules/.bin/buf", "breaking", "--against", released)
}

// trees returns the root directories of the release and of this checkout.
func trees(t *testing.T) (released, current string) {
	t.Helper()
	if released = os.Getenv("FORESTALL_RELEASE"); released == "" {
		t.Skip("needs a build of the last release: run make compat")
	}
	current, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	return released, current
}

// output runs a command in dir and returns its standard output. The test fails if the
// command does.
func output(t *testing.T, dir, program string, args ...string) string {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir, cmd.Stderr = dir, &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, out, &stderr)
	}
	return string(out)
}
