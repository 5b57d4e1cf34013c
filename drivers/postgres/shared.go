package postgres

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/prereq"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/pglogin"
	"github.com/forestall/forestall/internal/host/procset"
)

// sharedFile stores the configuration that standbys inherit from the primary, a sharedConfig.
// It is in the data directory, where the group's other agents can read it with the privileges
// that pg_rewind needs anyway.
const sharedFile = "forestall.config"

// sharedConfig is the part of a primary's configuration that is not in the group spec and must
// survive a switchover or failover (docs/adr/0302). A primary stores its current
// configuration. A standby stores the last one it received, and any problem in applying it.
type sharedConfig struct {
	Primary  forestall.ResourceID `json:"primary"`
	Settings map[string]string    `json:"settings"`        // postgresql.conf and its includes
	System   map[string]string    `json:"system"`          // ALTER SYSTEM
	Local    []string             `json:"local,omitempty"` // settings that carry localMark on the primary
	Rules    *sharedRules         `json:"rules,omitempty"` // nil: generated from the spec
	// ArchivePaths lists the directories and programs that archive_command uses.
	ArchivePaths  []string `json:"archive_paths,omitempty"`
	WALDir        string   `json:"wal_dir,omitempty"` // the target of pg_wal, if it is a link
	FailoverSlots bool     `json:"failover_slots,omitempty"`
	// ResumeBy is record.ResumeBy.
	ResumeBy map[string]uint64 `json:"resume_by,omitempty"`
	// Reserved is timelines.Reserved.
	Reserved epochTimeline `json:"reserved_timeline,omitzero"`
	// Problem is why a standby would not behave like the primary.
	Problem string `json:"problem,omitempty"`
}

// sharedRules is the operator's part of pg_hba.conf and pg_ident.conf.
type sharedRules struct {
	HBA   string `json:"hba"`
	Ident string `json:"ident"`
}

// hostSpecific reports whether a setting describes one server's location or role, and
// so is never copied to another.
func hostSpecific(name string) bool {
	return slices.Contains(managedSettings, name) || strings.HasPrefix(name, "recovery_target") || slices.Contains([]string{
		"cluster_name", "config_file", "data_directory", "external_pid_file", "hba_file", "ident_file",
		"listen_addresses", "port", "promote_trigger_file", "recovery_min_apply_delay", "synchronized_standby_slots",
		"unix_socket_directories", "unix_socket_group", "archive_cleanup_command",
	}, name)
}

// effective merges layers of settings. Later layers take precedence.
func effective(layers ...map[string]string) map[string]string {
	out := map[string]string{"ssl_cert_file": "server.crt", "ssl_key_file": "server.key"}
	for _, layer := range layers {
		for name, value := range layer {
			out[strings.ToLower(name)] = value
		}
	}
	return out
}

// enabled reports whether the value of a Boolean setting, or of archive_mode, is not off.
func enabled(value string) bool {
	value = strings.ToLower(value)
	return value == "on" || value != "" && strings.Contains("ty1a", value[:1])
}

// shareConfig publishes the configuration of a running primary, or applies the primary's
// configuration to a standby. An unreachable primary is not an error.
func (s *server) shareConfig(ctx context.Context) error {
	switch {
	case s.r.Writer || s.r.Source == "" && !s.r.Fenced:
		_, err := s.publish(ctx)
		return err
	case s.r.Source == "":
		return nil
	}
	shared, err := fetchShared(ctx, s.ref, s.r.Source)
	if err != nil {
		s.cfg.Log.Debug("cannot read the primary's configuration", "resource", s.ref.Resource, "err", err)
	}
	return s.receiveConfig(ctx, shared)
}

// receiveConfig applies the primary's configuration, which may be nil, to a standby.
func (s *server) receiveConfig(ctx context.Context, shared *sharedConfig) error {
	if err := s.receiveTimelines(shared); err != nil {
		return err
	}
	if shared == nil || shared.Primary == s.ref.Resource { // a new primary has yet to publish its own
		return nil
	}
	err := errors.Join(s.change(func(r *record) { r.ResumeBy = shared.ResumeBy }), s.inherit(ctx, s.r.files(s.dir), *shared))
	// Slot synchronization needs hot_standby_feedback, with which a delayed standby would hold back vacuum.
	return errors.Join(err, s.receiveSlots(ctx, shared.FailoverSlots && !s.ref.Spec.Delayed()))
}

// freezeSetting makes a primary reject writes. Forestall's sessions override it, so only the files show its value.
const freezeSetting = "default_transaction_read_only"

// publish stores the primary's configuration in its sharedFile.
func (s *server) publish(ctx context.Context) (sharedConfig, error) {
	if s.r.Writer {
		if err := s.noteOwnTimeline(); err != nil {
			return sharedConfig{}, err
		}
	}
	shared := sharedConfig{Primary: s.ref.Resource, Reserved: s.r.Timelines.Reserved, ResumeBy: s.r.ResumeBy}
	a, err := accountOf(s.ref.Spec.Postgres)
	if err != nil {
		return shared, err
	}
	c, err := s.r.files(s.dir).read(a)
	if err != nil {
		return shared, err
	}
	shared.Settings, shared.System, shared.Local = c.settings.values(), c.system.values(), c.settings.marked()
	values := effective(shared.Settings, s.ref.Spec.Postgres.Settings, shared.System)
	s.memory().frozen.set(enabled(values[freezeSetting]) && !s.ref.Spec.Capabilities().Frozen)
	if enabled(values["archive_mode"]) && !slices.Contains(shared.Local, "archive_command") {
		shared.ArchivePaths = commandPaths(values["archive_command"])
	}
	for _, m := range []map[string]string{shared.Settings, shared.System} {
		maps.DeleteFunc(m, func(name, _ string) bool { return hostSpecific(name) || slices.Contains(shared.Local, name) })
	}
	if s.r.operatorRules() {
		if err := cmp.Or(c.hbaRules.broken, c.identRules.broken); err != nil {
			return shared, err
		}
		shared.Rules = &sharedRules{c.hbaRules.shared, c.identRules.shared}
		if was := readShared(c.data, a).Rules; was == nil || *was != *shared.Rules {
			if err := s.checkRules(ctx); err != nil {
				return shared, err
			}
		}
	}
	if target, err := os.Readlink(filepath.Join(c.data, "pg_wal")); err == nil {
		shared.WALDir = inDir(procset.Resolved(c.data), target)
	}
	if err := s.sendSlots(ctx); err != nil {
		return shared, err
	}
	shared.FailoverSlots = s.r.SlotSync
	err = shared.store(c.data, a)
	return readShared(c.data, a), err // as a standby sees it: JSON replaces invalid UTF-8
}

// checkRules returns an error if the server cannot parse its pg_hba.conf. A running
// server ignores such a file, but a standby that received it could not start.
func (s *server) checkRules(ctx context.Context) error {
	var problem string
	err := s.queryLocal(ctx, "SELECT coalesce(min('line ' || line_number || ': ' || error), '') FROM pg_hba_file_rules WHERE type IS NULL", &problem)
	switch {
	case pglogin.Code(err) == "42501": // the role was created by a release that did not grant this
		return nil
	case err == nil && problem != "":
		return fmt.Errorf("pg_hba.conf is invalid and was not copied to the standbys: %s", problem)
	}
	return err
}

var absolutePath = regexp.MustCompile(`(?:^|[\s'"=<>])(/[^\s'";&|<>)]*)`)

// commandPaths lists the directories and programs on this host that a shell command
// names by absolute path.
func commandPaths(command string) (paths []string) {
	for _, m := range absolutePath.FindAllStringSubmatch(command, -1) {
		path := m[1]
		if i := strings.IndexAny(path, "%$`"); i >= 0 {
			path = filepath.Dir(path[:i])
		}
		if st, err := os.Stat(path); err == nil && st.Mode()&0o111 != 0 && !slices.Contains(paths, path) {
			paths = append(paths, path)
		}
	}
	return paths
}

// readShared returns the sharedConfig in a data directory. The result is empty if the file is
// missing or corrupt; the next configuration sync rewrites the file.
func readShared(data string, a owned.Account) (s sharedConfig) {
	err := prereq.AsAccount(a, func() error {
		b, err := os.ReadFile(filepath.Join(data, sharedFile))
		return cmp.Or(err, json.Unmarshal(b, &s))
	})
	if err != nil {
		return sharedConfig{}
	}
	return s
}

func (s sharedConfig) store(data string, a owned.Account) error {
	b, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return err
	}
	if was, err := os.ReadFile(filepath.Join(data, sharedFile)); err == nil && string(was) == string(b) {
		return nil
	}
	return a.Write(data, sharedFile, b)
}

// fetchTimeout limits the reading of another server's sharedConfig.
const fetchTimeout = 3 * time.Second

// fetchShared reads the sharedConfig of the server at address. It returns nil if the
// server has none, as under an agent of an earlier release.
func fetchShared(ctx context.Context, ref drivers.Ref, address string) (*sharedConfig, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	c, err := connectRemote(ctx, ref, address, false)
	if err != nil {
		return nil, err
	}
	defer pglogin.Close(c)
	return queryShared(ctx, c)
}

func queryShared(ctx context.Context, c *pgx.Conn) (*sharedConfig, error) {
	var b []byte
	if err := c.QueryRow(ctx, "SELECT pg_read_binary_file('"+sharedFile+"', 0, 16777216, true)").Scan(&b); err != nil || b == nil {
		return nil, err
	}
	s := new(sharedConfig)
	if err := json.Unmarshal(b, s); err != nil {
		return nil, fmt.Errorf("%s: %w", sharedFile, err)
	}
	return s, nil
}
