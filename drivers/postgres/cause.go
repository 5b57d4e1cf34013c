package postgres

import (
	"errors"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/db/pglogin"
	"github.com/forestall/forestall/internal/lazyregexp"
)

// PostgreSQL's tools and its log have no error codes, so this file recognizes causes by their text.
// An unknown or translated message has no cause, which never leads to a new copy.

// symptom is a cause of a failed Provision, with the lower-case texts that show it.
type symptom struct {
	cause  forestall.RepairCause
	remedy string
	texts  []string
}

const checkSource = "check that the primary is running, and that this node can reach its port"

var sourceSymptoms = []symptom{
	{forestall.RepairConfiguration, "admit postgres.user from this node in the primary's pg_hba.conf or postgres.hba, also for replication", []string{"pg_hba.conf entry", "pg_hba.conf rejects"}},
	{
		forestall.RepairConfiguration, "give postgres.user LOGIN, REPLICATION and the password of this node on the primary; forestall preflight postgres --sql prints its privileges",
		[]string{"authentication failed", "not permitted to log in", "to start walsender", "to start wal sender", "permission denied for", "sqlstate 28", "sqlstate 42501"},
	},
	{
		forestall.RepairSource, "close sessions on the primary, or raise its max_connections, max_wal_senders or max_replication_slots",
		[]string{"too many clients", "too many connections", "connection slots are reserved", "exceeds max_wal_senders", "replication slots are in use"},
	},
	{forestall.RepairConfiguration, "check postgres.sslmode and the primary's certificate", []string{"x509:", "certificate verify failed", "server refused tls", "does not support ssl"}},
	{forestall.RepairSource, checkSource, []string{"connection to server", "server closed the connection", "from server", "error running query", "could not fetch", "copy data", "copy stream"}},
}

var localSymptoms = []symptom{
	{forestall.RepairHost, "free space on this node's data and WAL disks", []string{"no space left", "quota exceeded"}},
	{forestall.RepairHost, "check that this node's data and WAL disks are mounted and writable", []string{"read-only file system", "input/output error", "required wal directory"}},
	{forestall.RepairHost, "give postgres.os_user the data directory, with mode 0700", []string{": permission denied", "invalid permissions", "wrong ownership"}},
	{forestall.RepairHost, "stop the process that uses the port, or change postgres.port", []string{"address already in use"}},
	{forestall.RepairHost, "free memory on this node, or lower shared_buffers", []string{"cannot allocate memory", "out of memory"}},
	{forestall.RepairConfiguration, "install the library on this node, or remove it from the settings", []string{"could not access file", "could not load library"}},
	{
		forestall.RepairConfiguration, "correct the setting in the group spec, or in this server's configuration files",
		[]string{"configuration file", `parameter "`, "alter system has set", "could not load "},
	},
}

// damage matches the errors with which a server rejects its own files.
var damage = lazyregexp.New(`(FATAL|PANIC): +(could not (locate (a valid|required) checkpoint|find redo location|access status of transaction)|incorrect checksum in control file|` +
	`invalid (page|magic number|checkpoint|data in file)|WAL contains references to invalid pages|requested timeline \d+ (is not a child|does not contain)|` +
	`relation mapping file .* contains|"base/\d+" is not a valid data directory|` +
	`could not (open (file|directory)|read (block \d+ in )?file) "(base|global|pg_[a-su-z]|pg_tw)[^"]*": (No such file|read (only )?\d+ of))|` +
	`CONTEXT: +WAL redo at \S+ for (Heap|Btree)`)

func diagnose(err error, text string, symptoms []symptom) error {
	text = strings.ToLower(text)
	for _, s := range symptoms {
		if slices.ContainsFunc(s.texts, func(t string) bool { return strings.Contains(text, t) }) {
			return drivers.Because(s.cause, s.remedy, err)
		}
	}
	return err
}

// sourceFault gives a cause to the error, which may be nil, of a login or query on another server.
func sourceFault(err error) error {
	if err == nil {
		return nil
	}
	if errors.Is(err, pglogin.ErrSecret) {
		return drivers.Because(forestall.RepairConfiguration, "check postgres.password_file or postgres.password_command on this node", err)
	}
	return drivers.Because(forestall.RepairSource, checkSource, diagnose(err, err.Error(), sourceSymptoms))
}

// withCause gives a cause to any error of Provision that shows one.
func withCause(err error) error {
	if err == nil {
		return nil
	}
	// The errors of a WAL receiver quote those of its source.
	own := strings.Join(slices.DeleteFunc(strings.Split(err.Error(), "; "), func(line string) bool {
		return strings.Contains(line, "primary server") || strings.Contains(line, "WAL stream") || strings.Contains(line, "connection to server")
	}), "\n")
	if errors.Is(err, drivers.ErrLoading) {
		err = drivers.Because(forestall.RepairSlow, "", err)
	}
	if err = diagnose(err, own, localSymptoms); damage.MatchString(own) {
		err = drivers.Because(forestall.RepairDiverged, "", err)
	}
	if errors.Is(err, errInvalidConfig) {
		err = drivers.Because(forestall.RepairConfiguration, "", err)
	}
	return diagnose(err, err.Error(), sourceSymptoms)
}
