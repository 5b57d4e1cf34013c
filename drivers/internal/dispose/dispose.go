// Package dispose removes a resource's data for a driver. It deletes only what
// [disposal.Permitted] allows, and adds the rest to the node's kept files.
package dispose

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/disposal"
	"github.com/forestall/forestall/internal/file/kept"
)

// Path frees path, which no process may be using. It deletes the files if e permits that, or if
// there are only directories. Otherwise it sets them aside, and returns their new path. Operators
// see reason, such as "it has transactions that the primary lacks".
func Path(ref drivers.Ref, path string, e disposal.Evidence, reason string) (keptAt string, err error) {
	e.Empty = e.Empty || IsEmpty(path)
	if disposal.Permitted(e) {
		if kept.CheckUnmounted(path) == nil {
			return "", os.RemoveAll(path)
		}
		reason = mountedReason
	}
	inside := strings.HasPrefix(absolute(path), absolute(ref.Dir)+string(filepath.Separator))
	if keptAt, err = storeOf(ref).SetAside(entry(ref, path, reason), !inside); err != nil {
		return "", fmt.Errorf("%s may have no other copy, and could not be set aside; move it away manually: %w", path, err)
	}
	return keptAt, nil
}

// RetiredReason explains why Deprovision has kept files.
const RetiredReason = "the resource was removed, and no other copy was verified to contain its files"

const mountedReason = "a volume is mounted in the directory, and others may use it"

// Leave is like Path, for a resource that is being removed. A mount point cannot be moved, so it is kept in place.
func Leave(ref drivers.Ref, path string, e disposal.Evidence, reason string) (keptAt string, err error) {
	if keptAt, err = Path(ref, path, e, reason); errors.Is(err, syscall.EBUSY) && kept.CheckUnmounted(path) != nil {
		return path, Register(ref, path, mountedReason)
	}
	return keptAt, err
}

// Retired is Leave with the evidence of the task.
func Retired(ref drivers.Ref, path string) (keptAt string, err error) {
	return Leave(ref, path, OfTask(ref), RetiredReason)
}

// OfTask returns the evidence that the leader has sent with a Deprovision task.
func OfTask(ref drivers.Ref) disposal.Evidence {
	return disposal.Evidence{Consented: ref.DiscardData}
}

// Register reports files that a driver has set aside itself, and lets an operator discard them.
// It does nothing if path is missing, empty or already registered.
func Register(ref drivers.Ref, path, reason string) error {
	if IsEmpty(path) {
		return nil
	}
	return storeOf(ref).Register(entry(ref, path, reason))
}

// Note returns a suffix for a task's message that names keptAt, or "" if nothing was kept.
func Note(keptAt string) string {
	if keptAt == "" {
		return ""
	}
	return "; its files are kept in " + keptAt
}

// IsEmpty reports whether path is missing, or holds only directories, sockets and pipes.
func IsEmpty(path string) bool {
	st, err := os.Lstat(path)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	if !st.IsDir() {
		return st.Mode()&(fs.ModeSocket|fs.ModeNamedPipe) != 0
	}
	dir, err := os.Open(path)
	if err != nil {
		return false
	}
	defer dir.Close()
	for {
		names, err := dir.Readdirnames(1) // the first file ends the search, however many there are
		if err != nil {
			return errors.Is(err, io.EOF)
		}
		if !IsEmpty(filepath.Join(path, names[0])) {
			return false
		}
	}
}

func storeOf(ref drivers.Ref) kept.Store { return kept.In(filepath.Dir(absolute(ref.Dir))) }

func entry(ref drivers.Ref, path, reason string) kept.Entry {
	return kept.Entry{Group: string(ref.Group), Resource: string(ref.Resource), Path: absolute(path), Reason: reason}
}

func absolute(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		return abs
	}
	return path
}
