package forestall_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestDocumentedTestsExist checks the test names that the manual cites.
func TestDocumentedTestsExist(t *testing.T) {
	page, err := os.ReadFile("docs/dev/testing.md")
	limits, limitsErr := os.ReadFile("docs/limits.md")
	if err != nil || limitsErr != nil {
		t.Fatal(err, limitsErr)
	}
	page = append(page, limits...)
	declared := map[string]bool{}
	name := regexp.MustCompile(`(?m)^func ((?:Test|Fuzz)\w+)\(`)
	if err := filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		for _, m := range name.FindAllSubmatch(text, -1) {
			declared[string(m[1])] = true
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	cited := regexp.MustCompile("`((?:Test|Fuzz)\\w+)`").FindAllSubmatch(page, -1)
	if len(cited) < 10 {
		t.Errorf("the manual cites only %d tests", len(cited))
	}
	for _, m := range cited {
		if !declared[string(m[1])] {
			t.Errorf("the manual cites %s, which does not exist", m[1])
		}
	}
}
