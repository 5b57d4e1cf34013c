package forestall

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
)

// PostgresSpec tells driver postgres how to run one PostgreSQL server. Secrets
// are never in it: it names the file or the command that has them.
type PostgresSpec struct {
	BinDir string `json:"bin_dir,omitempty"` // of initdb, postgres and the others; default Debian's of version 15
	// OSUser runs the server, which refuses root. Default: postgres where the
	// agent is root, else the agent's own user.
	OSUser string `json:"os_user,omitempty"`
	Port   int    `json:"port,omitempty"` // 0: the agent chooses a free one
	// User is the role by which Forestall replicates, watches and writes its
	// epoch: no superuser (drivers/postgres/DESIGN.md lists its rights).
	User            string   `json:"user,omitempty"`
	PasswordFile    string   `json:"password_file,omitempty"`    // of User, on each node: one line
	PasswordCommand []string `json:"password_command,omitempty"` // prints it instead; program and arguments, no shell
	SSLMode         string   `json:"sslmode,omitempty"`          // between the servers, as libpq's; default prefer
	// Settings are lines of postgresql.conf and HBA lines of pg_hba.conf; what
	// Forestall itself must decide is refused in the former.
	Settings map[string]string `json:"settings,omitempty"`
	HBA      []string          `json:"hba,omitempty"`       // default: every host, by scram-sha-256
	CopyRate Bytes             `json:"copy_rate,omitempty"` // bytes per second of a base backup, 32KiB to 1GiB; default 64MiB
	// BackupHook restores a base backup into ${data} instead of copying from
	// the source; ${source}, ${group} and ${resource} are replaced too.
	BackupHook []string `json:"backup_hook,omitempty"`
	MaxLag     Bytes    `json:"max_lag,omitempty"` // of a standby that counts as ready; default 16MiB
	// MaxSlotWAL bounds the WAL that a source keeps for a standby that is away.
	MaxSlotWAL Bytes  `json:"max_slot_wal,omitempty"` // default 4GiB
	ReadyQuery string `json:"ready_query,omitempty"`  // must succeed on a ready server, in database postgres; default SELECT 1
	// LongTransactions says what a drain does with transactions that are open
	// when it begins: wait for them (default), postpone the move at once, or
	// terminate them. It waits DrainFor, then postpones or terminates.
	LongTransactions string   `json:"long_transactions,omitempty"`
	DrainFor         Duration `json:"drain_for,omitempty"`  // default 10s
	StopGrace        Duration `json:"stop_grace,omitempty"` // of a graceful stop before SIGKILL; default 30s
	// Sync is how many standbys must have a commit on disk before the writer
	// acknowledges it; 0, the default: none. SyncPolicy says what happens while
	// there are fewer: strict (default): the writer acknowledges nothing; or
	// "degrade_after 30s": past that time it waits for those that there are.
	Sync       int    `json:"sync,omitempty"`
	SyncPolicy string `json:"sync_policy,omitempty"`
	// Veto is asked before each planned move, on the writer's node as OSUser, with
	// ${group} and ${resource} replaced: program and arguments, no shell. Exit 0 is no
	// objection; anything else, or no end within 10s, is one, with its last words.
	Veto  []string   `json:"veto,omitempty"`
	Adopt *AdoptSpec `json:"adopt,omitempty"` // take over a running server instead of making one
	// AdoptReplicas lists running streaming replicas of the adopted primary that
	// become standbys without being copied again. It requires Adopt. Default: none.
	AdoptReplicas []AdoptSpec `json:"adopt_replicas,omitempty"`
	// AdoptAsync permits adopting a primary that commits synchronously into a group
	// whose Sync is lower, so that commits wait for fewer standbys or for none.
	// Default: false, which refuses such an adoption.
	AdoptAsync bool `json:"adopt_async,omitempty"`
}

// AdoptSpec names a PostgreSQL server that runs already and becomes the first
// writer of its group. Its data, configuration and port stay where they are.
type AdoptSpec struct {
	Node    NodeID `json:"node"`           // on which it runs
	DataDir string `json:"data_dir"`       // its data_directory
	Port    int    `json:"port,omitempty"` // default 5432
}

// What a drain may do with open transactions.
const (
	WaitForTransactions   = "wait"
	PostponeTheMove       = "postpone"
	TerminateTransactions = "terminate"
)

// StrictSync is the sync_policy under which a writer never waits for fewer.
const StrictSync = "strict"

// DegradeAfter is how long a writer acknowledges nothing for lack of standbys
// before it may wait for fewer; false: for ever, or nothing is waited for.
func (p *PostgresSpec) DegradeAfter() (time.Duration, bool) {
	text, ok := strings.CutPrefix(p.SyncPolicy, "degrade_after ")
	d, err := ParseDuration(strings.TrimSpace(text))
	return d.D(), ok && err == nil
}

func (p *PostgresSpec) withDefaults() *PostgresSpec {
	if p == nil {
		return nil
	}
	d := *p
	def(&d.BinDir, "/usr/lib/postgresql/15/bin")
	def(&d.User, "forestall")
	def(&d.SSLMode, "prefer")
	if len(d.HBA) == 0 {
		d.HBA = []string{"host all all all scram-sha-256"}
	}
	def(&d.CopyRate, 64<<20)
	def(&d.MaxLag, 16<<20)
	def(&d.MaxSlotWAL, 4<<30)
	def(&d.ReadyQuery, "SELECT 1")
	def(&d.LongTransactions, WaitForTransactions)
	def(&d.DrainFor, Duration(10*time.Second))
	def(&d.StopGrace, Duration(30*time.Second))
	if d.Sync > 0 {
		def(&d.SyncPolicy, StrictSync)
	}
	if d.Adopt != nil {
		a := *d.Adopt
		def(&a.Port, 5432)
		d.Adopt = &a
	}
	return &d
}

// postgresOwn are the settings that decide who may write, where the data comes
// from and who may read it: the driver's, not the user's.
var postgresOwn = []string{
	"application_name", "cluster_name", "config_file", "data_directory", "external_pid_file", "hba_file", "hot_standby", "ident_file",
	"listen_addresses", "max_slot_wal_keep_size", "port", "primary_conninfo", "primary_slot_name", "promote_trigger_file",
	"recovery_end_command", "recovery_target", "recovery_target_action", "recovery_target_inclusive", "recovery_target_lsn",
	"recovery_target_name", "recovery_target_time", "recovery_target_timeline", "recovery_target_xid", "restart_after_crash",
	"synchronous_standby_names", "unix_socket_directories", "wal_log_hints", "wal_retrieve_retry_interval",
}

func (s GroupSpec) validatePostgres(f *faults) {
	p := s.Postgres
	if !s.section(f, "postgres", p != nil) {
		return
	}
	if s.WriterPolicy != Single {
		f.add("writer_policy", s.WriterPolicy, "use single: one PostgreSQL server writes, the others follow it")
	}
	if !strings.HasPrefix(p.BinDir, "/") {
		f.add("postgres.bin_dir", p.BinDir, "use an absolute path")
	}
	f.within("postgres.port", p.Port, 0, 65535)
	if p.User == "postgres" || !PlainRole(p.User) {
		f.add("postgres.user", p.User, "use a role of its own, of a-z, 0-9 and '_': it is no superuser")
	}
	switch {
	case p.PasswordFile == "" && len(p.PasswordCommand) == 0:
		f.missing("postgres.password_file", "name a file, or postgres.password_command, that has the password of "+p.User)
	case p.PasswordFile != "" && len(p.PasswordCommand) > 0:
		f.add("postgres.password_file", p.PasswordFile, "give it or postgres.password_command, not both")
	case p.PasswordFile != "" && !strings.HasPrefix(p.PasswordFile, "/"):
		f.add("postgres.password_file", p.PasswordFile, "use an absolute path")
	}
	oneOf(f, "postgres.sslmode", p.SSLMode, "disable", "prefer", "require", "verify-ca", "verify-full")
	f.settings("postgres.settings.", p.Settings, postgresOwn, func(name string) string {
		if plainSetting(name) {
			return ""
		}
		return "a-z, 0-9, '_' and '.'"
	})
	for i, line := range p.HBA {
		if strings.ContainsAny(line, "\n\r\x00") || strings.HasPrefix(strings.TrimSpace(line), "@") {
			f.add(fmt.Sprintf("postgres.hba[%d]", i), "...", "use one line of pg_hba.conf each")
		}
	}
	for i, r := range s.Standbys {
		if r.Tier == Cold {
			f.add(fmt.Sprintf("standbys[%d].tier", i), r.Tier, "use warm or hot: a cold standby has no data, and there may be no source left when it is needed")
		}
	}
	f.amount("postgres.copy_rate", p.CopyRate, 32<<10, 1<<30)
	f.amount("postgres.max_lag", p.MaxLag, 1, math.MaxInt64)
	f.amount("postgres.max_slot_wal", p.MaxSlotWAL, 32<<20, 1<<50)
	oneOf(f, "postgres.long_transactions", p.LongTransactions, WaitForTransactions, PostponeTheMove, TerminateTransactions)
	f.span("postgres.drain_for", p.DrainFor, time.Millisecond, time.Hour)
	f.span("postgres.stop_grace", p.StopGrace, time.Millisecond, time.Hour)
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
}

// section reports whether the section called name, of the driver so called, is
// there to be looked at.
func (s GroupSpec) section(f *faults, name string, there bool) bool {
	switch uses := s.Driver == name; {
	case uses && !there:
		f.missing(name, "driver "+name+" needs it: at least "+name+".password_file")
	case there && !uses:
		f.add("driver", s.Driver, "use "+name+", or leave the section "+name+" out")
	}
	return there && s.Driver == name
}

// settings refuses what a database's owner cannot set: what is Forestall's own,
// what more than one line would smuggle in, and a name with other letters than
// strange says there may be; empty: it has none.
func (f *faults) settings(at string, settings map[string]string, own []string, strange func(name string) string) {
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		value, letters := settings[name], strange(name)
		switch {
		case slices.Contains(own, strings.ToLower(name)):
			f.add(at+name, value, "leave it out: Forestall decides it")
		case letters != "":
			f.add(at+name, value, "use a setting's name, of "+letters)
		case strings.ContainsAny(value, "\n\r\x00"):
			f.add(at+name, "...", "use a value of one line")
		}
	}
}

// validateSync says which promises of synchrony cannot be kept.
func (s GroupSpec) validateSync(f *faults, p *PostgresSpec) {
	f.within("postgres.sync", p.Sync, 0, 8)
	if p.Sync == 0 {
		if p.SyncPolicy != "" {
			f.add("postgres.sync_policy", p.SyncPolicy, "leave it out, or say with postgres.sync for how many standbys the writer waits")
		}
		return
	}
	if d, ok := p.DegradeAfter(); p.SyncPolicy != "" && p.SyncPolicy != StrictSync && (!ok || d < time.Second || d > 24*time.Hour) {
		f.add("postgres.sync_policy", p.SyncPolicy, "use strict, or degrade_after and a duration in [1s, 24h], such as degrade_after 30s")
	}
	kept := 0
	for _, r := range s.Standbys {
		if r.When.Always && r.Tier != Warm { // a warm one is stopped, and takes nothing
			kept += max(r.Count, 1)
		}
	}
	if kept < p.Sync {
		f.add("postgres.sync", p.Sync, fmt.Sprintf("use at most the number of hot standbys that are there at all times (%d), or keep more: standbys with when.always", kept))
	}
	for name, value := range p.Settings { // names may differ in case
		if strings.EqualFold(name, "synchronous_commit") && !slices.Contains([]string{"on", "remote_apply"}, value) {
			f.add("postgres.settings."+name, value, "use on or remote_apply: else no commit waits for a standby's disk, whatever postgres.sync says")
		}
	}
}

func (f *faults) amount(field string, v, lo, hi Bytes) {
	if v < lo || v > hi {
		f.add(field, v, fmt.Sprintf("use an amount in [%s, %s], with a unit", lo, hi))
	}
}

// PlainRole reports whether a role's name needs no quotes anywhere.
func PlainRole(s string) bool {
	ok := s != "" && len(s) < 64 && (s[0] < '0' || s[0] > '9')
	for _, r := range s {
		ok = ok && (r >= 'a' && r <= 'z' || r >= '0' && r <= '9' || r == '_')
	}
	return ok
}

func plainSetting(s string) bool {
	space, name, custom := strings.Cut(s, ".")
	return PlainRole(strings.ToLower(space)) && (!custom || PlainRole(strings.ToLower(name)))
}
