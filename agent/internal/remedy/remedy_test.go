package remedy

import (
	"os"
	"strings"
	"testing"
)

func TestRemedyCommandKeepsEndOfOutputAndHidesEnvironment(t *testing.T) {
	t.Setenv("FORESTALL_JOIN_TOKEN", "secret")
	out, err := Run(t.Context(), []string{"/bin/sh", "-c", `seq 5000; echo "token:$FORESTALL_JOIN_TOKEN" >&2; exit 3`}, "")
	if err == nil || len(out) != maxOutput || !strings.HasSuffix(out, "5000\ntoken:\n") {
		t.Errorf("got %v and %d bytes: %.40q", err, len(out), out[max(0, len(out)-40):])
	}
	out, err = Run(t.Context(), []string{"id", "-un"}, "nobody")
	if root := os.Geteuid() == 0; root && out != "nobody\n" || !root && err == nil {
		t.Errorf("as nobody: %q, %v", out, err)
	}
}
