package postgres

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/internal/prereq"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/host/procset"
)

// backupRecovery restores a backup into the copy directory and replays WAL there. Its temporary server accepts
// no clients and never writes to an archive.
type backupRecovery struct {
	recoveryPlan
	*server
	a owned.Account
}

func (j backupRecovery) data() string { return procset.Resolved(j.dir.copy()) }

// restoreFiles runs pgbackrest restore. walDir is where the primary keeps its WAL, if that is
// outside its data directory.
func (j backupRecovery) restoreFiles(ctx context.Context, walDir string) error {
	if err := cmp.Or(j.recoveryPlan.checkHost(j.data()), j.clearVolumes(j.a)); err != nil {
		return err
	}
	args := backRestArgs(j.repo.PgBackRestSpec, "--pg1-path="+j.data(), "--set="+j.backup.Label, fmt.Sprint("--repo=", j.backup.Database.Repo),
		// With type none, pgBackRest 2.55 and later require a backup that leads to the latest timeline.
		"--type=standby", "--target-timeline=current", "--no-delta", "--no-link-all",
		// The configuration file may have options for another kind of restore.
		"--reset-link-map", "--reset-tablespace-map-all", "--reset-db-include", "--reset-db-exclude",
		"--recovery-option=restore_command=false", // pgBackRest would write its own without quoting paths
		"--log-level-console=warn", "restore")
	for _, t := range j.backup.Tablespace {
		dir, err := j.claim(t.Destination)
		if err != nil {
			return err
		}
		args = append(args, fmt.Sprintf("--tablespace-map=%d=%s", t.OID, dir))
	}
	if err := j.runWithProgress(j.command(ctx, j.a, args...)); err != nil {
		return err
	}
	if err := prereq.AsAccount(j.a, func() error {
		return errors.Join(os.RemoveAll(filepath.Join(j.data(), standbySignal)), os.RemoveAll(filepath.Join(j.data(), archiveMarkFile)))
	}); err != nil {
		return err
	}
	if walDir != "" {
		dir, err := j.claim(walDir)
		if err != nil {
			return err
		}
		wal := filepath.Join(j.data(), "pg_wal")
		if err := prereq.AsAccount(j.a, func() error { return errors.Join(os.RemoveAll(wal), os.Symlink(dir, wal)) }); err != nil {
			return err
		}
	}
	if err := dropSourceSettings(j.data(), j.a); err != nil {
		return err
	}
	return filesIn(j.data()).edit(j.a, func(settings, system map[string]string) {
		for _, name := range []string{"archive_mode", "archive_command", "archive_library", "restore_command"} {
			delete(settings, name)
			delete(system, name)
		}
	})
}

// claim returns an empty directory at or beside the path of a tablespace or WAL directory.
func (j backupRecovery) claim(path string) (string, error) {
	dir, err := claimVolume(relocated.ReplaceAllString(path, ""), fmt.Sprintf("%s__%d", slotName(j.ref.Resource), j.ref.Epoch), j.a)
	if err != nil {
		return "", err
	}
	return dir, j.change(func(r *record) { r.Volumes = slices.Concat(r.Volumes, []string{dir}) })
}

func (j backupRecovery) runWithProgress(cmd *exec.Cmd) error {
	done := make(chan error, 1)
	go func() {
		_, err := run(cmd)
		done <- err
	}()
	for {
		size, total := bytesIn(append([]string{j.data()}, j.r.Volumes...)), max(j.backup.Info.Size, 1)
		j.ref.Report(int(70*min(size, total)/total), fmt.Sprintf("restoring backup %s: %d of %d MiB", j.backup.Label, size>>20, total>>20))
		select {
		case err := <-done:
			return err
		case <-time.After(2 * time.Second):
		}
	}
}

// bytesIn estimates the size of directories that are being filled.
func bytesIn(dirs []string) (size int64) {
	for _, dir := range dirs {
		entries, _ := os.ReadDir(dir) // an unreadable directory only lowers the estimate
		for _, e := range entries {
			if e.Type() == fs.ModeDir {
				size += bytesIn([]string{filepath.Join(dir, e.Name())})
			} else if info, err := e.Info(); err == nil {
				size += info.Size()
			}
		}
	}
	return size
}

var tracksCommitTimes = regexp.MustCompile(`track_commit_timestamp setting: +on`)

// serverOptions returns the command line of the temporary server. It takes only the settings that
// affect the data from the backup, whose other settings may refer to another host's files.
func (j backupRecovery) serverOptions(ctx context.Context) ([]string, error) {
	out, err := j.runTool(ctx, "pg_controldata", "-D", j.data())
	if err != nil {
		return nil, err
	}
	c, err := parseControl(out)
	if err != nil {
		return nil, err
	}
	files, err := filesIn(j.data()).read(j.a)
	if err != nil {
		return nil, err
	}
	values := effective(files.settings.values(), j.ref.Spec.Postgres.Settings, files.system.values())
	for i, name := range limitSettings {
		if n, err := strconv.Atoi(values[name]); err == nil {
			c.Limits[i] = max(c.Limits[i], n)
		}
	}
	rules := filepath.Join(j.dir.Conf(), "reject.conf")
	return append([]string{"-D", j.data()}, options(slices.Concat(c.Limits.above(limits{}), isolation(), [][2]string{
		{"config_file", os.DevNull},
		{"data_directory", j.data()},
		{"hba_file", rules},
		{"ident_file", os.DevNull},
		{"unix_socket_directories", "@forestall-" + rand.Text()},
		{"ssl", "off"},
		{"wal_log_hints", "on"},
		{originsSetting(j.data()), strconv.Itoa(recoveredOrigins)},
		{"track_commit_timestamp", strconv.FormatBool(tracksCommitTimes.MatchString(out) || enabled(values["track_commit_timestamp"]))},
		{"shared_preload_libraries", values["shared_preload_libraries"]},
		{"default_transaction_read_only", "off"},
		// New WAL stays queued for the archiver of the real server.
		{"archive_mode", "on"},
		{"archive_command", ""},
	}))...), durable.WriteFile(rules, []byte("local all all reject\n"), 0o640)
}

// replay runs the temporary server until it logs a line that contains until, and shuts it down. It
// returns the end of the log.
func (j backupRecovery) replay(ctx context.Context, args []string, signalFile, until string) (string, error) {
	if err := j.a.Write(j.data(), signalFile, nil); err != nil {
		return "", err
	}
	cmd := j.command(ctx, j.a, slices.Concat([]string{"postgres"}, args, options([][2]string{
		{"restore_command", restoreCommand(j.repo.PgBackRestSpec, j.liveWAL) + orSkippedHistory(j.timeline, j.newTimeline)},
		{"recovery_target_timeline", j.targetTimeline()},
		{"restart_after_crash", "off"},
	}))...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGQUIT) } // unlike a kill, it frees shared memory
	output, input := io.Pipe()
	cmd.Stdout, cmd.Stderr = input, input
	if err := cmd.Start(); err != nil {
		return "", err
	}
	go func() { input.CloseWithError(cmd.Wait()) }()
	var tail []string
	var err, stopping error
	reached := false
	for lines := bufio.NewReader(output); err == nil; {
		var line string
		line, err = lines.ReadString('\n')
		tail = append(tail[max(0, len(tail)-100):], line)
		if _, file, ok := strings.Cut(line, `restored log file "`); ok && !strings.Contains(file, ".history") {
			j.ref.Report(80, fmt.Sprintf("replaying WAL segment %.24s", file))
		}
		if !reached && strings.Contains(line, until) {
			reached, stopping = true, cmd.Process.Signal(syscall.SIGINT)
		}
	}
	log := strings.Join(tail, "")
	switch {
	case ctx.Err() != nil:
		return "", context.Cause(ctx)
	case strings.Contains(log, "before configured recovery target was reached"):
		return "", j.unreachable(lastCommit(log))
	case !reached || !errors.Is(err, io.EOF):
		return "", fmt.Errorf("the recovery of backup %s failed: %s", j.backup.Label, forestall.QuoteOutput(errorSummary(log)))
	}
	return log, stopping
}

// loggedAfter returns the rest of the first line of log that contains text.
func loggedAfter(log, text string) string {
	_, rest, _ := strings.Cut(log, text)
	rest, _, _ = strings.Cut(rest, "\n")
	return rest
}

func lastCommit(log string) string {
	if at := loggedAfter(log, "last completed transaction was at log time "); at != "" {
		return " (last commit at " + at + ")"
	}
	return ""
}

// replayArchive replays all archived WAL as a standby, and returns where streaming must continue.
func (j backupRecovery) replayArchive(ctx context.Context) (uint64, error) {
	const waiting = "waiting for WAL to become available at "
	args, err := j.serverOptions(ctx)
	if err != nil {
		return 0, err
	}
	log, err := j.replay(ctx, args, standbySignal, waiting)
	if err != nil {
		return 0, err
	}
	return parseLSN(loggedAfter(log, waiting))
}

// recoverToTarget leaves a cleanly stopped database on a new timeline, after running sql in it. It
// describes the result.
func (j backupRecovery) recoverToTarget(ctx context.Context, sql string) (string, error) {
	args, err := j.serverOptions(ctx)
	if err != nil {
		return "", err
	}
	var target [][2]string
	switch at, timed := j.target.At(); {
	case timed:
		target = [][2]string{{"recovery_target_time", at.UTC().Format("2006-01-02 15:04:05.999999-07")}}
	case j.target.LSN != "":
		target = [][2]string{{"recovery_target_lsn", j.target.LSN}, {"recovery_target_inclusive", "off"}}
	case j.target.Name != "":
		target = [][2]string{{"recovery_target_name", j.target.Name}}
	}
	log, err := j.replay(ctx, slices.Concat(args, options(target), []string{"-c", "recovery_target_action=promote"}), "recovery.signal", "database system is ready to accept connections")
	if err != nil {
		return "", err
	}
	if err := editHistory(j.data(), j.a, trimHistory); err != nil {
		return "", err
	}
	if target == nil {
		if err := j.checkReachedEnd(ctx, log); err != nil {
			return "", err
		}
	}
	return fmt.Sprintf("recovered backup %s to %s%s", j.backup.Label, j.target, lastCommit(log)), j.admitAgent(ctx, args, sql)
}

// checkReachedEnd detects a gap in the archive, at which a recovery without a target just ends.
func (j backupRecovery) checkReachedEnd(ctx context.Context, log string) error {
	out, err := j.runTool(ctx, "pg_controldata", "-D", j.data())
	if err != nil {
		return err
	}
	c, err := parseControl(out)
	if err != nil {
		return err
	}
	text, _, _ := strings.Cut(loggedAfter(log, "redo done at "), " ")
	end, err := parseLSN(text)
	if _, last := j.repo.archive(); err == nil && timelineOf(last) == j.timeline && segment(end+c.SegmentSize, c.SegmentSize) < last[8:] {
		return fmt.Errorf("the archive continues to segment %s, but WAL is missing after %s%s; to accept the loss, use that LSN as the target", last, text, lastCommit(log))
	}
	return err
}

// editHistory rewrites the newest history file of a stopped server.
func editHistory(data string, a owned.Account, edit func(string) (string, error)) error {
	wal := filepath.Join(data, "pg_wal")
	path := filepath.Join(wal, historyName(newestTimeline(wal)))
	return prereq.AsAccount(a, func() error {
		before, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		after, err := edit(string(before))
		if err != nil {
			return err
		}
		return durable.WriteFile(path, []byte(after), 0o600)
	})
}

// readmit is like bootstrap for a database that may already have the role, with an older password,
// and the epoch of another group.
const readmit = `SET search_path = pg_catalog;

DO $$BEGIN CREATE ROLE ${role}; EXCEPTION WHEN duplicate_object THEN NULL; END$$;

ALTER ROLE ${role} LOGIN REPLICATION PASSWORD '${verifier}';

DROP TABLE IF EXISTS forestall.writer;

` + grants + `ALTER SCHEMA forestall OWNER TO ${role};

`

func (j backupRecovery) admitAgent(ctx context.Context, args []string, sql string) error {
	spec := j.ref.Spec.Postgres
	secret, err := password(ctx, spec)
	if err != nil {
		return err
	}
	verifier, err := scram(secret, []byte(rand.Text()))
	if err != nil {
		return err
	}
	cmd := j.command(ctx, j.a, slices.Concat([]string{"postgres", "--single", "-j"}, args, []string{database})...)
	cmd.Stdin = strings.NewReader(strings.NewReplacer("${role}", spec.User, "${verifier}", verifier).Replace(readmit + sql))
	out, err := cmd.CombinedOutput() // an SQL error does not change the exit status
	if err != nil || bytes.Contains(out, []byte("ERROR:")) {
		return fmt.Errorf("set up role %s: %w: %s", spec.User, cmp.Or(err, forestall.ErrRefused), forestall.QuoteOutput(errorSummary(string(out))))
	}
	return nil
}
