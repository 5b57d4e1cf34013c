package postgres

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/pglogin"
	"github.com/forestall/forestall/internal/host/procset"
)

// userConfig is the part of a spec that only PostgreSQL can validate.
type userConfig struct {
	BinDir   string            `json:"bin_dir"`
	Settings map[string]string `json:"settings,omitempty"`
	HBA      []string          `json:"hba,omitempty"`
}

func userConfigOf(spec *forestall.PostgresSpec) *userConfig {
	return &userConfig{spec.BinDir, spec.Settings, spec.HBA}
}

func (c *userConfig) digest() string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q", *c)))
}

// usable returns ref with the last valid configuration if Reload rejected the one in its spec,
// so that a typo cannot prevent a restart or a failover.
func (r *record) usable(ref drivers.Ref) drivers.Ref {
	if r.Accepted == nil || r.Rejected == "" || r.Rejected != userConfigOf(ref.Spec.Postgres).digest() {
		return ref
	}
	spec := *ref.Spec.Postgres
	spec.BinDir, spec.Settings, spec.HBA = r.Accepted.BinDir, r.Accepted.Settings, r.Accepted.HBA
	ref.Spec.Postgres = &spec
	return ref
}

// admit checks and stores the task's epoch. It replaces a rejected configuration in ref with
// the last valid one.
func admit(ref *drivers.Ref) (record, error) {
	r, err := stateFile.Admit(*ref)
	*ref = r.usable(*ref)
	return r, err
}

// reloaded is the outcome of the last Reload of a server.
type reloaded struct {
	inputs   string // see reloadInputs
	err      error
	at       time.Time
	password string // known to be valid on this server while it is the primary
}

// revalidateAfter is the interval after which a rejected configuration is validated again
// although the spec is unchanged. A missing library may have been installed, for example.
const revalidateAfter = 30 * time.Second

// Reload implements drivers.Reloader. It applies settings, access rules, TLS files
// and the replication password. PostgreSQL validates the configuration first.
func (d *Driver) Reload(ctx context.Context, ref drivers.Ref) ([]forestall.PendingChange, error) {
	p := dirOf(ref)
	r, _, err := stateFile.Observe(ref)
	if err != nil {
		return nil, ref.Wrap("reload", err)
	}
	server, runs := p.server()
	if !runs || r.Resource == "" || r.Released || r.Adopted != nil && !r.Adopted.Taken {
		return nil, nil
	}
	var pending []forestall.PendingChange
	err = d.pool.use(ctx, ref, p, r.Port, func(c *pgx.Conn) error {
		failed := d.applySpec(ctx, ref, p, &r, server, c)
		pending, err = d.pendingRestart(ctx, r.usable(ref), p, r, server, c)
		if failed == nil && ref.Restarting {
			failed = d.checkStart(ctx, ref, p, r)
		}
		if failed != nil {
			return failed
		}
		return err
	})
	if starting(err) {
		return nil, nil
	}
	if !r.Writer && !ref.Restarting { // last, because it may restart the server
		d.keepSlotCopies(ctx, r.usable(ref), p, &r)
	}
	return pending, ref.Wrap("reload", err)
}

func (d *Driver) applySpec(ctx context.Context, ref drivers.Ref, p resourceDir, r *record, server procset.Proc, c *pgx.Conn) error {
	a, err := accountOf(ref.Spec.Postgres)
	if err != nil {
		return err
	}
	var standby bool
	var files []string
	err = c.QueryRow(ctx, "SELECT pg_is_in_recovery(), ARRAY(SELECT current_setting(name) FROM unnest($1::text[]) name)", tlsFileSettings).Scan(&standby, &files)
	if err != nil {
		return err
	}
	if standby && r.Writer {
		return nil // a promotion may be under way, and its start-up block must stay in the configuration
	}
	last, _ := d.reloads.get(p)
	defer func() { d.reloads.set(p, last) }()
	if inputs := reloadInputs(ref.Spec.Postgres, p, server, files); inputs != last.inputs || last.err != nil && time.Since(last.at) > revalidateAfter {
		last = reloaded{}
		err := d.applyConfig(ctx, ref, p, r, a, c)
		if err != nil && !errors.Is(err, errInvalidConfig) {
			return err
		}
		last = reloaded{inputs: inputs, err: err, at: time.Now()}
	}
	err = errors.Join(last.err, checkAlterSystem(p, *r), d.applyPassword(ctx, ref, p, *r, a, &last), d.shareConfig(ctx, r.usable(ref), p, r))
	if !standby {
		err = errors.Join(err, exposePartialSegments(p, a), d.watchArchive(ctx, ref, p, r.Port, a, server, c))
	} else if r.Source != "" {
		d.followArchive(ctx, ref, p, r.Source, c)
	}
	err = errors.Join(err, writeWrapper(ref, p, *r), clearAbandonedStage(ctx, ref, *r))
	if err = errors.Join(err, keepSlots(ctx, ref, p, r, c, standby)); standby {
		d.compareLibraries(ctx, ref, p, r.Source, c)
	}
	if len(r.Volumes) > 0 { // earlier releases also listed those of complete data
		err = errors.Join(err, r.forgetVolumes(p, linkedVolumes(p.Data())))
	}
	if r.Writer {
		err = errors.Join(err, renumberEpochTable(ctx, c))
	}
	return err
}

// reloadInputs returns a string that changes when the server must be reloaded.
func reloadInputs(spec *forestall.PostgresSpec, p resourceDir, server procset.Proc, files []string) string {
	for _, name := range slices.Sorted(maps.Keys(spec.Settings)) {
		if lower := strings.ToLower(name); slices.Contains(tlsFileSettings, lower) || strings.HasPrefix(lower, "include") {
			files = append(files, spec.Settings[name])
		}
	}
	// An access rule can refer to a file with @ or an include directive.
	for _, word := range strings.FieldsFunc(strings.Join(spec.HBA, " "), func(r rune) bool { return strings.ContainsRune(" \t,@\"", r) }) {
		if filepath.IsAbs(word) {
			files = append(files, word)
		}
	}
	if spec.TLS == forestall.TLSIssued {
		files = append(files, p.workload().PairFile())
	}
	var stamps []string
	if spec.PgBackRest != nil {
		stamps = backRestArgs(*spec.PgBackRest)
	}
	for _, file := range files {
		if file != "" {
			stamps = append(stamps, fileStamp(p.inData(file)))
		}
	}
	return fmt.Sprintln(server.PID, server.Start, userConfigOf(spec).digest(), spec.SSLMode, int64(spec.MaxSlotWAL), stamps)
}

// applyConfig writes and validates the configuration, and has the server load it. If
// validation fails, it restores the last valid configuration.
func (d *Driver) applyConfig(ctx context.Context, ref drivers.Ref, p resourceDir, r *record, a owned.Account, c *pgx.Conn) error {
	if err := d.configure(ref, p, *r, a, mode{}); err != nil {
		return err
	}
	config := userConfigOf(ref.Spec.Postgres)
	if err := d.validateConfig(ctx, ref, p, *r, a); err != nil {
		if errors.Is(err, errInvalidConfig) {
			err = errors.Join(err, r.change(p, func(r *record) { r.Rejected = config.digest() }))
		}
		return errors.Join(err, d.configure(r.usable(ref), p, *r, a, mode{}))
	}
	if err := r.change(p, func(r *record) { r.Accepted, r.Rejected = config, "" }); err != nil {
		return err
	}
	var before string
	if err := c.QueryRow(ctx, "SELECT extract(epoch FROM pg_conf_load_time())::text").Scan(&before); err != nil {
		return err
	}
	if err := reload(p); err != nil {
		return err
	}
	for loaded := before; loaded == before; {
		if err := owned.Sleep(ctx, 5*time.Millisecond); err != nil {
			return fmt.Errorf("wait for the server to reload its configuration: %w", err)
		}
		if err := c.QueryRow(ctx, "SELECT extract(epoch FROM pg_conf_load_time())::text").Scan(&loaded); err != nil {
			return err
		}
	}
	return nil
}

// applyPassword writes the current replication password to the WAL receiver's password file.
// On the primary, it also changes the role's password.
func (d *Driver) applyPassword(ctx context.Context, ref drivers.Ref, p resourceDir, r record, a owned.Account, last *reloaded) error {
	const invalidPassword = "28P01"
	spec := ref.Spec.Postgres
	secret, err := d.logins.Password(ctx, loginOf(spec))
	if err != nil {
		return err
	}
	if err := writePassFile(spec, p, a, secret); err != nil || !r.Writer || last.password == secret {
		return err
	}
	c, err := d.logins.Open(ctx, loginOf(spec), r.Address(ref.Host), "forestall", nil)
	if err == nil {
		pglogin.Close(c)
		last.password = secret
	}
	if pglogin.Code(err) != invalidPassword {
		return nil // probes report other failures, and the next call checks again
	}
	// Read the password again. The failed login cleared the password cache, so the role is never
	// set to an outdated password.
	if secret, err = d.logins.Password(ctx, loginOf(spec)); err != nil {
		return err
	}
	if err := d.setPassword(ctx, ref, p, r, a, secret); err != nil {
		return fmt.Errorf("cannot give role %[1]s its new password; run \\password %[1]s in psql as a superuser: %w", spec.User, err)
	}
	d.cfg.Log.Info("changed the password of the replication role", "group", ref.Group, "resource", ref.Resource)
	last.password = secret
	return nil
}

func (d *Driver) setPassword(ctx context.Context, ref drivers.Ref, p resourceDir, r record, a owned.Account, secret string) error {
	const insufficientPrivilege = "42501"
	verifier, err := scram(secret, []byte(rand.Text()))
	if err != nil {
		return err
	}
	// The commit must not wait for standbys that need the new password to connect.
	statements := "SET synchronous_commit = local; SET default_transaction_read_only = off; ALTER ROLE " + pgx.Identifier{ref.Spec.Postgres.User}.Sanitize() + " PASSWORD '" + verifier + "';"
	if err := d.statement(ctx, ref, p, r.Port, statements); pglogin.Code(err) != insufficientPrivilege {
		return err
	}
	// PostgreSQL 15 does not let a replication role change its own password. The
	// server's user can usually log in as the superuser by peer authentication.
	cmd := d.command(ctx, ref, p, a, "psql", "-X", "--no-password", "-v", "ON_ERROR_STOP=1", "-h", "/proc/self/cwd", "-p", strconv.Itoa(r.Port), "-U", "postgres", "-d", database)
	cmd.Dir, cmd.Stdin = p.Run(), strings.NewReader(statements) // the full path may be too long for a socket
	_, err = run(cmd)
	return err
}

// pendingRestart lists the differences that only a restart can apply.
func (d *Driver) pendingRestart(ctx context.Context, ref drivers.Ref, p resourceDir, r record, server procset.Proc, c *pgx.Conn) ([]forestall.PendingChange, error) {
	var pending []forestall.PendingChange
	spec := ref.Spec.Postgres
	if program := server.Program(); program != "" && program != procset.Resolved(filepath.Join(spec.BinDir, "postgres")) {
		pending = append(pending, forestall.PendingChange{Field: "postgres.bin_dir", Detail: fmt.Sprintf("%s -> %s", filepath.Dir(program), spec.BinDir)})
	}
	if port := r.wantedPort(spec); port != 0 && port != r.Port {
		pending = append(pending, forestall.PendingChange{Field: "postgres.port", Detail: fmt.Sprintf("%d -> %d", r.Port, port)})
	}
	// Also select limits such as max_connections that the driver raised on the command line to
	// let the server start. Ignore data_directory, which a reload during a promotion marks as
	// pending.
	rows, err := c.Query(ctx, `SELECT name, setting, current_setting(name) FROM pg_settings
		WHERE pending_restart AND name <> 'data_directory' OR source = 'command line' AND name = ANY($1::text[]) ORDER BY name`, limitSettings[:])
	if err != nil {
		return nil, err
	}
	settings, err := pgx.CollectRows(rows, pgx.RowToStructByPos[struct{ Name, Value, Shown string }])
	if err != nil {
		return nil, err
	}
	for _, s := range settings {
		values, err := d.configured(ctx, ref, p, r, s.Name)
		if err != nil {
			return nil, err
		}
		if values[0] == s.Value {
			continue // PostgreSQL keeps the flag when a change is reverted by deleting its line
		}
		change := forestall.PendingChange{Field: "postgres.settings." + s.Name, Detail: cmp.Or(s.Value, "''") + " -> " + cmp.Or(values[0], "''")}
		if s.Shown != s.Value { // postgres -C prints no unit
			change.Detail = s.Shown + " -> " + cmp.Or(spec.Settings[s.Name], "the value in the configuration files")
		}
		if slices.Contains(limitSettings[:], s.Name) {
			running, err1 := strconv.Atoi(s.Value)
			wanted, err2 := strconv.Atoi(values[0])
			if err := errors.Join(err1, err2); err != nil {
				return nil, err
			}
			change.PrimaryFirst = wanted < running
		}
		pending = append(pending, change)
	}
	return pending, nil
}
