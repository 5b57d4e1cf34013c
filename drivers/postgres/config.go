package postgres

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/file/durable"
)

// mode selects a variant of the generated configuration.
type mode struct {
	armed bool // block any start: standby.signal is briefly absent during a promotion
	drill bool // isolate the server from the network
	// released lets the operator promote the server.
	released bool
	// between is an intermediate value of synchronous_standby_names, if not empty.
	between string
}

// settings returns the content of forestall.conf.
func (d *Driver) settings(ref drivers.Ref, p place, r record, m mode) (string, error) {
	spec := ref.Spec.Postgres
	var b strings.Builder
	set := func(name, value string) { fmt.Fprintf(&b, "%s = %s\n", name, setting(value)) }
	b.WriteString("# Written by Forestall at every start and change of role; edit the group's postgres section instead.\n")
	set("recovery_init_sync_method", "syncfs") // one call, instead of one a file, before a crashed server recovers
	set("track_wal_io_timing", "on")           // the agent watches how long commits wait for the disk
	set("wal_receiver_timeout", "10s")
	set("wal_sender_timeout", "10s")
	if r.SlotSync {
		set("sync_replication_slots", "on")
		set("hot_standby_feedback", "on")
	}
	if r.StandbySlots != "" && r.Writer && !m.released {
		set("synchronized_standby_slots", r.StandbySlots)
	}
	for _, name := range slices.Sorted(maps.Keys(spec.Settings)) {
		set(name, spec.Settings[name])
	}
	if r.Adopted == nil { // an adopted server keeps its own
		set("listen_addresses", ref.Host)
		set("port", strconv.Itoa(r.Port))
		set("unix_socket_directories", "../run")
		rules := filesIn(p.Conf())
		if r.InheritsRules {
			rules = r.files(p)
		}
		set("hba_file", rules.hba)
		set("ident_file", rules.ident)
		set("cluster_name", string(ref.Resource))
	}
	if spec.TLS == forestall.TLSIssued {
		set("ssl", "on")
		set("ssl_cert_file", filepath.Join(p.Run(), issuedPair))
		set("ssl_key_file", filepath.Join(p.Run(), issuedPair))
	}
	set("hot_standby", "on")
	set("wal_log_hints", "on") // pg_rewind needs it, or checksums
	set("recovery_target_timeline", "latest")
	set("max_slot_wal_keep_size", fmt.Sprintf("%dMB", int64(spec.MaxSlotWAL)>>20))
	set("synchronous_standby_names", cmp.Or(m.between, anyOf(r.Sync), r.handover(spec)))
	if !m.released {
		for _, s := range d.lastly(p, r) {
			set(s[0], s[1])
		}
	}
	if m.drill {
		set("primary_conninfo", "") // whatever the copied configuration says
		set("primary_slot_name", "")
		set("listen_addresses", "")
		set("archive_mode", "off")
		set("synchronous_standby_names", "")
		r.Source = ""
	}
	// A promotion asked for while the default of 5 s runs waits for its end. With
	// nothing to follow nothing is retried, and the log need not say so each time.
	set("wal_retrieve_retry_interval", "1s")
	if r.Source != "" && !r.Writer {
		set("wal_retrieve_retry_interval", "50ms")
		host, port, err := split(r.Source)
		if err != nil {
			return "", err
		}
		set("primary_slot_name", slotName(ref.Resource))
		set("primary_conninfo", conninfo("host", host, "port", strconv.Itoa(int(port)), "user", spec.User, "dbname", database, "application_name", string(ref.Resource),
			"passfile", filepath.Join(p.Run(), passFile))+" "+sslOptions(ref)+" "+conninfo("connect_timeout", "2"))
	}
	if m.armed {
		// The running server has the true one on its command line.
		set("data_directory", filepath.Join(p.String(), "a-promotion-was-cut-short-so-only-the-agent-may-start-this"))
	}
	return b.String(), nil
}

// configure writes Forestall's settings and access rules. It is idempotent.
func (d *Driver) configure(ref drivers.Ref, p place, r record, a owned.Account, m mode) error {
	ours, err := d.settings(ref, p, r, m)
	if err != nil {
		return err
	}
	if err := errors.Join(protectConf(p, a), installCertificate(ref.Spec.Postgres, p, a)); err != nil {
		return err
	}
	if r.operatorRules() {
		if err := r.files(p).admitAgent(ref.Spec.Postgres, a); err != nil {
			return err
		}
	}
	hba, ident, err := agentRules(ref.Spec.Postgres, a, "")
	if err != nil {
		return err
	}
	hba += "local all all peer\n" + strings.Join(ref.Spec.Postgres.HBA, "\n") + "\n"
	for _, f := range []struct{ name, content string }{{"pg_hba.conf", hba}, {"pg_ident.conf", ident}, {ourConf, ours}} {
		path := filepath.Join(p.Conf(), f.name)
		if was, err := os.ReadFile(path); err == nil && string(was) == f.content {
			continue
		}
		if err := durable.WriteFile(path, []byte(f.content), 0o640); err != nil {
			return err
		}
	}
	return nil
}

// include makes our file the last that postgresql.conf reads.
func include(data string, a owned.Account) error {
	root, err := os.OpenRoot(data)
	if err != nil {
		return err
	}
	defer root.Close() //nolint:errcheck // only read
	b, err := root.ReadFile(mainConf)
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // Debian's has none beside the data, and neither has its copy
		return err
	}
	with := included(string(b), includeLine)
	if with == string(b) {
		return nil
	}
	return a.Write(data, mainConf, []byte(with))
}

// included is a configuration whose last line is line, with no other of ours: a
// copy brings its source's. Without a line: as its owner has it.
func included(conf, line string) string {
	var out strings.Builder
	for l := range strings.Lines(conf) {
		if !strings.HasSuffix(l, ourMark) {
			out.WriteString(l)
		}
	}
	if line == "" {
		return out.String()
	}
	if s := out.String(); s != "" && !strings.HasSuffix(s, "\n") {
		out.WriteByte('\n')
	}
	return out.String() + line
}

// decided are the settings that ALTER SYSTEM must not set: the server reads
// those after our file.
var decided = []string{
	"recovery_end_command", "restart_after_crash", "primary_conninfo", "primary_slot_name", "recovery_target_timeline",
	"synchronous_standby_names", "hot_standby", "wal_log_hints",
}

// overruled names the settings of the gate's kind that ALTER SYSTEM has set, of
// the file in which it keeps them.
func overruled(auto string, names []string) []string {
	var out []string
	for line := range strings.Lines(auto) {
		name, _, _ := parseConfLine(line)
		if slices.Contains(names, name) {
			out = append(out, name)
		}
	}
	return out
}
