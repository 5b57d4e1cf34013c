package server

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestDataDirectoryBelongsToOneServerAndProcess(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	lock, err := ownDataDir(dir, "s1", "prod")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(filepath.Join(dir, "serf")); err != nil {
		t.Fatal(err)
	}
	if _, err := ownDataDir(dir, "s1", "prod"); err == nil || !strings.Contains(err.Error(), "another server running on this directory") {
		t.Errorf("a second process: %v", err)
	}
	if _, err := os.Stat(filepath.Join(dir, "serf")); !errors.Is(err, os.ErrNotExist) {
		t.Error("the second process changed the directory of the first")
	}
	if err := lock.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := ownDataDir(dir, "s2", "prod"); err == nil || !strings.Contains(err.Error(), "belongs to server s1 of cluster prod") {
		t.Errorf("another server: %v", err)
	}
	again, err := ownDataDir(dir, "s1", "prod")
	if err != nil {
		t.Fatalf("the same server, later: %v", err)
	}
	if err := again.Close(); err != nil {
		t.Fatal(err)
	}
}

func TestLockErrorDoesNotBlameAnotherServer(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "lock"), 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := ownDataDir(dir, "s1", "prod"); err == nil || strings.Contains(err.Error(), "another server") {
		t.Errorf("%v", err)
	}
}
