package kept

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func dataIn(t *testing.T, dir string) Entry {
	t.Helper()
	data := filepath.Join(dir, "shop-1", "data")
	must(t, errors.Join(os.MkdirAll(data, 0o700), os.WriteFile(filepath.Join(data, "store"), []byte("orders"), 0o600)))
	return Entry{Group: "shop", Resource: "shop-1", Path: data}
}

func list(t *testing.T, s Store, want int) []Entry {
	t.Helper()
	entries, err := s.List()
	if err != nil || len(entries) != want {
		t.Fatalf("listed %+v (%v), want %d entries", entries, err, want)
	}
	return entries
}

func TestFilesOfTheSamePathAreKeptSeparatelyUntilDiscarded(t *testing.T) {
	dir := t.TempDir()
	for _, inPlace := range []bool{false, false, true, true} {
		_, err := In(dir).SetAside(dataIn(t, dir), inPlace)
		must(t, err)
	}
	for i, e := range list(t, In(dir), 4) {
		if content, err := os.ReadFile(filepath.Join(e.Path, "store")); string(content) != "orders" {
			t.Errorf("%s has %q: %v", e.Path, content, err)
		}
		must(t, In(dir).Discard(e))
		if _, err := os.Stat(e.Path); err == nil {
			t.Errorf("%s remains", e.Path)
		}
		list(t, In(dir), 3-i)
	}
}

func TestDiscardRejectsAPathThatWasReplaced(t *testing.T) {
	dir := t.TempDir()
	s, e := In(dir), dataIn(t, dir)
	must(t, errors.Join(s.Register(e), s.Register(e), os.Rename(e.Path, e.Path+".moved")))
	list(t, s, 0)
	dataIn(t, dir)
	if s.Discard(list(t, s, 1)[0]) == nil {
		t.Error("deleted files that were never kept")
	}
}

func TestFlippedBitInARecordDoesNotHideItsFiles(t *testing.T) {
	dir := t.TempDir()
	path, err := In(dir).SetAside(dataIn(t, dir), false)
	must(t, err)
	record := filepath.Join(filepath.Dir(path), recordName)
	content, err := os.ReadFile(record)
	must(t, err)
	content[12] ^= 1
	must(t, os.WriteFile(record, content, 0o600))
	if e := list(t, In(dir), 1)[0]; e.Path != filepath.Dir(path) {
		t.Errorf("listed %+v", e)
	}
}
