package postgres

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
)

// archiverTimeout is how long the archiver may take for one file before a shutdown
// stops waiting for it.
const archiverTimeout = 8 * time.Second

// unarchived lists the WAL files that wait for the archiver.
func (p resourceDir) unarchived() (names []string) {
	entries, err := os.ReadDir(filepath.Join(p.Data(), "pg_wal", "archive_status"))
	if err != nil {
		return nil
	}
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), ".ready"); ok {
			names = append(names, name)
		}
	}
	return names
}

// backlog lists the WAL files that were waiting to be archived when the archiver last made
// progress.
type backlog struct {
	files []string
	since time.Time
}

// archiverStall returns how long WAL files have been waiting without the archiver finishing
// any. It returns 0 if the archiver has finished a file since the last call.
func (d *Driver) archiverStall(p resourceDir) time.Duration {
	now := p.unarchived()
	before, _ := d.backlogs.get(p)
	archived := func(name string) bool { _, waits := slices.BinarySearch(now, name); return !waits }
	slices.Sort(now)
	if len(before.files) == 0 || slices.ContainsFunc(before.files, archived) {
		d.backlogs.set(p, backlog{now, time.Now()})
		return 0
	}
	return time.Since(before.since)
}

func (p resourceDir) runsBackend(kind string) bool {
	set, err := p.members()
	return err != nil || slices.ContainsFunc(set, func(q procset.Proc) bool { return isBackend(q, kind) })
}

// checkArchiver detects a stuck WAL archiver before a switchover, while clients can still
// write, so that detecting it does not lengthen the shutdown. It returns a warning, or "".
func (d *Driver) checkArchiver(ctx context.Context, ref drivers.Ref, p resourceDir) string {
	if len(p.unarchived()) == 0 || !p.runsBackend("archiver") {
		return ""
	}
	ref.Report(30, "waiting for the WAL archiver")
	for stall := d.archiverStall(p); stall < d.archiverTimeout; {
		if owned.Sleep(ctx, 20*time.Millisecond) != nil {
			return ""
		}
		if stall = d.archiverStall(p); stall == 0 {
			return ""
		}
	}
	return fmt.Sprintf("WAL archiving made no progress for %v, so the shutdown will not wait for it; check archive_command", d.archiverTimeout)
}

// heldByArchiver reports whether a stuck archiver is all that delays a shutdown: the
// shutdown checkpoint is on disk, and every connected standby has confirmed it.
func (d *Driver) heldByArchiver(p resourceDir) bool {
	if d.archiverStall(p) < d.archiverTimeout {
		return false
	}
	_, shutDown, err := p.controlHeader()
	return err == nil && shutDown && !p.runsBackend("walsender")
}

// archiveWarning describes the WAL that a stopped primary did not archive, if any.
func (p resourceDir) archiveWarning() string {
	files := p.unarchived()
	if len(files) == 0 {
		return ""
	}
	return fmt.Sprintf("; warning: %d WAL files from %s on were not archived; if another server takes over, take a new base backup", len(files), files[0])
}
