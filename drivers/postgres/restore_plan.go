package postgres

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/host/procset"
)

// recoveryPlan is a backup and the way from it to a target.
type recoveryPlan struct {
	repo     repository
	backup   backup
	target   forestall.RestoreTarget
	timeline uint32
	liveWAL  string // the primary's pg_wal, for the WAL that is not archived yet; may be empty
	wal      reachableWAL
	caveat   string // what the checks could not confirm
	// newTimeline, if not 0, is the lowest number that the recovered database may take.
	newTimeline uint32
}

// planRecovery selects the timeline and the backup that lead to target.
func (repo repository) planRecovery(ctx context.Context, target forestall.RestoreTarget, liveWAL string) (plan recoveryPlan, err error) {
	at, timed := target.At()
	if at.After(time.Now()) {
		return plan, fmt.Errorf("the target time %s is in the future; check its time zone", target.Time)
	}
	_, last := repo.archive()
	plan = recoveryPlan{repo: repo, target: target, liveWAL: liveWAL, timeline: cmp.Or(uint32(target.Timeline), newestTimeline(liveWAL), timelineOf(last), 1)}
	for {
		text, err := plan.history(ctx)
		if err != nil && !plan.historyIsOptional(ctx) {
			return plan, fmt.Errorf("read %s, the history of timeline %d: %w", historyName(plan.timeline), plan.timeline, err)
		}
		if earlier := replacedAfter(text, at); timed && target.Timeline == 0 && earlier != 0 && earlier < plan.timeline {
			plan.timeline = earlier
			continue
		}
		forks, err := parseHistory(text)
		o := sourceInfo{timeline: plan.timeline, history: forks}
		if err == nil {
			plan.backup, err = repo.choose(ctx, o, target)
		}
		if err == nil {
			err = plan.findWAL(ctx, o)
		}
		return plan, err
	}
}

// historyIsOptional reports whether the archive lacks the history file of the plan's timeline, but has a
// backup on that timeline. PostgreSQL archives the file only once, perhaps to an earlier repository.
func (plan recoveryPlan) historyIsOptional(ctx context.Context) bool {
	i := slices.IndexFunc(plan.repo.Backup, func(b backup) bool { return timelineOf(b.Archive.Start) == plan.timeline })
	if i < 0 {
		return false
	}
	index, err := plan.repo.listArchive(ctx, plan.repo.Backup[i], walChain{}, 0)
	return err == nil && !index[historyName(plan.timeline)]
}

// targetTimeline returns the recovery_target_timeline. A number needs a history file, and current does not.
func (plan recoveryPlan) targetTimeline() string {
	if timelineOf(plan.backup.Archive.Start) == plan.timeline {
		return "current"
	}
	return fmt.Sprint(plan.timeline)
}

func (plan recoveryPlan) history(ctx context.Context) (string, error) {
	if plan.timeline == 1 {
		return "", nil
	}
	if b, err := readInside(plan.liveWAL, historyName(plan.timeline)); err == nil && len(b) > 0 {
		return string(b), nil
	}
	text, err := plan.repo.history(ctx, plan.timeline)
	if err != nil {
		return "", err
	}
	return text, nil
}

// checkHost returns an error if a recovery in dir could harm a server on this host.
func (plan recoveryPlan) checkHost(dir string) error {
	var fsys unix.Statfs_t
	if err := unix.Statfs(dir, &fsys); err != nil {
		return err
	}
	b := plan.backup
	// The size includes tablespaces, which are usually on other disks.
	if free := int64(fsys.Bavail) * fsys.Bsize; len(b.Tablespace) == 0 && b.Info.Size+b.Info.Size/10 > free {
		return fmt.Errorf("backup %s needs %s and a tenth more, but %s has %s free; add space", b.Label, forestall.Bytes(b.Info.Size), dir, forestall.Bytes(free))
	}
	return plan.checkTablespaces()
}

// checkTablespaces rejects a recovery that may replay a CREATE TABLESPACE for a directory that
// another copy of the database uses. The WAL record holds an absolute path, which cannot be mapped.
func (plan recoveryPlan) checkTablespaces() error {
	servers, err := procset.Find(func(q procset.Proc) bool { return filepath.Base(q.Program()) == "postgres" })
	if err != nil {
		return err
	}
	copies, known := map[string]bool{}, map[string]bool{}
	if plan.liveWAL != "" {
		copies[filepath.Dir(plan.liveWAL)] = true
	}
	for _, q := range servers {
		copies[q.Directory()] = true
	}
	for _, t := range plan.backup.Tablespace {
		known[fmt.Sprint(t.OID)] = true
	}
	for data := range copies {
		links, _ := os.ReadDir(filepath.Join(data, "pg_tblspc")) // unreadable only if the server is another user's
		for _, link := range links {
			if !known[link.Name()] && plan.repo.holds(systemOf(data)) {
				return fmt.Errorf("tablespace %s of %s is newer than backup %s, so the recovery could overwrite it; create a new group from the backup on another host", link.Name(), data, plan.backup.Label)
			}
		}
	}
	return nil
}

// holds reports whether the stanza may have backups with the given system identifier.
func (repo repository) holds(system string) bool {
	for _, db := range repo.DB {
		if strconv.FormatUint(db.System, 10) == system {
			return true
		}
	}
	return system == ""
}

// systemOf returns the system identifier of a data directory, or "" if it is unreadable.
func systemOf(data string) string {
	b, err := readInside(data, controlFile)
	if err != nil || len(b) < 8 {
		return ""
	}
	return strconv.FormatUint(binary.NativeEndian.Uint64(b), 10)
}
