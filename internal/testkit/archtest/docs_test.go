package archtest

import (
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/forestall/forestall/internal/testkit/need"
)

// sourceFiles returns the content of the repository's files that match the patterns, by path.
func sourceFiles(t *testing.T, patterns ...string) map[string]string {
	t.Helper()
	noticeNewFiles(t)
	cmd := exec.CommandContext(t.Context(), "git", append([]string{"ls-files", "--cached", "--others", "--exclude-standard", "--"}, patterns...)...)
	cmd.Dir = root
	out, err := cmd.Output()
	if err != nil {
		need.Missing(t, "needs a Git checkout: %v", err)
	}
	files := map[string]string{}
	for _, name := range strings.Fields(string(out)) {
		if text, err := os.ReadFile(filepath.Join(root, name)); err == nil {
			files[name] = string(text)
		}
	}
	return files
}

// documentedDirectories parses the tree in the architecture page.
func documentedDirectories(page string) (dirs []string) {
	_, tree, _ := strings.Cut(page, "```text\n")
	tree, _, _ = strings.Cut(tree, "```")
	var parents []string
	for line := range strings.Lines(tree) {
		parents = parents[:(len(line)-len(strings.TrimLeft(line, " ")))/2]
		words := strings.Fields(line)
		for _, word := range words {
			if !strings.HasSuffix(word, "/") {
				break
			}
			dirs = append(dirs, path.Join(path.Join(parents...), word))
		}
		parents = append(parents, words[0])
	}
	return dirs
}

func TestArchitecturePageMatchesTree(t *testing.T) {
	const page = "docs/dev/architecture.md"
	dirs := documentedDirectories(sourceFiles(t, page)[page])
	expanded := map[string]bool{}
	for _, dir := range dirs {
		expanded[path.Dir(dir)] = true
		if _, err := os.Stat(filepath.Join(root, dir)); err != nil {
			t.Errorf("%s lists %s, which does not exist", page, dir)
		}
	}
	if len(dirs) == 0 {
		t.Fatalf("%s has no tree", page)
	}
	for file := range sourceFiles(t, "*.go") {
		for dir := path.Dir(file); dir != "."; dir = path.Dir(dir) {
			if expanded[path.Dir(dir)] && !slices.Contains(dirs, dir) {
				t.Errorf("%s does not list %s", page, dir)
				dirs = append(dirs, dir)
			}
		}
	}
}

const testingPage = "docs/dev/testing.md"

var testFunction = regexp.MustCompile(`\b(?:Test|Fuzz|Benchmark)[A-Z]\w+`)

// A renamed test would otherwise leave a stale reference, or a make target that runs nothing.
func TestCitedTestsExist(t *testing.T) {
	var tests []string
	for _, text := range sourceFiles(t, "*_test.go") {
		for line := range strings.Lines(text) {
			if declared, ok := strings.CutPrefix(line, "func "); ok {
				tests = append(tests, testFunction.FindString(declared))
			}
		}
	}
	if cited := testFunction.FindAllString(sourceFiles(t, testingPage)[testingPage], -1); len(cited) < 10 {
		t.Errorf("%s cites only %d tests", testingPage, len(cited))
	}
	selection := regexp.MustCompile(`-(?:run|skip|bench|test\.run) '?([\w^$|()]+)`)
	for file, text := range sourceFiles(t, "*.md", "Makefile", "*.mk", "*.sh") {
		for _, name := range testFunction.FindAllString(text, -1) {
			if rpc := strings.Contains(text, "Notifications."+name); strings.HasSuffix(file, ".md") && !rpc && !slices.Contains(tests, name) {
				t.Errorf("%s cites %s, which does not exist", file, name)
			}
		}
		for _, found := range selection.FindAllStringSubmatch(text, -1) {
			patterns := []string{strings.ReplaceAll(found[1], "$$", "$")}
			if !strings.Contains(patterns[0], "(") {
				patterns = strings.Split(patterns[0], "|")
			}
			for _, pattern := range patterns {
				matcher, err := regexp.Compile(pattern)
				namesTest := err == nil && strings.ToLower(pattern) != pattern
				if namesTest && !slices.ContainsFunc(tests, matcher.MatchString) {
					t.Errorf("%s: %q selects no test", file, pattern)
				}
			}
		}
	}
}
