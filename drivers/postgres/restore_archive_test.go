package postgres

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
)

// pgBackRest is the program under test.
var pgBackRest = cmp.Or(os.Getenv("FORESTALL_TEST_PGBACKREST"), "/usr/bin/pgbackrest")

func needBackupTests(t *testing.T) {
	t.Helper()
	if os.Getenv("FORESTALL_TEST_BACKUP") == "" {
		t.Skip("run make test-backup")
	}
}

// backedUpGroup is a primary with the table t, which has one row, and a stanza without backups.
type backedUpGroup struct {
	*bench
	t       *testing.T
	dir     string
	primary drivers.Ref
}

func newBackedUpGroup(t *testing.T, settings ...string) *backedUpGroup {
	t.Helper()
	needBackupTests(t)
	t.Parallel()
	g := &backedUpGroup{bench: newBench(t), t: t}
	g.dir = g.sharedDir(t, "backups")
	g.Spec.Postgres.PgBackRest = &forestall.PgBackRestSpec{Stanza: "db", Program: pgBackRest, Config: g.dir + "/conf"}
	for i := 0; i < len(settings); i += 2 {
		g.Spec.Postgres.Settings[settings[i]] = settings[i+1]
	}
	g.useRepository("repo", "")
	g.primary, _ = g.Server(t, "pg-1", "", 1)
	g.Do(t, (*Driver).Activate, g.primary)
	g.pgbackrest("stanza-create")
	must(t, g.primary, "CREATE TABLE t AS SELECT 1")
	return g
}

func (g *backedUpGroup) useRepository(name, options string) {
	config := fmt.Sprintf("[global]\nrepo1-path=%[1]s/%[2]s\nlog-path=%[1]s\nlock-path=%[1]s/locks\nstart-fast=y\ncompress-type=lz4\nrepo1-bundle=y\nrepo1-retention-full=9\n%[3]s", g.dir, name, options)
	noError(g.t, os.WriteFile(g.dir+"/conf", []byte(config), 0o644))
}

func (g *backedUpGroup) pgbackrest(args ...string) {
	g.t.Helper()
	wrapper, _ := wrapperOf(g.primary)
	_, err := g.Driver.newServer(g.primary, record{}).runTool(g.t.Context(), append([]string{wrapper}, args...)...)
	noError(g.t, err)
}

// insert adds a row, and returns a target between that commit and a later one.
func (g *backedUpGroup) insert() forestall.RestoreTarget {
	g.t.Helper()
	must(g.t, g.primary, "SELECT pg_sleep(1); INSERT INTO t VALUES (1)") // backup times are in seconds
	target := forestall.RestoreTarget{Time: must(g.t, g.primary, `SELECT to_char(now() AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')`)}
	must(g.t, g.primary, "SELECT pg_logical_emit_message(true, 'test', '')")
	return target
}

func (g *backedUpGroup) restore(target forestall.RestoreTarget, rows string) {
	g.t.Helper()
	_, err := g.Driver.CheckRestore(g.t.Context(), g.primary, target)
	noError(g.t, err)
	_, err = g.Driver.StageRestore(g.t.Context(), g.primary, target)
	noError(g.t, err)
	g.runAll(g.t, g.primary, (*Driver).Fence)
	g.primary.Epoch++
	g.runAll(g.t, g.primary, (*Driver).InstallRestore, (*Driver).Activate)
	wantRestoredRows(g.t, g.primary, rows)
}

// clone creates another group from the archive.
func (g *backedUpGroup) clone(settings map[string]string) (drivers.Ref, error) {
	ref := g.Ref("clone-1", 1)
	spec := *ref.Spec.Postgres
	spec.Restore, spec.PgBackRest, spec.Settings = &forestall.RestoreSpec{From: *spec.PgBackRest}, nil, settings
	ref.Group, ref.Spec.Postgres = "clone", &spec
	g.t.Cleanup(func() { g.Do(g.t, (*Driver).Deprovision, ref) })
	_, err := g.Try(g.t, (*Driver).Provision, ref)
	return ref, err
}

func (g *backedUpGroup) removeFromArchive(name string) {
	g.t.Helper()
	paths, _ := filepath.Glob(g.dir + "/repo/archive/db/*/*/" + name + "-*")
	if len(paths) != 1 {
		g.t.Fatalf("%s is archived as %v", name, paths)
	}
	noError(g.t, os.Remove(paths[0]))
}

func TestBackupRestoresAfterChangeOfRepository(t *testing.T) {
	g := newBackedUpGroup(t)
	g.pgbackrest("check") // the history file goes to the first repository
	g.useRepository("second", "")
	g.pgbackrest("stanza-create")
	g.pgbackrest("backup")
	clone, err := g.clone(nil)
	noError(t, err)
	wantRestoredRows(t, clone, "1")
	g.awaitBackupState(t, g.primary, "the history file is archived again", func(s forestall.BackupState) bool {
		found, _ := filepath.Glob(g.dir + "/second/archive/db/*/00000002.history")
		return found != nil && s.Label != "" && s.Gap == ""
	})
}

// Since 2.55, pgBackRest rejects a backup that is newer than the latest timeline's fork by default.
func TestBackupOnAbandonedTimelineCanBeRestored(t *testing.T) {
	g := newBackedUpGroup(t)
	g.pgbackrest("backup")
	early := g.insert()
	g.pgbackrest("backup")
	late := g.insert()
	g.restore(early, "2")
	g.pgbackrest("check")
	g.restore(late, "3")
}

func TestBackupWithManyReplicationOriginsCanBeRestored(t *testing.T) {
	g := newBackedUpGroup(t, "max_replication_slots", "20")
	must(t, g.primary, "SELECT pg_replication_origin_create('o' || n), pg_replication_origin_advance('o' || n, '0/1') FROM generate_series(1, 11) n")
	g.pgbackrest("backup")
	g.restore(g.insert(), "2")
	g.pgbackrest("check")
	if _, err := g.clone(nil); err == nil || !strings.Contains(err.Error(), "11 replication origins") {
		t.Errorf("a new group with the default limit: %v", err)
	}
}

func TestBackupRestoreIgnoresRestoreOptionsInConfiguration(t *testing.T) {
	g := newBackedUpGroup(t)
	g.useRepository("repo", "link-map=pg_wal="+dirOf(g.primary).Data()+"/pg_wal\nrecovery-option=recovery_min_apply_delay=1h\ndb-exclude=shop\n")
	must(t, g.primary, "CREATE DATABASE shop")
	g.pgbackrest("backup")
	g.restore(g.insert(), "2")
	must(t, g.primary, "CREATE DATABASE copy TEMPLATE shop")
	r, err := stateFile.Read(dirOf(g.primary).Place)
	noError(t, err)
	_, err = g.Driver.newServer(g.primary, record{}).runTool(t.Context(), "psql", "-h", dirOf(g.primary).Run(), "-p", itoa(r.Port), "-d", "shop", "-c", "SELECT 1")
	noError(t, err)
}

func TestBackupGapIsRepairedOrFoundByDryRun(t *testing.T) {
	g := newBackedUpGroup(t)
	g.Driver.repositoryEvery = 0
	if s := g.awaitBackupState(t, g.primary, "the first check", func(s forestall.BackupState) bool { return !s.Due.IsZero() }); s.Label+s.Gap+s.RepositoryError != "" {
		t.Errorf("without a backup: %+v", s)
	}
	g.pgbackrest("backup")
	before := g.insert()
	must(t, g.primary, "SELECT pg_create_restore_point('before')")
	finishSegment(t, g.primary)
	must(t, g.primary, "SELECT pg_create_restore_point('lost')")
	lost := finishSegment(t, g.primary)
	after := g.insert()
	lsn := must(t, g.primary, "SELECT pg_current_wal_lsn()")
	g.pgbackrest("check")

	g.removeFromArchive(lost) // the primary still has it
	g.awaitBackupState(t, g.primary, "the segment is archived again", func(s forestall.BackupState) bool {
		found, _ := filepath.Glob(g.dir + "/repo/archive/db/*/*/" + lost + "-*.lz4")
		return found != nil && s.Label != "" && s.Gap == "" && s.Unarchived == 0
	})

	must(t, g.primary, "CHECKPOINT")
	g.removeFromArchive(lost)
	for _, target := range []forestall.RestoreTarget{after, {LSN: lsn}, {Name: "lost"}} {
		_, err := g.Driver.CheckRestore(t.Context(), g.primary, target)
		wantRefusal(t, err, lost)
	}
	for _, target := range []forestall.RestoreTarget{before, {Name: "before"}} {
		_, err := g.Driver.CheckRestore(t.Context(), g.primary, target)
		noError(t, err)
	}
	g.awaitBackupState(t, g.primary, "the gap is reported", func(s forestall.BackupState) bool { return strings.Contains(s.Gap, lost) })
	g.pgbackrest("backup")
	g.awaitBackupState(t, g.primary, "the backup ends the report", func(s forestall.BackupState) bool { return s.Gap == "" })
	g.restore(before, "2")
}

// With repo1-retention-diff, the daily backups between two full ones are expired.
func TestBackupScheduleIncludesExpiredBackups(t *testing.T) {
	g := newBackedUpGroup(t)
	g.Driver.repositoryEvery = 0
	history := g.dir + "/repo/backup/db/backup.history/"
	g.pgbackrest("backup")
	if found, _ := filepath.Glob(history + "*/*F.manifest.*"); len(found) != 1 {
		t.Fatalf("pgBackRest's history: %v", found)
	}
	for days := 1; days <= 3; days++ {
		at := time.Now().AddDate(0, 0, -days)
		noError(t, os.MkdirAll(history+at.Format("2006"), 0o755))
		noError(t, os.WriteFile(history+at.Format("2006/20060102-150405F_20060102-150405D")+".manifest.gz", nil, 0o644))
	}
	g.pgbackrest("backup")
	g.awaitBackupState(t, g.primary, "a daily schedule", func(s forestall.BackupState) bool { return s.Due.Sub(s.LastBackup).Round(time.Hour) == 36*time.Hour })
}
