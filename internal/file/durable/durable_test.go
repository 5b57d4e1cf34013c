package durable

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

func content(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func names(t *testing.T, dir string) (out []string) {
	t.Helper()
	all, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range all {
		out = append(out, e.Name())
	}
	return out
}

func TestWriteFileReplacesContentAndMode(t *testing.T) {
	path := filepath.Join(t.TempDir(), "f")
	for _, c := range []struct {
		data string
		mode os.FileMode
	}{{"first, and the longer one", 0o644}, {"second", 0o600}, {"", 0o640}} {
		if err := WriteFile(path, []byte(c.data), c.mode); err != nil {
			t.Fatal(err)
		}
		if got := content(t, path); got != c.data {
			t.Errorf("content %q, want %q", got, c.data)
		}
		if st, err := os.Stat(path); err != nil || st.Mode().Perm() != c.mode {
			t.Errorf("mode %v, %v, want %v", st.Mode(), err, c.mode)
		}
	}
	if n := names(t, filepath.Dir(path)); len(n) != 1 {
		t.Errorf("left behind: %v", n)
	}
}

func TestCrashBeforeRenameKeepsOldFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "f")
	if err := WriteFile(path, []byte("old"), 0o600); err != nil {
		t.Fatal(err)
	}
	// Simulate a crash of WriteFile just before the rename.
	if err := stage(path+suffix, []byte("never in force, and long"), 0o644); err != nil {
		t.Fatal(err)
	}
	if got := content(t, path); got != "old" {
		t.Errorf("after the crash: %q", got)
	}
	if err := WriteFile(path, []byte("new"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := content(t, path); got != "new" {
		t.Errorf("after the next write: %q", got)
	}
	if st, err := os.Stat(path); err != nil || st.Mode().Perm() != 0o600 {
		t.Errorf("mode %v of the file that took over a leftover, %v", st.Mode(), err)
	}
	if n := names(t, filepath.Dir(path)); len(n) != 1 {
		t.Errorf("left behind: %v", n)
	}
}

func TestKilledWriterLeavesCompleteFile(t *testing.T) {
	if path := os.Getenv("DURABLE_TEST_PATH"); path != "" {
		for b := byte('a'); ; b = 'a' + (b-'a'+1)%26 {
			if err := WriteFile(path, bytes.Repeat([]byte{b}, 64<<10), 0o600); err != nil {
				t.Fatal(err)
			}
			os.Stdout.Write([]byte{'.'})
		}
	}
	path := filepath.Join(t.TempDir(), "f")
	if err := WriteFile(path, bytes.Repeat([]byte{'a'}, 64<<10), 0o600); err != nil {
		t.Fatal(err)
	}
	for i := range 5 {
		c := exec.Command(os.Args[0], "-test.run=^TestKilledWriterLeavesCompleteFile$")
		c.Env = append(os.Environ(), "DURABLE_TEST_PATH="+path)
		out, err := c.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := c.Start(); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(out, make([]byte, 1+i)); err != nil { // wait until the child is writing
			t.Fatal(err)
		}
		if err := c.Process.Kill(); err != nil {
			t.Fatal(err)
		}
		c.Wait()
		got := content(t, path)
		if len(got) != 64<<10 || got != string(bytes.Repeat([]byte{got[0]}, len(got))) {
			t.Fatalf("kill %d left %d bytes that are not of one write", i, len(got))
		}
	}
}

func TestFailedWriteKeepsOldFileAndCleansUp(t *testing.T) {
	dir := t.TempDir()
	if err := WriteFile(filepath.Join(dir, "missing", "f"), []byte("x"), 0o600); err == nil {
		t.Error("no error for a missing directory")
	}
	path := filepath.Join(dir, "f")
	if err := os.MkdirAll(filepath.Join(path, "full"), 0o700); err != nil { // a rename cannot replace a non-empty directory
		t.Fatal(err)
	}
	if err := WriteFile(path, []byte("x"), 0o600); err == nil {
		t.Error("no error for a failed rename")
	}
	if n := names(t, dir); len(n) != 1 {
		t.Errorf("left behind: %v", n)
	}
	old := filepath.Join(dir, "f", "full", "f")
	if err := WriteFile(old, []byte("old"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(old+suffix, 0o700); err != nil { // makes the temporary file unwritable
		t.Fatal(err)
	}
	if err := WriteFile(old, []byte("new"), 0o600); err == nil {
		t.Error("no error for an unwritable temporary file")
	}
	if got := content(t, old); got != "old" {
		t.Errorf("a write that failed left %q", got)
	}
}

func TestRemoveDeletesTemporaryFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "f")
	for _, p := range []string{path, path + suffix} {
		if err := os.WriteFile(p, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for range 2 {
		if err := Remove(path); err != nil {
			t.Fatal(err)
		}
	}
	if n := names(t, filepath.Dir(path)); len(n) != 0 {
		t.Errorf("left: %v", n)
	}
}
