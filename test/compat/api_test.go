//go:build smoke

package compat

import (
	"bytes"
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
	regexp.MustCompile(`^- \./server/fsm\.(Newest|Previous): value changed `),
	regexp.MustCompile(`^- (\S*\.)?AgentFeatureVersion: value changed `),
	// This constant is the wording of an error message.
	regexp.MustCompile(`^- RedisNoSync: value changed `),
	// A new RPC adds a method to the generated interfaces. gRPC requires servers to
	// embed the Unimplemented type, and clients come from the generated constructor.
	regexp.MustCompile(`^- \./api/forestallpb\.(ControlPlane|Enrollment|AgentLink|AgentPeer)(Client|Server)\.\w+: added$`),
}

func matchesAny(patterns []*regexp.Regexp, text string) bool {
	return slices.ContainsFunc(patterns, func(r *regexp.Regexp) bool { return r.MatchString(text) })
}

const buf = "tools/node_modules/.bin/buf"

func TestReleasedGoAPI(t *testing.T) {
	t.Parallel()
	current, apidiff := checkout(t), apidiffProgram(t)
	exported := filepath.Join(t.TempDir(), goAPIFile)
	output(t, current, apidiff, "-m", "-w", exported, module)
	aliases := exportedAliases(t, current)
	moves := exportMovedTypes(t, apidiff, current, aliases)
	eachRelease(t, func(t *testing.T, record string) {
		released := filepath.Join(record, goAPIFile)
		reports := slices.Collect(strings.Lines(output(t, current, apidiff, "-m", "-incompatible", released, exported)))
		for _, m := range moves {
			reports = append(reports, m.compare(t, apidiff, released)...)
		}
		for _, report := range reports {
			report = strings.TrimSpace(report)
			if !onlyRenames(report, aliases) && !matchesAny(tolerated, report) {
				t.Errorf("incompatible change: %s", report)
			}
		}
	})
}

func TestReleasedProtobuf(t *testing.T) {
	image := filepath.Join(t.TempDir(), protobufFile)
	output(t, checkout(t), buf, "build", "-o", image)
	eachRelease(t, func(t *testing.T, record string) {
		output(t, checkout(t), buf, "breaking", image, "--against", filepath.Join(record, protobufFile))
	})
}

// checkout returns the root directory of this tree.
func checkout(t *testing.T) string {
	t.Helper()
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	return root
}

func apidiffProgram(t *testing.T) string {
	return strings.TrimSpace(output(t, checkout(t), "go", "tool", "-modfile=tools/apidiff/go.mod", "-n", "apidiff"))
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
