// Package corpus maintains a permanent archive of encoded commands, snapshots, agent
// messages and epoch files. Each format's tests check that all archived samples still
// decode to the same values. This package checks that the current encoding is
// archived. `make wire-corpus` adds it.
package corpus

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

var write = flag.Bool("write-corpus", false, "add the current encodings to testdata/corpus; existing files are never changed")

// Keep checks that b equals one of NAME.bin, NAME.2.bin and so on in dir. Otherwise it
// fails the test or, with -write-corpus, adds b as the next file.
func Keep(t testing.TB, dir, name string, b []byte) {
	t.Helper()
	for n := 1; ; n++ {
		path := filepath.Join(dir, name+".bin")
		if n > 1 {
			path = filepath.Join(dir, fmt.Sprintf("%s.%d.bin", name, n))
		}
		had, err := os.ReadFile(path)
		switch {
		case err == nil && bytes.Equal(had, b):
			return
		case err == nil:
			continue
		case !errors.Is(err, fs.ErrNotExist):
			t.Fatal(err)
		case !*write:
			t.Errorf("the encoding of %s is not in the corpus. Check that the last release can read it (docs/adr/0176), then run: make wire-corpus", name)
			return
		}
		if err := os.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, b, 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
}

// Files returns the paths of all samples in dir.
func Files(t testing.TB, dir string) []string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "*.bin"))
	if err != nil || len(files) == 0 {
		t.Fatalf("%s: %d files: %v", dir, len(files), err)
	}
	return files
}

// withoutZeroFields removes zero-valued fields from indented JSON, so that adding a field does
// not change a sample's recorded form.
func withoutZeroFields(text string) string {
	var out strings.Builder
	for line := range strings.Lines(text) {
		line = strings.TrimSuffix(strings.TrimSpace(line), ",")
		if _, value, _ := strings.Cut(line, `": `); value != "0" && value != `""` && value != "false" && value != "null" {
			out.WriteString(line + "\n")
		}
	}
	return out.String()
}

// Means checks that a sample's decoded form, usually indented JSON, matches the
// recorded one. With -write-corpus it records the form of a new sample.
func Means(t testing.TB, file, meaning string) {
	t.Helper()
	path := file[:len(file)-len("bin")] + "meaning"
	had, err := os.ReadFile(path)
	switch {
	case err == nil && withoutZeroFields(string(had)) != withoutZeroFields(meaning):
		t.Errorf("%s now decodes differently:\n%s", file, meaning)
	case errors.Is(err, fs.ErrNotExist) && *write:
		err = os.WriteFile(path, []byte(meaning), 0o644)
	}
	if err != nil {
		t.Error(err)
	}
}
