package forestall

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
)

var postgresDriver = driverEntry{
	Capabilities: Capabilities{
		Driver: "postgres", Kinds: []Kind{Database}, HoldsData: true, Fenceable: true, Synchronous: true, Adoption: true, Preflight: true,
		Keys: DriverKeys{Sync: "postgres.sync", SyncPolicy: "postgres.sync_policy", Backups: "postgres.pgbackrest", Restore: "postgres.restore", ExternalPrimary: "postgres.standby_of"},
	},
	present:           func(s GroupSpec) bool { return s.Postgres != nil },
	sectionHint:       "with at least postgres.password_file",
	wrongDriverRemedy: "use postgres, or remove the postgres section",
	defaults:          func(s GroupSpec) GroupSpec { s.Postgres = s.Postgres.withDefaults(); return s },
	validate:          GroupSpec.validatePostgres,
	configure:         GroupSpec.postgresCapabilities,
	crossSite:         GroupSpec.postgresCrossSite,
	defaultProbe:      writeProbe("postgres"),
	probeType:         "postgres",
	probeFields:       []string{"password_file", "password_command"},
	keywordFields:     []string{"sslmode", "tls", "long_transactions"},
	access:            GroupSpec.postgresAccess,
	accounts:          GroupSpec.postgresAccounts,
	unrestricted:      []string{"slots"},
	delay:             GroupSpec.postgresWithDelay,
	delayed:           GroupSpec.postgresDelayed,
	changes: FieldChanges{
		Live: []string{
			"copy_rate", "backup_hook", "max_lag", "ready_query", "long_transactions", "drain_for", "stop_grace",
			"sync", "sync_policy", "veto", "standby_of", "restore", "adopt_replicas", "adopt_async",
		},
		Reload:     []string{"password_file", "password_command", "client_password_file", "client_user", "client_database", "sslmode", "tls", "settings", "hba", "max_slot_wal", "slots", "pgbackrest"},
		Restart:    []string{"bin_dir", "port"},
		Immutable:  []string{"os_user", "user"},
		RemoveOnly: []string{"adopt"}, // a running group cannot adopt another primary
	},
}

// PostgresSpec configures the postgres driver. It refers to the password by file or
// command and never contains it.
type PostgresSpec struct {
	// BinDir is the directory of the PostgreSQL programs, which selects the major version.
	// Default: /usr/lib/postgresql/15/bin.
	BinDir string `json:"bin_dir,omitempty" names:"program"`
	// OSUser is the operating system user that runs the server. It cannot be root.
	// Default: postgres if the agent is root, otherwise the agent's user.
	OSUser string `json:"os_user,omitempty" names:"user"`
	// Port is the port of the servers that Forestall creates. Default: a free port.
	Port int `json:"port,omitempty"`
	// User is the database role that Forestall uses for replication and monitoring. It
	// must not be a superuser. Default: forestall.
	User string `json:"user,omitempty"`
	// PasswordFile is secret:NAME for a generated password, or the path, on each node, of a one-line
	// file with that role's password. Set either this or password_command.
	PasswordFile string `json:"password_file,omitempty" names:"file"`
	// PasswordCommand is a program, with arguments, that prints the password. It runs
	// without a shell.
	PasswordCommand []string `json:"password_command,omitempty" names:"program"`
	// ClientPasswordFile declares an account for applications. It is secret:NAME for a generated password, or
	// the path of a one-line file on each node. Forestall creates the account and its database, and
	// keeps its password up to date. Default: no such account.
	ClientPasswordFile string `json:"client_password_file,omitempty" names:"file"`
	// ClientUser is the name of that account. Default: app.
	ClientUser string `json:"client_user,omitempty"`
	// ClientDatabase is the database that the account owns. Default: the value of client_user.
	ClientDatabase string `json:"client_database,omitempty"`
	// SSLMode is libpq's sslmode for connections between nodes. Default: prefer.
	SSLMode string `json:"sslmode,omitempty"`
	// Settings holds postgresql.conf settings. Those that Forestall manages, such as
	// primary_conninfo, are rejected.
	Settings map[string]string `json:"settings,omitempty" redact:"true"`
	// HBA lists pg_hba.conf lines for clients. A new group with tls issued gets hostssl instead of
	// host, except on loopback. Default: [host all all all scram-sha-256].
	HBA []string `json:"hba,omitempty" redact:"true"`
	// CopyRate limits a base backup in bytes per second, from 32KiB to 1GiB. Default:
	// 64MiB.
	CopyRate Bytes `json:"copy_rate,omitempty"`
	// BackupHook is a program, with arguments, that restores a base backup into ${data},
	// instead of copying from a running server. ${source}, ${group} and ${resource} are
	// also expanded.
	BackupHook []string `json:"backup_hook,omitempty" names:"program"`
	// MaxLag is the replication lag up to which a standby counts as ready. Default: 16MiB.
	MaxLag Bytes `json:"max_lag,omitempty"`
	// MaxSlotWAL limits the WAL retained for a disconnected standby. Default: 4GiB.
	MaxSlotWAL Bytes `json:"max_slot_wal,omitempty"`
	// ReadyQuery is a query that must succeed in the database postgres for a server to be
	// ready. Default: SELECT 1.
	ReadyQuery string `json:"ready_query,omitempty"`
	// LongTransactions is how a switchover treats open transactions: wait (for drain_for,
	// then postpone the move), postpone (at once) or terminate (after drain_for). Default:
	// wait.
	LongTransactions string `json:"long_transactions,omitempty"`
	// DrainFor is how long a switchover waits for open transactions. Default: 10s.
	DrainFor Duration `json:"drain_for,omitempty"`
	// StopGrace is the time allowed for a clean shutdown before SIGKILL. Default: 30s.
	StopGrace Duration `json:"stop_grace,omitempty"`
	// Sync is the number of standbys that must flush a commit before it is acknowledged.
	// 0 is asynchronous. Default: 1 if the primary's datacenter has a permanent hot standby, otherwise 0.
	Sync *int `json:"sync,omitempty"`
	// SyncPolicy applies while too few synchronous standbys are available. With strict,
	// commits block. With "degrade_after 30s", they block for that long and then wait only
	// for the available standbys. Default: strict, or degrade_after 5s if sync has its default and
	// there is only one such standby.
	SyncPolicy string `json:"sync_policy,omitempty"`
	// Veto is a program, with arguments, that runs on the primary's node as os_user before
	// each planned move. It blocks the move unless it exits with 0 within 10s. ${group}
	// and ${resource} are expanded.
	Veto []string `json:"veto,omitempty" names:"program"`
	// Adopt names a running primary to take over instead of creating a new database.
	Adopt *AdoptSpec `json:"adopt,omitempty"`
	// AdoptReplicas lists running streaming replicas of the adopted primary that
	// become standbys without being copied again. It requires adopt. Default: none.
	AdoptReplicas []AdoptSpec `json:"adopt_replicas,omitempty"`
	// AdoptAsync permits adopting a primary that commits synchronously into a group
	// whose sync is lower, so that commits wait for fewer standbys or for none.
	// Default: false, which refuses such an adoption.
	AdoptAsync bool `json:"adopt_async,omitempty"`
	// StandbyOf is the host:port of an external primary. A new group's copies replicate from it
	// until forestall group failover promotes one. It has no effect afterwards. Default: none.
	StandbyOf string `json:"standby_of,omitempty"`
	// Slots lists physical replication slots that follow the primary, for clients such as
	// Barman and pg_receivewal. Default: none.
	Slots []string `json:"slots,omitempty"`
	// TLS can be issued, which gives each server a certificate from the cluster's CA and
	// renews it, or disable. With issued, replication uses sslmode verify-full. Default: issued,
	// unless the group has TLS settings or a certificate of its own.
	TLS string `json:"tls,omitempty"`
	// PgBackRest is the group's stanza. Forestall archives WAL to it, creates standbys from its
	// backups and uses it for point-in-time recovery. Default: none.
	PgBackRest *PgBackRestSpec `json:"pgbackrest,omitempty"`
	// Restore creates the group from a backup instead of an empty database. It has no effect once
	// the group has a primary. Default: none.
	Restore *RestoreSpec `json:"restore,omitempty"`
}

// Values of PostgresSpec.LongTransactions.
const (
	WaitForTransactions   = "wait"
	PostponeTheMove       = "postpone"
	TerminateTransactions = "terminate"
)

// DegradeAfter returns how long commits block before the writer may wait for fewer
// standbys. It returns false if the policy is not degrade_after.
func (p *PostgresSpec) DegradeAfter() (time.Duration, bool) {
	policy := syncPolicyOf(p.SyncStandbys(), p.SyncPolicy)
	return policy.DegradeAfter, policy.Degrades
}

func (p *PostgresSpec) withDefaults() *PostgresSpec {
	if p == nil {
		return nil
	}
	d := *p
	setDefault(&d.BinDir, "/usr/lib/postgresql/15/bin")
	setDefault(&d.User, "forestall")
	setDefault(&d.SSLMode, "prefer")
	if len(d.HBA) == 0 {
		d.HBA = []string{"host all all all scram-sha-256"}
	}
	setDefault(&d.CopyRate, 64<<20)
	setDefault(&d.MaxLag, 16<<20)
	setDefault(&d.MaxSlotWAL, 4<<30)
	setDefault(&d.ReadyQuery, "SELECT 1")
	setDefault(&d.LongTransactions, WaitForTransactions)
	setDefault(&d.DrainFor, Duration(10*time.Second))
	setDefault(&d.StopGrace, Duration(30*time.Second))
	if d.SyncStandbys() > 0 {
		setDefault(&d.SyncPolicy, StrictSync)
	}
	if d.Adopt != nil {
		a := *d.Adopt
		setDefault(&a.Port, 5432)
		d.Adopt = &a
	}
	d.setBackupDefaults()
	return &d
}

// postgresManagedSettings lists the settings that only the driver may set, because they
// control write access, replication, recovery and client access.
var postgresManagedSettings = []string{
	"application_name", "cluster_name", "config_file", "data_directory", "external_pid_file", "hba_file", "hot_standby", "ident_file",
	"listen_addresses", "max_slot_wal_keep_size", "port", "primary_conninfo", "primary_slot_name", "promote_trigger_file",
	"recovery_end_command", "recovery_target", "recovery_target_action", "recovery_target_inclusive", "recovery_target_lsn",
	"recovery_target_name", "recovery_target_time", "recovery_target_timeline", "recovery_target_xid", "restart_after_crash",
	"synchronous_standby_names", "unix_socket_directories", "wal_log_hints", "wal_retrieve_retry_interval",
}

func (s GroupSpec) validatePostgres(f *fieldChecker) {
	p := s.Postgres
	if s.WriterPolicy != Single {
		f.add("writer_policy", s.WriterPolicy, "use single: a PostgreSQL group has one primary")
	}
	if !strings.HasPrefix(p.BinDir, "/") {
		f.add("postgres.bin_dir", p.BinDir, "use an absolute path")
	}
	f.inRange("postgres.port", p.Port, 0, 65535)
	if p.User == "postgres" || !PlainRole(p.User) {
		f.add("postgres.user", p.User, "use a dedicated non-superuser role whose name contains only a-z, 0-9 and '_'")
	}
	switch {
	case p.PasswordFile == "" && len(p.PasswordCommand) == 0:
		f.missing("postgres.password_file", "set this or postgres.password_command to supply the password of role "+p.User)
	case p.PasswordFile != "" && len(p.PasswordCommand) > 0:
		f.add("postgres.password_file", p.PasswordFile, "set either this or postgres.password_command, not both")
	case p.PasswordFile != "" && !isPasswordSource(p.PasswordFile):
		f.add("postgres.password_file", p.PasswordFile, "use an absolute path, or secret:NAME for a generated password")
	}
	s.validatePostgresClient(f)
	oneOf(f, "postgres.sslmode", p.SSLMode, "disable", "prefer", "require", "verify-ca", "verify-full")
	f.settings("postgres.settings.", p.Settings, postgresManagedSettings, func(name string) string {
		if isSettingName(name) {
			return ""
		}
		return "a-z, 0-9, '_' and '.'"
	})
	for i, line := range p.HBA {
		if strings.ContainsAny(line, "\n\r\x00") || strings.HasPrefix(strings.TrimSpace(line), "@") {
			f.add(fmt.Sprintf("postgres.hba[%d]", i), "...", "use exactly one pg_hba.conf line per entry")
		}
	}
	s.rejectColdStandbys(f)
	f.sizeInRange("postgres.copy_rate", p.CopyRate, 32<<10, 1<<30)
	f.sizeInRange("postgres.max_lag", p.MaxLag, 1, math.MaxInt64)
	f.sizeInRange("postgres.max_slot_wal", p.MaxSlotWAL, 32<<20, 1<<50)
	oneOf(f, "postgres.long_transactions", p.LongTransactions, WaitForTransactions, PostponeTheMove, TerminateTransactions)
	f.durationInRange("postgres.drain_for", p.DrainFor, time.Millisecond, time.Hour)
	f.durationInRange("postgres.stop_grace", p.StopGrace, time.Millisecond, time.Hour)
	s.validateSync(f, p)
	if len(p.Veto) > 0 && !strings.HasPrefix(p.Veto[0], "/") {
		f.add("postgres.veto[0]", p.Veto[0], "use an absolute path")
	}
	for _, name := range slices.Sorted(maps.Keys(p.Settings)) {
		if strings.EqualFold(name, "wal_level") {
			oneOf(f, "postgres.settings."+name, p.Settings[name], "replica", "logical")
		}
	}
	s.validateAdoption(f)
	p.validateExternalReplication(f)
	p.validateBackups(f)
}

// validateSync rejects synchronous replication settings that the group cannot satisfy.
func (s GroupSpec) validateSync(f *fieldChecker, p *PostgresSpec) {
	s.validateSyncPolicy(f, "postgres", p.SyncStandbys(), p.SyncPolicy)
	if p.SyncStandbys() == 0 {
		return
	}
	for name, value := range p.Settings { // setting names are case-insensitive
		if strings.EqualFold(name, "synchronous_commit") && !slices.Contains([]string{"on", "remote_apply"}, value) {
			f.add("postgres.settings."+name, value, "use on or remote_apply; weaker values defeat postgres.sync")
		}
	}
}

// PlainRole reports whether s is a role name that never needs quoting.
func PlainRole(s string) bool {
	ok := s != "" && len(s) < 64 && (s[0] < '0' || s[0] > '9')
	for _, r := range s {
		ok = ok && (r >= 'a' && r <= 'z' || r >= '0' && r <= '9' || r == '_')
	}
	return ok
}

func isSettingName(s string) bool {
	space, name, custom := strings.Cut(s, ".")
	return PlainRole(strings.ToLower(space)) && (!custom || PlainRole(strings.ToLower(name)))
}

// TLSIssued is the value of PostgresSpec.TLS, MySQLSpec.TLS and RedisSpec.ReplicationTLS with which
// servers use certificates from the cluster's CA.
const TLSIssued = "issued"

func (s GroupSpec) postgresCapabilities(c Capabilities) Capabilities {
	if p := s.Postgres; p != nil {
		c.Adopt, c.AdoptReplicas, c.Sync = p.Adopt, p.AdoptReplicas, syncPolicyOf(p.SyncStandbys(), p.SyncPolicy)
		c.Backups, c.FromBackup, c.ExternalPrimary = p.PgBackRest != nil, p.Restore != nil, p.StandbyOf
		for name, value := range p.Settings {
			if strings.EqualFold(name, "default_transaction_read_only") {
				c.Frozen = c.Frozen || strings.EqualFold(value, "on") || strings.IndexAny(value, "tTyY1") == 0
			}
		}
	}
	return c
}

func (s GroupSpec) postgresAccess(self string, a *NodeAccess) {
	p := s.Postgres
	a.add(RestrictedValue{Field: "postgres.settings", Syntax: "postgresql.conf", Settings: p.Settings})
	a.add(RestrictedValue{Field: "postgres.hba", Syntax: "pg_hba.conf", Lines: p.HBA})
	a.listen("postgres.port", self, p.Port)
	if p.StandbyOf != "" {
		a.add(RestrictedValue{Field: "postgres.standby_of", Syntax: "connect", Text: p.StandbyOf})
	}
	if p.Adopt != nil {
		a.connect("postgres.adopt.port", self, cmp.Or(p.Adopt.Port, 5432))
	}
	for i, r := range p.AdoptReplicas {
		a.connect(fmt.Sprintf("postgres.adopt_replicas[%d].port", i), self, cmp.Or(r.Port, 5432))
	}
	a.ProgramDirs["postgres.backup_hook"], a.ProgramDirs["postgres.veto"] = p.BinDir, p.BinDir
}

// postgresCrossSite enables issued certificates unless the spec already requires TLS.
func (s GroupSpec) postgresCrossSite() (GroupSpec, error) {
	switch s.Postgres.SSLMode {
	case "require", "verify-ca", "verify-full":
		return s, nil
	case "disable":
		return s, &FieldError{Field: "postgres.sslmode", Value: s.Postgres.SSLMode, Remedy: "remove this field, or use verify-full; replication between datacenters requires TLS"}
	}
	if s.Postgres.TLS == tlsDisable {
		return s, &FieldError{Field: "postgres.tls", Value: tlsDisable, Remedy: "remove this field; replication between datacenters requires TLS"}
	}
	p := *s.Postgres
	p.TLS, s.Postgres = TLSIssued, &p
	return s, nil
}
