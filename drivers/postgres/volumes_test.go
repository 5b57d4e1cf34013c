package postgres

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/forestall/forestall/drivers/owned"
)

func TestClearedVolumeIsReusedAndKeepsUnrelatedFiles(t *testing.T) {
	top := writeTree(t, map[string]string{"fast/PG_15_1/5/1": "", "wal/000000010000000000000001": "", "wal/notes": ""})
	claim := func(path, want string) {
		t.Helper()
		if got, err := claimVolume(filepath.Join(top, path), "forestall_db__2", owned.Account{}); err != nil || got != filepath.Join(top, want) {
			t.Errorf("%s: got %s, %v; want %s", path, got, err, want)
		}
	}
	claim("fast", "fast.forestall_db__2")
	noError(t, clearVolume(filepath.Join(top, "fast")))
	claim("fast", "fast")
	claim("new/dir", "new/dir")
	noError(t, clearVolume(filepath.Join(top, "wal")))
	if left, err := os.ReadDir(filepath.Join(top, "wal")); err != nil || len(left) != 1 || left[0].Name() != "notes" {
		t.Errorf("left in the WAL directory: %v, %v", left, err)
	}
	_, err := claimVolume(filepath.Join(top, "wal/notes/x"), "forestall_db__2", owned.Account{})
	wantRefusal(t, err, "create it on this host")
}
