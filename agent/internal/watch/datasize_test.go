package watch

import (
	"os"
	"path/filepath"
	"testing"
)

func TestDataSizeExcludesLogs(t *testing.T) {
	dir := t.TempDir()
	for name, size := range map[string]int{"base/1": 100, "control": 20, "log/old": 1000, "server.log": 1000, "server.log.1": 1000} {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, make([]byte, size), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if got := dataSize(t.Context(), dir, filepath.Join(dir, "server.log")); got != 120 {
		t.Errorf("got %d bytes, want 120", got)
	}
}
