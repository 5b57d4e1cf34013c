package forestall_test

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestDocumentedTestsExist checks the test names that the testing guide cites.
func TestDocumentedTestsExist(t *testing.T) {
	page, err := os.ReadFile("docs/dev/testing.md")
	if err != nil {
		t.Fatal(err)
	}
	there := map[string]bool{}
	name := regexp.MustCompile(`(?m)^func ((?:Test|Fuzz)\w+)\(`)
	if err := filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path) //nolint:gosec // our own sources
		for _, m := range name.FindAllSubmatch(text, -1) {
			there[string(m[1])] = true
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	named := regexp.MustCompile("`((?:Test|Fuzz)\\w+)`").FindAllSubmatch(page, -1)
	if len(named) < 10 {
		t.Errorf("only %d tests are named", len(named))
	}
	for _, m := range named {
		if !there[string(m[1])] {
			t.Errorf("%s is named and not there", m[1])
		}
	}
}

// TestTheVagrantfileInstallsAsTheManualSays: each line of docs/install.md from the
// certificates to the agents, files too, is in the Vagrantfile, for s1 and for e1.
func TestTheVagrantfileInstallsAsTheManualSays(t *testing.T) {
	page, err := os.ReadFile("docs/install.md")
	if err != nil {
		t.Fatal(err)
	}
	file, err := os.ReadFile("Vagrantfile")
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(page), "\n## 2. ")
	text, _, there := strings.Cut(text, "\n## 6. ")
	if !there {
		t.Fatal("docs/install.md has other sections than it had")
	}
	does := strings.NewReplacer("$NAME", "s1", "$ADDRESS", "10.0.0.1").Replace(string(file)) +
		strings.NewReplacer("$NAME", "e1", "$ADDRESS", "10.0.1.1", "$ENVIRONMENT", "east").Replace(string(file))
	lines := 0
	for line := range strings.Lines(text) {
		command, code := strings.CutPrefix(strings.TrimRight(line, "\n"), "    ")
		if !code || strings.HasPrefix(command, "cgroup") {
			continue
		}
		if lines++; !strings.Contains(does, command) {
			t.Errorf("the manual says, and the Vagrantfile does not: %s", command)
		}
	}
	if lines < 30 {
		t.Errorf("only %d lines of the manual were found", lines)
	}
	for _, check := range [][]string{{"ruby", "-c", "Vagrantfile"}, {"vagrant", "validate", "--ignore-provider"}} {
		if _, err := exec.LookPath(check[0]); err != nil {
			t.Logf("%s is not installed, and did not check it", check[0])
			continue
		}
		if out, err := exec.CommandContext(t.Context(), check[0], check[1:]...).CombinedOutput(); err != nil {
			t.Errorf("%v: %v: %s", check, err, out)
		}
	}
}
