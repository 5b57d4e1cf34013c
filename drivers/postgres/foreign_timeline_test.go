package postgres

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
)

func TestBackupArchiveWithTimelineOfRestoreTestStaysUsable(t *testing.T) {
	g := newBackedUpGroup(t)
	standby, _ := g.Server(t, "pg-2", g.Observe(t, g.primary).Address, 1)
	g.pgbackrest("backup")
	test, err := g.clone(map[string]string{"archive_mode": "on", "archive_command": archiveCommand(*g.Spec.Postgres.PgBackRest)})
	noError(t, err)
	g.Do(t, (*Driver).Activate, test)
	var last string
	for range 5 {
		last = finishSegment(t, test)
	}
	awaitSQL(t, test, "SELECT last_archived_wal FROM pg_stat_archiver", last)
	g.Do(t, (*Driver).Fence, test)
	g.awaitBackupState(t, g.primary, "the repository is checked", func(s forestall.BackupState) bool { return s.Label != "" })
	g.exchange(t, standby)

	g.swapRoles(t, &g.primary, &standby)
	g.primary, standby = standby, g.primary
	if own := finishSegment(t, g.primary); timelineOf(own) <= timelineOf(last) {
		t.Fatalf("the new primary writes %s, and the test has archived %s", own, last)
	}
	target := g.insert()
	g.awaitReplay(t, g.primary, standby)
	g.pgbackrest("check")
	g.restore(target, "2")
}

// failOverUnseenRestart restarts the primary on a new timeline, and promotes a standby that never
// saw it. The standby must then be able to archive.
func (b *bench) failOverUnseenRestart(t *testing.T, one drivers.Ref, two *drivers.Ref) {
	t.Helper()
	b.awaitReplay(t, one, *two)
	crash(t, *two)
	must(t, one, "SELECT pg_logical_emit_message(true, 'test', '')")
	crash(t, one)
	one.Epoch++
	b.Do(t, (*Driver).Restart, one)
	unseen := finishSegment(t, one)
	awaitSQL(t, one, "SELECT last_archived_wal FROM pg_stat_archiver", unseen)
	crash(t, one)
	two.Epoch, two.Source = one.Epoch+1, ""
	b.Do(t, (*Driver).Activate, *two)
	own := finishSegment(t, *two)
	if timelineOf(own) != timelineOf(unseen)+1 {
		t.Fatalf("the new primary writes %s, and the former one has archived %s", own, unseen)
	}
	b.awaitBackupState(t, *two, "archiving continues", func(s forestall.BackupState) bool {
		return s.Unarchived == 0 && s.ArchiveError == ""
	})
}

func TestArchivingContinuesAfterFailoverOfUnseenRestart(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	b.archiveTo(b.sharedDir(t, "archive"), "true")
	one, two := b.pair(t)
	b.failOverUnseenRestart(t, one, &two)
}

func TestBackupRestoresAfterFailoverOfUnseenRestart(t *testing.T) {
	g := newBackedUpGroup(t)
	g.Driver.timelineLookupLimit = time.Minute
	standby, _ := g.Server(t, "pg-2", g.Observe(t, g.primary).Address, 1)
	g.pgbackrest("backup")
	g.failOverUnseenRestart(t, g.primary, &standby)
	g.primary = standby
	target := g.insert()
	g.pgbackrest("check")
	g.restore(target, "2")
}

func TestStandbyStartsAfterPromotionThatSkippedTimelinesWasCutShort(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	one, two := b.pair(t)
	p := dirOf(two)
	a, err := accountOf(two.Spec.Postgres)
	noError(t, err)
	noError(t, p.setArchiveMark(a, archiveMark{NewestTimeline: newestTimeline(p.inData("pg_wal")) + 2}))
	noError(t, skipArchivedTimelines(p, a))
	crash(t, two)
	b.Do(t, (*Driver).Provision, two)
	finishSegment(t, one)
	b.awaitReplay(t, one, two)
}
