package dispose

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/testkit/need"
)

func TestDeletionSparesVolumeMountedInDataDirectory(t *testing.T) {
	need.Root(t, "mount a directory")
	share, ref := t.TempDir(), drivers.Ref{Resource: "web-2", Dir: filepath.Join(t.TempDir(), "web-2"), DiscardData: true}
	uploads, photo := filepath.Join(ref.Dir, "data", "user uploads"), filepath.Join(share, "photo")
	for _, err := range []error{os.MkdirAll(uploads, 0o700), os.WriteFile(photo, nil, 0o600), unix.Mount(share, uploads, "", unix.MS_BIND, "")} {
		if err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() { _ = unix.Unmount(uploads, unix.MNT_DETACH) })

	keptAt, err := Retired(ref, filepath.Dir(uploads))
	if err != nil {
		t.Fatal(err)
	}
	uploads = filepath.Join(keptAt, filepath.Base(uploads))
	entries, err := storeOf(ref).List()
	if err != nil || len(entries) != 1 {
		t.Fatalf("kept files: %v, %v", entries, err)
	}
	if err := storeOf(ref).Discard(entries[0]); err == nil || !strings.Contains(err.Error(), "unmount") {
		t.Errorf("discard: %v", err)
	}
	if _, err := os.Stat(photo); err != nil {
		t.Error(err)
	}
}
