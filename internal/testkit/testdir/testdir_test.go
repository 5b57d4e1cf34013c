package testdir

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestDirectoryIsKeptOnlyAfterFailure(t *testing.T) {
	const child = "FORESTALL_TEST_OUTCOME"
	outcomes := map[string]func(){
		"pass":            func() {},
		"fail":            t.FailNow,
		"fail in cleanup": func() { t.Cleanup(t.Fail) },
		"panic":           func() { panic("deliberate") },
	}
	if end := outcomes[os.Getenv(child)]; end != nil {
		if err := os.WriteFile(filepath.Join(New(t, "example"), "s1.log"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		end()
		return
	}
	for outcome := range outcomes {
		tmp := t.TempDir()
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), child+"="+outcome, "TMPDIR="+tmp)
		out, err := cmd.CombinedOutput()
		if outcome == "pass" {
			if left, _ := filepath.Glob(filepath.Join(tmp, "*")); err != nil || len(left) > 0 {
				t.Errorf("a passing test returned %v and left %q:\n%s", err, left, out)
			}
			continue
		}
		logs, _ := filepath.Glob(filepath.Join(tmp, "*", "s1.log"))
		if len(logs) != 1 || !strings.Contains(string(out), "logs are kept in "+filepath.Dir(logs[0])) {
			t.Errorf("%s: kept %q, want one log and its directory in the output:\n%s", outcome, logs, out)
		}
	}
}
