package forestall

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

var mysqlDriver = driverEntry{
	Capabilities: Capabilities{
		Driver: "mysql", Kinds: []Kind{Database}, HoldsData: true, Fenceable: true, Synchronous: true, Adoption: true, Preflight: true, RejoinCopies: true,
		UnloggedWrites:     true,
		StandbysAreClients: true, Keys: DriverKeys{Sync: "mysql.sync", SyncPolicy: "mysql.sync_policy"},
	},
	present:       func(s GroupSpec) bool { return s.MySQL != nil },
	sectionHint:   "with at least mysql.password_file",
	defaults:      func(s GroupSpec) GroupSpec { s.MySQL = s.MySQL.withDefaults(); return s },
	validate:      GroupSpec.validateMySQL,
	configure:     GroupSpec.mysqlCapabilities,
	defaultProbe:  mysqlProbe,
	probeFields:   []string{"password_file"},
	keywordFields: []string{"tls"},
	access:        GroupSpec.mysqlAccess,
	accounts:      GroupSpec.mysqlAccounts,
	delay:         GroupSpec.mysqlWithDelay,
	delayed:       func(s GroupSpec) bool { return s.MySQL.Delay() > 0 },
	changes: FieldChanges{
		Live:       []string{"copy_rate", "max_lag", "max_retained_binlog", "drain_for", "stop_grace", "sync", "sync_policy", "adopt_replicas"},
		Reload:     []string{"password_file", "client_password_file", "client_user", "client_database", "settings", "tls"},
		Restart:    []string{"server", "port"},
		Replace:    []string{"binlog_dir"},
		Immutable:  []string{"os_user"},
		RemoveOnly: []string{"adopt"},
	},
}

// MySQLSpec configures the mysql driver, for MySQL and MariaDB. It refers to the password by
// file and never contains it.
type MySQLSpec struct {
	// Server is the path of mysqld or mariadbd, which selects the product and its version.
	// Default: /usr/sbin/mysqld.
	Server string `json:"server,omitempty" names:"program"`
	// OSUser is the operating system user that runs the server. It cannot be root.
	// Default: mysql if the agent is root, otherwise the agent's user.
	OSUser string `json:"os_user,omitempty" names:"user"`
	// Port is the port of the servers that Forestall creates. Default: a free port.
	Port int `json:"port,omitempty"`
	// PasswordFile is secret:NAME for a generated password, or the path, on each node, of a one-line
	// file with the password of the database account forestall. Required.
	PasswordFile string `json:"password_file,omitempty" names:"file"`
	// ClientPasswordFile declares an account for applications. It is secret:NAME for a generated password, or
	// the path of a one-line file on each node. Forestall creates the account and its database, and
	// keeps its password up to date. Default: no such account.
	ClientPasswordFile string `json:"client_password_file,omitempty" names:"file"`
	// ClientUser is the name of that account. Default: app.
	ClientUser string `json:"client_user,omitempty"`
	// ClientDatabase is the database that the account has all privileges on. Default: the value of client_user.
	ClientDatabase string `json:"client_database,omitempty"`
	// Settings holds server options, as in the mysqld section of my.cnf. Those that Forestall
	// manages, such as read_only, are rejected. With sync_relay_log: "1", a synchronous standby flushes
	// each event before it acknowledges it.
	Settings map[string]string `json:"settings,omitempty" redact:"true"`
	// TLS can be issued, which gives each server a certificate from the cluster's CA and renews
	// it, or disable. With issued, standbys verify their source. Default: issued, unless
	// the group has a certificate of its own or adopts a MariaDB server, which would need a restart.
	TLS string `json:"tls,omitempty"`
	// BinlogDir is an existing directory on each node. The servers that Forestall creates keep
	// their binary and relay logs in subdirectories of it. Default: the resource's directory.
	BinlogDir string `json:"binlog_dir,omitempty" names:"file"`
	// CopyRate limits the copy of a standby in bytes per second, from 1MiB to 1GiB. Default: 64MiB.
	CopyRate Bytes `json:"copy_rate,omitempty"`
	// MaxLag is the replication lag up to which a standby counts as ready. Default: 16MiB.
	MaxLag Bytes `json:"max_lag,omitempty"`
	// MaxRetainedBinlog limits the binary logs that are kept beyond their expiry for a
	// disconnected standby. Default: 4GiB.
	MaxRetainedBinlog Bytes `json:"max_retained_binlog,omitempty"`
	// DrainFor is how long a switchover waits for open write transactions. Default: 10s.
	DrainFor Duration `json:"drain_for,omitempty"`
	// StopGrace is the time allowed for a clean shutdown before SIGKILL. Default: 30s.
	StopGrace Duration `json:"stop_grace,omitempty"`
	// Sync is the number of standbys that must store a commit before it is acknowledged. MariaDB
	// supports at most 1. 0 is asynchronous. Default: 1 if the primary's datacenter has a permanent hot
	// standby, otherwise 0.
	Sync *int `json:"sync,omitempty"`
	// SyncPolicy applies while too few synchronous standbys are available. With strict,
	// commits block. With "degrade_after 30s", they block for that long and then wait only
	// for the available standbys. Default: strict, or degrade_after 5s if sync has its default and
	// there is only one such standby.
	SyncPolicy string `json:"sync_policy,omitempty"`
	// Adopt names a running primary to take over instead of creating a new database.
	Adopt *MySQLAdoptSpec `json:"adopt,omitempty"`
	// AdoptReplicas lists running replicas of the adopted primary that become standbys without
	// being copied again. It requires adopt. Default: none.
	AdoptReplicas []MySQLAdoptSpec `json:"adopt_replicas,omitempty"`
}

// MySQLAdoptSpec identifies a running MySQL or MariaDB server to adopt. The server keeps its data
// directory, option files and port.
type MySQLAdoptSpec struct {
	// Node is the node on which the server runs. Required.
	Node NodeID `json:"node"`
	// DataDir is the server's datadir. Required.
	DataDir string `json:"data_dir" names:"file"`
	// Port is the server's port. Default: 3306.
	Port int `json:"port,omitempty"`
}

func (a MySQLAdoptSpec) location() AdoptSpec {
	return AdoptSpec{Node: a.Node, DataDir: a.DataDir, Port: cmp.Or(a.Port, 3306)}
}

func (m *MySQLSpec) withDefaults() *MySQLSpec {
	if m == nil {
		return nil
	}
	d := *m
	setDefault(&d.Server, "/usr/sbin/mysqld")
	setDefault(&d.CopyRate, 64<<20)
	setDefault(&d.MaxLag, 16<<20)
	setDefault(&d.MaxRetainedBinlog, 4<<30)
	setDefault(&d.DrainFor, Duration(10*time.Second))
	setDefault(&d.StopGrace, Duration(30*time.Second))
	if d.SyncStandbys() > 0 {
		setDefault(&d.SyncPolicy, StrictSync)
	}
	if d.Adopt != nil {
		d.Adopt = new(MySQLAdoptSpec(d.Adopt.location()))
	}
	return &d
}

// mysqlProbe supplements all declared probes, because one of type mysql only reads by default.
func mysqlProbe(GroupSpec) defaultProbe {
	return defaultProbe{ProbeSpec: builtInProbe("mysql"), database: true, always: true}
}

func (s GroupSpec) validateMySQL(f *fieldChecker) {
	m := s.MySQL
	if s.WriterPolicy != Single {
		f.add("writer_policy", s.WriterPolicy, "use single: a MySQL group has one primary")
	}
	if !strings.HasPrefix(m.Server, "/") || strings.HasSuffix(m.Server, "safe") {
		f.add("mysql.server", m.Server, "use the absolute path of mysqld or mariadbd, not that of a wrapper")
	}
	if !isPasswordSource(m.PasswordFile) {
		f.add("mysql.password_file", m.PasswordFile, "give the absolute path of a file with the password of the database account forestall, or secret:NAME to generate one")
	}
	s.validateMySQLClient(f)
	if m.BinlogDir != "" && (!strings.HasPrefix(m.BinlogDir, "/") || strings.ContainsAny(m.BinlogDir, "\n\r\x00")) {
		f.add("mysql.binlog_dir", m.BinlogDir, "use an absolute path")
	}
	if s.Listen != nil && cmp.Or(s.Listen.Protocol, ProtocolTCP) != ProtocolTCP {
		f.add("listen.protocol", s.Listen.Protocol, "use tcp, or remove this field")
	}
	if s.Listen != nil && len(s.Listen.Hosts) > 0 {
		f.add("listen.hosts", s.Listen.Hosts, "remove this field and give the database its own port; MySQL clients send no host name")
	}
	f.inRange("mysql.port", m.Port, 0, 65535)
	f.sizeInRange("mysql.copy_rate", m.CopyRate, 1<<20, 1<<30)
	f.sizeInRange("mysql.max_lag", m.MaxLag, 1, math.MaxInt64)
	f.sizeInRange("mysql.max_retained_binlog", m.MaxRetainedBinlog, 1<<20, 1<<50)
	f.durationInRange("mysql.drain_for", m.DrainFor, time.Millisecond, time.Hour)
	f.durationInRange("mysql.stop_grace", m.StopGrace, time.Millisecond, time.Hour)
	m.validateSettings(f)
	s.rejectColdStandbys(f)
	s.validateSyncPolicy(f, "mysql", m.SyncStandbys(), m.SyncPolicy)
	s.validateMySQLAdoption(f)
}

func (s GroupSpec) validateMySQLAdoption(f *fieldChecker) {
	const query = "SELECT @@datadir"
	can := s.mysqlCapabilities(Capabilities{})
	if can.Adopt == nil {
		if len(can.AdoptReplicas) > 0 {
			f.missing("mysql.adopt", "name the primary to adopt, or remove mysql.adopt_replicas")
		}
		return
	}
	can.Adopt.validate(f, "mysql.adopt", query)
	for i, r := range can.AdoptReplicas {
		r.validate(f, fmt.Sprintf("mysql.adopt_replicas[%d]", i), query)
	}
	s.validateAdoptedReplicas(f, "mysql.adopt_replicas", *can.Adopt, can.AdoptReplicas)
}

func (s GroupSpec) mysqlCapabilities(c Capabilities) Capabilities {
	m := s.MySQL
	if m == nil {
		return c
	}
	if c.Sync = syncPolicyOf(m.SyncStandbys(), m.SyncPolicy); m.Adopt != nil {
		c.Adopt = new(m.Adopt.location())
	}
	for _, replica := range m.AdoptReplicas {
		c.AdoptReplicas = append(c.AdoptReplicas, replica.location())
	}
	return c
}

func (s GroupSpec) mysqlAccess(self string, a *NodeAccess) {
	m := s.MySQL
	a.add(RestrictedValue{Field: "mysql.settings", Syntax: "my.cnf", Settings: m.Settings})
	a.listen("mysql.port", self, m.Port)
	if m.Adopt != nil {
		a.connect("mysql.adopt.port", self, m.Adopt.location().Port)
	}
	for i, r := range m.AdoptReplicas {
		a.connect(fmt.Sprintf("mysql.adopt_replicas[%d].port", i), self, r.location().Port)
	}
}

// sourceDelaySetting carries the delay of a standby's rule to its agent, in seconds. It is not an
// option of the server.
const sourceDelaySetting = "source_delay"

func (s GroupSpec) mysqlWithDelay(d Duration) GroupSpec {
	m := *s.MySQL
	m.Settings = map[string]string{}
	maps.Copy(m.Settings, s.MySQL.Settings)
	delete(m.Settings, sourceDelaySetting)
	if d > 0 {
		m.Settings[sourceDelaySetting] = strconv.Itoa(int(math.Ceil(d.D().Seconds())))
	}
	s.MySQL = &m
	return s
}

// Delay returns the replay delay of the standby for which the spec was derived, or 0.
func (m *MySQLSpec) Delay() time.Duration {
	seconds, _ := strconv.Atoi(m.Settings[sourceDelaySetting])
	return time.Duration(seconds) * time.Second
}

// Options returns the server options in Settings, with lowercase names that use underscores.
func (m *MySQLSpec) Options() map[string]string {
	all := map[string]string{}
	for name, value := range m.Settings {
		if name != sourceDelaySetting {
			all[mysqlOptionName(name)] = value
		}
	}
	return all
}

func mysqlOptionName(name string) string { return strings.ReplaceAll(strings.ToLower(name), "-", "_") }

// The options that control write access, durability, replication and the location of the data.
var (
	mysqlManagedOptions = strings.Fields(`
		aria_log_dir_path basedir bind_address binlog_do_db binlog_encryption binlog_error_action binlog_format binlog_ignore_db bootstrap chroot
		daemonize datadir encrypt_binlog enforce_gtid_consistency grant_tables gtid_domain_id gtid_mode gtid_strict_mode help init_rpl_role
		initialize initialize_insecure innodb_data_home_dir innodb_doublewrite_dir innodb_flush_log_at_trx_commit innodb_force_recovery
		innodb_log_group_home_dir innodb_read_only innodb_undo_directory log_basename log_bin log_bin_index log_error log_replica_updates
		log_slave_updates master_info_file networking offline_mode persisted_globals_load pid_file port read_only relay_log relay_log_index
		relay_log_info_file relay_log_recovery replica_skip_errors replica_start server_id slave_skip_errors
		slave_start socket super_read_only sync_binlog sync_relay_log transaction_read_only tx_read_only user version`)
	mysqlManagedPrefixes = []string{"defaults_", "group_replication_", "replicate_", "rpl_semi_sync_", "wsrep_"}
)

// ManagedMySQLOption reports whether only the mysql driver may set a server option, in any of its spellings.
func ManagedMySQLOption(name string) bool {
	name = mysqlOptionName(name)
	for _, modifier := range []string{"loose_", "skip_", "disable_", "enable_", "autoset_"} {
		if rest, ok := strings.CutPrefix(name, modifier); ok {
			return ManagedMySQLOption(rest)
		}
	}
	return slices.Contains(mysqlManagedOptions, name) || slices.ContainsFunc(mysqlManagedPrefixes, func(p string) bool { return strings.HasPrefix(name, p) })
}

// relayFlushSetting is the only managed option that a spec may set. The driver decides when it applies.
const relayFlushSetting = "sync_relay_log"

func (m *MySQLSpec) validateSettings(f *fieldChecker) {
	var managed []string
	spelled := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(m.Settings)) {
		relayFlush := mysqlOptionName(name) == relayFlushSetting
		if relayFlush && m.Settings[name] != "0" && m.Settings[name] != "1" {
			f.add("mysql.settings."+name, m.Settings[name], "use 1 to flush each event before it is acknowledged, or 0 to acknowledge first")
		}
		if ManagedMySQLOption(name) && !relayFlush {
			managed = append(managed, strings.ToLower(name))
		} else if other, twice := spelled[mysqlOptionName(name)]; twice {
			f.add("mysql.settings."+name, m.Settings[name], "remove this setting or "+other+", which is the same option")
		}
		spelled[mysqlOptionName(name)] = name
	}
	f.settings("mysql.settings.", m.Settings, managed, func(name string) string {
		if isSettingName(mysqlOptionName(name)) {
			return ""
		}
		return "a-z, 0-9, '_', '-' and '.'"
	})
}

// rejectSourceDelay rejects sourceDelaySetting in a submitted spec.
func (s GroupSpec) rejectSourceDelay(f *fieldChecker) {
	if s.MySQL != nil && s.MySQL.Settings[sourceDelaySetting] != "" {
		f.add("mysql.settings."+sourceDelaySetting, s.MySQL.Settings[sourceDelaySetting], "remove this setting, and set delay in a standby rule")
	}
}
