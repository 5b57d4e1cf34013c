package postgres

import (
	"context"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

const (
	// repositoryEvery is the interval of the repository check. It is a sixth of that while a
	// problem is reported, and just after a backup.
	repositoryEvery = time.Minute
	// relistEvery is the number of intervals after which the check lists known segments again.
	relistEvery = 60
	// firstBackupWithin is the time that a new stanza has to get a backup.
	firstBackupWithin = time.Hour
)

// repositoryCheck is what one repository check passes to the next.
type repositoryCheck struct {
	stanza   forestall.PgBackRestSpec
	since    time.Time // of the first check
	at       time.Time
	label    string // the backup after which the archive was listed
	listedAt time.Time
	complete uint64          // the first segment that was not found
	requeued map[string]bool // the files that were archived again since listedAt

	history   []string // the labels of all backups, including expired ones
	historyOf string   // the newest backup when history was listed
}

// checkRepository finds the newest backup, and checks that the archive leads from it to the present.
// It archives missing files again while the primary has them.
func (j archiveJob) checkRepository(ctx context.Context) {
	j.mu.Lock()
	state := j.backups
	j.mu.Unlock()
	if stanza := *j.ref.Spec.Postgres.PgBackRest; stanza != j.checked.stanza || state.Due.IsZero() {
		state, j.checked = forestall.BackupState{}, repositoryCheck{stanza: stanza, since: time.Now().UTC()}
	}
	every := j.repositoryEvery
	if state.Gap+state.RepositoryError != "" || j.dir.backedUpAfter(time.Now().Add(-every)) {
		every /= 6
	}
	if time.Since(j.checked.at) < every {
		return
	}
	j.checked.at = time.Now()
	repo, err := j.openRepository(ctx, j.checked.stanza, systemOf(j.dir.Data()))
	if err == nil {
		j.noteNewestTimeline(repo)
	}
	usable := slices.DeleteFunc(repo.Backup, func(b backup) bool { return b.unusable(j.chain.sourceInfo, forestall.RestoreTarget{}) != "" })
	switch {
	case errors.As(err, new(noBackupError)), err == nil && len(usable) == 0:
		state, err = forestall.BackupState{}, nil
	case err == nil:
		var gap string
		if gap, err = j.findGap(ctx, repo, usable[0]); err == nil || state.Label != usable[0].Label {
			state.Gap = gap
		}
		state.LastBackup, state.Label, state.Due = usable[0].finished(), usable[0].Label, usable[0].finished().Add(j.overdueAfter(ctx, repo, usable))
	}
	if state.RepositoryError = ""; err != nil {
		state.RepositoryError = err.Error()
	}
	if state.Due.IsZero() {
		state.Due = j.checked.since.Add(firstBackupWithin)
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.backups = state
}

// overdueAfter returns how long after the newest backup the next one is overdue. The retained backups
// alone do not show the schedule, because pgBackRest expires those between two full ones first.
func (j archiveJob) overdueAfter(ctx context.Context, repo repository, retained []backup) time.Duration {
	c, newest := &j.checked, retained[0]
	if c.historyOf != newest.Label {
		out, err := repo.run(ctx, fmt.Sprint("--repo=", newest.Database.Repo), "--recurse", "repo-ls", path.Join("backup", repo.Stanza, "backup.history"))
		if err == nil { // otherwise the next check tries again
			c.history, c.historyOf = strings.Fields(out), newest.Label
		}
	}
	labels := slices.Clone(c.history)
	for _, b := range retained {
		labels = append(labels, b.Label)
	}
	return usualInterval(labels) * 3 / 2
}

// startInLabel matches when a backup began, in its host's time zone. The label of a differential or
// incremental backup first names its full one.
var startInLabel = regexp.MustCompile(`(\d{8}-\d{6})[FDI](\.|$)`)

// usualInterval returns the longest interval between the backups of the last two weeks, and at least a
// day. Until the backups span a day, it assumes a weekly schedule.
func usualInterval(labels []string) time.Duration {
	const day = 24 * time.Hour
	var starts []time.Time
	for _, label := range labels {
		if m := startInLabel.FindStringSubmatch(label); m != nil {
			if at, err := time.Parse("20060102-150405", m[1]); err == nil {
				starts = append(starts, at)
			}
		}
	}
	slices.SortFunc(starts, func(a, b time.Time) int { return b.Compare(a) })
	if len(starts) == 0 || starts[0].Sub(starts[len(starts)-1]) < day-time.Hour {
		return 7 * day
	}
	interval := day
	for i := 1; i < len(starts) && starts[0].Sub(starts[i-1]) < 14*day; i++ {
		interval = max(interval, starts[i-1].Sub(starts[i]))
	}
	return interval
}

// findGap describes the first file after b that the archive lacks and the primary cannot supply.
func (j archiveJob) findGap(ctx context.Context, repo repository, b backup) (string, error) {
	c := &j.checked
	start, _ := segmentNumber(b.Archive.Start, j.chain.size)
	if c.label != b.Label || time.Since(c.listedAt) >= relistEvery*j.repositoryEvery {
		c.label, c.listedAt, c.complete, c.requeued = b.Label, time.Now(), start, map[string]bool{}
	}
	index, err := repo.listArchive(ctx, b, j.chain, c.complete)
	if err != nil {
		return "", err
	}
	end := j.next
	if j.mark.Next != 0 {
		end = min(end, j.mark.Next/j.chain.size)
	}
	for c.complete < end && index[j.chain.file(c.complete)] {
		c.complete++
	}
	names := j.chain.historyFiles(start)
	needed := len(names)
	if j.chain.timeline > 1 && needed == 0 { // only some tools need the history of the backup's own timeline
		names = []string{historyName(j.chain.timeline)}
	}
	optional := len(names) - needed
	for n := c.complete; n < end; n++ {
		names = append(names, j.chain.file(n))
	}
	waiting := j.dir.unarchived()
	for i, name := range names {
		if index[name] || slices.Contains(waiting, name) {
			continue
		}
		if j.failing != "" && j.chain.inDirectory(j.dir.inData("pg_wal"), name) {
			continue // the archiver's failure is reported
		}
		if !c.requeued[name] && j.requeue(ctx, name) == nil {
			c.requeued[name], c.at = true, time.Time{} // the next pass confirms it
		} else if i >= optional && j.postmaster.Alive() {
			return fmt.Sprintf("the archive lacks %s, so backup %s cannot be recovered to a later time", name, b.Label), nil
		}
	}
	return "", nil
}
