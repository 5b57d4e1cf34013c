package process

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
)

// stateFile stores the resource's owner, epoch, port and main process.
const stateFile owned.Book[record, *record] = "process.json"

// lockFile is locked while the state file is read and changed.
const lockFile = "process.lock"

// record is the content of a resource's state file.
type record struct {
	owned.Entry
	// Launch is a random start token. The launcher executes the command only if it finds
	// its own token here, and writes PID under the same lock. If Launch is empty, no start
	// is allowed.
	Launch string `json:"launch,omitempty"`
	PID    int    `json:"pid,omitempty"`   // 0 if unknown
	Start  uint64 `json:"start,omitempty"` // start time from /proc/PID/stat; with PID and Boot it identifies the process
	Boot   string `json:"boot,omitempty"`
	// Serving is true if the instance was activated and has not been drained or fenced
	// since.
	Serving bool `json:"serving,omitempty"`
	// Starting is true until a task has seen the current process pass its probes.
	Starting bool `json:"starting,omitempty"`
	// SyncedAt is when the readiness check last passed before a freeze. It is zero if the
	// instance is not frozen.
	SyncedAt time.Time `json:"synced_at,omitzero"`
	// Launched is what the process was started with. Earlier releases did not record it.
	Launched *launchConfig `json:"launched,omitempty"`
	// StartFilesUntil is the latest ctime among the files that a standby's first start created. An activation clears it.
	StartFilesUntil int64 `json:"start_files_until,omitempty"`
	// OnVolume is true if the data directory was on its own volume at the last start.
	OnVolume bool `json:"on_volume,omitempty"`
	// Container is set if the main process is the first process of a container.
	Container container `json:"container,omitzero"`
	// LogStart holds the sizes of stdout and stderr before the last start.
	LogStart [2]int64 `json:"log_start,omitzero"`
}

// lock locks the state file in dir for one short change. The kernel releases the lock if its
// holder exits.
func lock(ctx context.Context, dir string) (unlock func(), err error) {
	f, err := os.OpenFile(filepath.Join(dir, lockFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	for {
		err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			return func() { f.Close() }, nil
		}
		if errors.Is(err, unix.EWOULDBLOCK) {
			select {
			case <-time.After(2 * time.Millisecond): // the launcher holds the lock for about this long
				continue
			case <-ctx.Done():
				err = ctx.Err()
			}
		}
		return nil, errors.Join(fmt.Errorf("lock %s: %w", dir, err), f.Close())
	}
}

// change edits the resource's state file under its lock. It fails without changing anything if
// the epoch is stale or the directory belongs to another resource.
func change(ctx context.Context, ref drivers.Ref, edit func(*record) error) (record, error) {
	if err := os.MkdirAll(ref.Dir, 0o700); err != nil {
		return record{}, err
	}
	unlock, err := lock(ctx, ref.Dir)
	if err != nil {
		return record{}, err
	}
	defer unlock()
	return stateFile.AdmitAnd(ref, edit)
}
