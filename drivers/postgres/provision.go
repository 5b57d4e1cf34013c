package postgres

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/dbserver"
	"github.com/forestall/forestall/drivers/internal/dispose"
	"github.com/forestall/forestall/drivers/owned"
)

// Provision implements drivers.Driver. It makes the resource a standby of ref.Source
// at ref.Tier, by the cheapest safe method. Existing data resumes replication if it
// has not diverged; otherwise it is rewound or copied again. A resource without data
// takes a base backup. Without a source, Provision creates or adopts the group's first
// server.
func (d *Driver) Provision(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	if err := stateFile.CheckUnused(dirOf(ref).Place); err != nil {
		return drivers.Result{}, ref.Wrap("provision", withCause(err))
	}
	r, err := admit(&ref)
	if err != nil {
		return drivers.Result{}, ref.Wrap("provision", withCause(err))
	}
	p := dirOf(ref)
	if ref.Tier == forestall.Cold {
		return drivers.Result{}, ref.Wrap("provision", fmt.Errorf("PostgreSQL standbys cannot be cold, because they would have no data when the primary fails; use warm or hot: %w", forestall.ErrRefused))
	}
	if set, err := p.members(); err == nil && len(set) == 0 && ref.Tier == forestall.Warm && !r.RestedAt.IsZero() && (ref.Source == "" || ref.Source == r.Source) {
		return drivers.Result{Address: r.Address(ref.Host), Position: r.RestsAt, Message: "the warm standby is already provisioned"}, nil
	}
	began := time.Now()
	if err := stateFile.NoteRefusal(p.Place, &r, d.provision(ctx, ref, &r)); err != nil {
		return drivers.Result{}, ref.Wrap("provision", withCause(err))
	}
	s, err := d.awaitCatchUp(ctx, ref, p, r)
	if errors.Is(err, errWALRemoved) { // the second attempt detects the missing WAL and takes a base backup
		if err = d.stop(ctx, p, 0); err == nil {
			err = d.provision(ctx, ref, &r)
		}
		if err == nil {
			s, err = d.awaitCatchUp(ctx, ref, p, r)
		}
	}
	if err == nil {
		if err := checkpointNewTimeline(ctx, ref, p, s.data.Received.Timeline); err != nil {
			d.cfg.Log.Debug("the primary has not completed a checkpoint on its timeline", "resource", ref.Resource, "err", err)
		}
	}
	if err == nil && ref.Tier == forestall.Warm {
		err = d.stopWarmStandby(ctx, ref, p, &r, s)
	}
	return drivers.Result{
		Address: r.Address(ref.Host), Position: s.data.Replayed,
		Message: fmt.Sprintf("%s at %s after %v", s.data.Role, s.data.Replayed, time.Since(began).Round(time.Millisecond)) + r.origin,
	}, ref.Wrap("provision", withCause(err))
}

// stopWarmStandby stops a standby that has caught up. Activate starts it again.
func (d *Driver) stopWarmStandby(ctx context.Context, ref drivers.Ref, p resourceDir, r *record, s serverStatus) error {
	if s.data.Role == forestall.RoleWriter {
		return fmt.Errorf("the server is the primary and cannot be stopped as a warm standby: %w", forestall.ErrRefused)
	}
	if err := d.stop(ctx, p, grace(ctx, ref)); err != nil {
		return err
	}
	return r.change(p, func(r *record) { r.RestedAt, r.RestsAt = time.Now().UTC(), s.data.Replayed })
}

// provision adopts, creates or rejoins the server, and starts it.
func (d *Driver) provision(ctx context.Context, ref drivers.Ref, r *record) error {
	p := dirOf(ref)
	r.hasConfig = false
	if _, err := os.Lstat(p.Data()); err == nil && !r.OwnData && r.Adopted == nil {
		return fmt.Errorf("%s exists and was not created by Forestall; move it away or adopt it: %w", p.Data(), forestall.ErrRefused)
	}
	if target := adoptionTarget(ref, *r); target != nil {
		if err := d.adopt(ctx, ref, p, r, *target); err != nil {
			return err // never fall back to creating an empty database cluster
		}
		return writeWrapper(ref, p, *r)
	}
	var err error
	switch {
	case p.exists() && ref.Source != "":
		err = d.join(ctx, ref, p, r)
	case p.exists():
	case ref.Source != "":
		err = d.replace(ctx, ref, p, r, remains(p, *r))
	case r.Writer || r.Fenced || r.Source != "" || r.Adopted != nil || !dispose.IsEmpty(p.Data()):
		err = drivers.Because(forestall.RepairHost, "mount the disk that has the data, or restore a backup",
			fmt.Errorf("the database in %s is missing, and was not replaced with an empty one: %w", r.files(p).data, forestall.ErrRefused))
	default:
		err = d.create(ctx, ref, p, r, surplus{})
	}
	if err != nil {
		return err
	}
	share := func() { // Reload retries and reports a failure
		if err := d.shareConfig(ctx, ref, p, r); err != nil {
			d.cfg.Log.Warn("configuration is not in sync", "group", ref.Group, "resource", ref.Resource, "err", err)
		}
	}
	if ref.Source != "" && !r.hasConfig {
		share()
	}
	if err := d.start(ctx, ref, p, r); err != nil {
		return err
	}
	if ref.Source == "" {
		share()
	}
	if ref.Source != "" { // Reload retries a failure
		_ = d.pool.use(ctx, ref, p, r.Port, func(c *pgx.Conn) error { d.followArchive(ctx, ref, p, ref.Source, c); return nil })
	}
	return errors.Join(d.dropLogicalSlots(ctx, ref, p, r), writeWrapper(ref, p, *r))
}

// create makes the data directory with initdb or a base backup. It builds it in p.copy and
// then renames it, so an interrupted attempt starts over. old describes any data that it replaces.
func (d *Driver) create(ctx context.Context, ref drivers.Ref, p resourceDir, r *record, old surplus) (err error) {
	if err := d.stop(ctx, p, 0); err != nil { // kill the processes of an interrupted copy
		return err
	}
	a, err := d.layOut(ctx, ref, p)
	if err != nil {
		return err
	}
	if err := os.RemoveAll(p.copy()); err != nil {
		return err
	}
	if err := r.forgetVolumes(p, linkedVolumes(p.Data())); err != nil {
		return err
	}
	ad, inherited := r.Adopted, r.InheritsRules
	if ad != nil {
		if err := ad.stageCopy(p, a); err != nil {
			d.cfg.Log.Warn("cannot replace the adopted data directory; copying to the agent's directory", "resource", ref.Resource, "err", err)
			r.origin += "; " + ad.Data + " is no longer used, and was left unchanged"
			if err := discardData(ref, p, r, old); err != nil {
				return err
			}
			ad = nil
		}
	}
	replaced := func(r *record) { r.Source, r.Writer, r.Fenced, r.Rewinding = ref.Source, false, false, false }
	if err := r.change(p, func(r *record) {
		if r.OwnData, r.Adopted, r.InheritsRules = true, ad, false; !p.exists() {
			replaced(r)
		}
	}); err != nil {
		return err
	}
	if ad == nil {
		if err := errors.Join(os.RemoveAll(p.savedFiles()), os.Mkdir(p.copy(), 0o700), a.Own(p.copy())); err != nil {
			return err
		}
	}
	switch {
	case ref.Source != "":
		err = d.copyWithConfig(ctx, ref, p, r, a)
	case ref.Spec.Postgres.Restore != nil:
		err = d.createFromBackup(ctx, ref, p, r, a)
	default:
		err = d.initCluster(ctx, ref, p, a)
	}
	if err != nil {
		return errors.Join(err, r.change(p, func(r *record) { r.InheritsRules = inherited }))
	}
	if err := a.Write(p.copy(), standbySignal, nil); err != nil {
		return err
	}
	if ad != nil {
		if err := installCopy(ref, p, r, a, old); err != nil {
			return err
		}
		return errors.Join(r.change(p, replaced), r.forgetVolumes(p, linkedVolumes(p.Data())))
	}
	if err := ensureInclude(p.copy(), a); err != nil {
		return err
	}
	if err := discardData(ref, p, r, old); err != nil {
		return err
	}
	if err := r.change(p, replaced); err != nil {
		return err
	}
	if err := os.Rename(p.copy(), p.Data()); err != nil {
		return err
	}
	return errors.Join(dbserver.SyncDir(p.String()), r.forgetVolumes(p, linkedVolumes(p.Data())))
}

// initCluster runs initdb and creates Forestall's role. It uses single-user mode, so no server
// accepts connections meanwhile.
func (d *Driver) initCluster(ctx context.Context, ref drivers.Ref, p resourceDir, a owned.Account) error {
	ref.Report(10, "initdb")
	if _, err := d.initdb(d.command(ctx, ref, p, a, "initdb", "-D", p.copy(), "-U", "postgres", "-E", "UTF8", "--locale", "C.UTF-8", "-A", "reject", "-k")); err != nil {
		return err
	}
	if err := d.skipSystemOIDs(ctx, ref, p, a); err != nil {
		return err
	}
	secret, err := password(ctx, ref.Spec.Postgres)
	if err != nil {
		return err
	}
	verifier, err := scram(secret, []byte(rand.Text()))
	if err != nil {
		return err
	}
	cmd := d.command(ctx, ref, p, a, slices.Concat([]string{"postgres", "--single", "-j", "-D", p.copy()}, limitOptions(ref.Spec.Postgres), []string{database})...)
	cmd.Stdin = strings.NewReader(strings.NewReplacer("${role}", ref.Spec.Postgres.User, "${verifier}", verifier).Replace(bootstrap))
	out, err := cmd.CombinedOutput() // an SQL error does not change the exit status
	if err != nil || bytes.Contains(out, []byte("ERROR:")) {
		return fmt.Errorf("create role %s: %w: %s", ref.Spec.Postgres.User, cmp.Or(err, forestall.ErrRefused), errorSummary(string(out)))
	}
	return nil
}

// bootstrap is the SQL that creates Forestall's role and grants its privileges. With postgres
// -j, each statement must end with a semicolon and an empty line.
const bootstrap = `CREATE ROLE ${role} LOGIN REPLICATION PASSWORD '${verifier}';

` + grants

// copyFrom creates the replication slot on ref.Source and takes a base backup. It drops the
// slot if the backup fails.
func (d *Driver) copyFrom(ctx context.Context, ref drivers.Ref, p resourceDir, r *record, a owned.Account, walDir string) (err error) {
	if err := makeSlot(ctx, ref); err != nil {
		return fmt.Errorf("query the replication source %s: %w", ref.Source, sourceFault(err))
	}
	defer func() {
		if err == nil {
			return
		}
		after, cancel := context.WithTimeout(context.WithoutCancel(ctx), 3*time.Second)
		defer cancel()
		if derr := dropSlot(after, ref, ref.Source); derr != nil {
			err = fmt.Errorf("%w; the replication slot on %s could not be dropped: %w", err, ref.Source, derr)
		}
	}()
	if hook := ref.Spec.Postgres.BackupHook; len(hook) > 0 {
		return d.hook(ctx, ref, p, a, hook)
	}
	if done, err := d.copyFromRepository(ctx, ref, p, r, a, walDir); done || err != nil {
		return err
	}
	if ref.From != "" { // copy from a standby; the slot on the source retains the later WAL
		err := d.baseBackup(ctx, ref, p, r, a, ref.From, walDir)
		if err == nil || ctx.Err() != nil {
			return err
		}
		d.cfg.Log.Warn("base backup from a standby failed; copying from the primary", "group", ref.Group, "resource", ref.Resource, "operation", ref.Task, "node", ref.From, "err", err)
	}
	return d.baseBackup(ctx, ref, p, r, a, ref.Source, walDir, "-S", slotName(ref.Resource))
}

// baseBackup runs pg_basebackup against address, limited to postgres.copy_rate.
func (d *Driver) baseBackup(ctx context.Context, ref drivers.Ref, p resourceDir, r *record, a owned.Account, address, walDir string, more ...string) error {
	volumes, err := claimVolumes(ctx, ref, p, r, a, address, walDir)
	if err != nil {
		return err
	}
	more = append(more, volumes...)
	host, port, err := split(address)
	if err != nil {
		return err
	}
	from := conninfo("host", host, "port", strconv.Itoa(int(port)), "user", ref.Spec.Postgres.User, "application_name", "pg_basebackup") + " " + sslOptions(ref)
	cmd := d.command(ctx, ref, p, a, append([]string{
		"pg_basebackup", "-D", p.copy(), "-d", from, "-X", "stream", "-c", "fast", "-l", ownBackupLabel + "standby",
		"-r", strconv.FormatInt(int64(ref.Spec.Postgres.CopyRate)>>10, 10), "--no-password", "--progress",
	}, more...)...)
	pipe, err := cmd.StderrPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	output := ""
	for lines := newProgressScanner(pipe); lines.Scan(); {
		if percent, ok := parseProgress(lines.Text()); ok {
			ref.Report(percent, "base backup of "+address+": "+strings.TrimSpace(lines.Text()))
		} else {
			output += lines.Text() + "\n"
		}
	}
	if err := cmd.Wait(); err != nil {
		if ctx.Err() != nil {
			err = ctx.Err()
		}
		return fmt.Errorf("pg_basebackup of %s: %w: %s", address, err, errorSummary(output))
	}
	return nil
}

// hook runs postgres.backup_hook, which restores the data instead of pg_basebackup.
func (d *Driver) hook(ctx context.Context, ref drivers.Ref, p resourceDir, a owned.Account, hook []string) error {
	args, vars := make([]string, len(hook)), hookVariables(ref, p.copy())
	for i, word := range hook {
		var err error
		if args[i], err = expand(word, vars); err != nil {
			return err
		}
	}
	ref.Report(10, "running backup hook "+args[0])
	if _, err := run(d.command(ctx, ref, p, a, args...)); err != nil {
		return fmt.Errorf("backup hook: %w", err)
	}
	if _, err := os.Stat(filepath.Join(p.copy(), "PG_VERSION")); errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("backup hook %s succeeded but created no data directory in %s", args[0], p.copy())
	}
	return nil
}

func hookVariables(ref drivers.Ref, data string) map[string]string {
	return map[string]string{"data": data, "source": ref.Source, "group": string(ref.Group), "resource": string(ref.Resource)}
}

// expand replaces each ${name} in s. An unknown name is an error that lists the valid ones.
func expand(s string, vars map[string]string) (string, error) {
	var unknown error
	out := variable.ReplaceAllStringFunc(s, func(word string) string {
		v, ok := vars[strings.Trim(word, "${}")]
		if !ok || !strings.HasSuffix(word, "}") {
			unknown = fmt.Errorf("unknown variable %s; use one of ${%s}", word, strings.Join(slices.Sorted(maps.Keys(vars)), "}, ${"))
		}
		return v
	})
	return out, unknown
}

var variable = regexp.MustCompile(`\$\{[^}]*\}?`)

// newProgressScanner splits the output of pg_basebackup into lines. A progress line ends in a
// carriage return instead of a line feed.
func newProgressScanner(r interface{ Read([]byte) (int, error) }) *bufio.Scanner {
	s := bufio.NewScanner(r)
	s.Split(func(data []byte, end bool) (int, []byte, error) {
		if at := bytes.IndexAny(data, "\r\n"); at >= 0 {
			return at + 1, data[:at], nil
		}
		if end && len(data) > 0 {
			return len(data), data, nil
		}
		return 0, nil, nil
	})
	return s
}

// parseProgress returns the percentage in a line such as "23124/23124 kB (100%), 1/1
// tablespace", capped at 99.
func parseProgress(line string) (int, bool) {
	_, rest, ok := strings.Cut(line, " kB (")
	number, _, found := strings.Cut(rest, "%)")
	percent, err := strconv.Atoi(strings.TrimSpace(number))
	return min(percent, 99), ok && found && err == nil && percent >= 0
}

// dropSlotsOf drops Forestall's inactive physical slots on the local server, except keep. On a
// former primary they would never advance again, and would retain WAL.
func dropSlotsOf(ctx context.Context, ref drivers.Ref, p resourceDir, port int, keep string) error {
	var n int
	err := queryLocal(ctx, ref, p, port, `SELECT count(pg_drop_replication_slot(slot_name)) FROM pg_replication_slots
		WHERE slot_type = 'physical' AND NOT active AND slot_name <> '`+keep+`' AND left(slot_name, length('`+slotPrefix+`')) = '`+slotPrefix+`'`, &n)
	if err != nil {
		return fmt.Errorf("drop the replication slots of former standbys: %w", err)
	}
	return nil
}
