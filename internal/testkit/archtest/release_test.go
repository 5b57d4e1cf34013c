package archtest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/forestall/forestall/internal/testkit/need"
)

// fakeGo answers like a go command for which the module proxy lists 1.26.12 and $LATEST.
const fakeGo = `#!/bin/sh
case "$*" in
"env GOVERSION") echo "$INSTALLED" ;;
*go@1.26) echo 1.26.12 ;;
*go@latest) test -n "$LATEST" && echo "$LATEST" ;;
*) exit 1 ;;
esac
`

func TestReleaseRefusesOutdatedGoAndDirtyTree(t *testing.T) {
	need.Program(t, "git")
	script, err := filepath.Abs(filepath.Join(root, "tools/package/check-release.sh"))
	if err != nil {
		t.Fatal(err)
	}
	bin := t.TempDir()
	if err := os.WriteFile(filepath.Join(bin, "go"), []byte(fakeGo), 0o755); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ installed, latest, before, want string }{
		{"go1.26.12", "1.27.5", "true", ""},
		{"go1.26.8", "1.27.5", "true", "GOTOOLCHAIN=go1.26.12 make release"},
		{"go1.26.12", "1.28.0", "true", "no longer gets security fixes"},
		{"go1.27rc1", "1.26.12", "true", "not a stable release"},
		{"go1.26.12", "", "true", "cannot list the Go releases"},
		{"go1.26.12", "1.27.5", "touch new.go", "new.go"},
	} {
		cmd := exec.Command("sh", "-c", "git init -q && "+c.before+` && "$0"`, script)
		cmd.Dir, cmd.Env = t.TempDir(), []string{"PATH=" + bin + ":" + os.Getenv("PATH"), "INSTALLED=" + c.installed, "LATEST=" + c.latest}
		if out, err := cmd.CombinedOutput(); (err == nil) != (c.want == "") || !strings.Contains(string(out), c.want) {
			t.Errorf("%+v: got %v: %s", c, err, out)
		}
	}
}

func TestPackagesAreNotBuiltWithoutUI(t *testing.T) {
	need.Program(t, "make")
	for _, target := range []string{"package", "release"} {
		cmd := exec.Command("make", "-C", root, "--old-file=build", target, "UI=", "ARCHES=none")
		if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "install Node.js") {
			t.Errorf("make %s: got %v: %s", target, err, out)
		}
	}
}
