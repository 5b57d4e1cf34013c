package setup

import (
	"os"
	"path/filepath"
	"testing"
)

func TestRestoreRemovesOnlyWhatWasAdded(t *testing.T) {
	t.Chdir(t.TempDir())
	write := func(path, content string) {
		t.Helper()
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("data/resources/a", "kept")
	write("contexts", "before")
	before := NoteFiles("data", "contexts", "tls", "config")
	for _, path := range []string{"data/resources/b", "data/node.json", "contexts", "tls/ca.key", "config"} {
		write(path, "after")
	}
	if err := before.Restore(); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{"data/resources/a": "kept", "data/resources/b": "after", "contexts": "before", "data/node.json": "", "tls": "", "config": ""} {
		if got, _ := os.ReadFile(path); string(got) != want || Exists(path) != (want != "") {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}
}
