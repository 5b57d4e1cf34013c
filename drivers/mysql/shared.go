package mysql

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/internal/prereq"
	"github.com/forestall/forestall/internal/db/mysqllogin"
	"github.com/forestall/forestall/internal/lazyregexp"
)

const scheduler = "event_scheduler"

// sharedConfig is the state of the primary that replication does not carry, and that its successor needs.
type sharedConfig struct {
	// Options are those with which the group's first server started, and Persisted those of SET PERSIST.
	Options   map[string]string `json:"options,omitempty"`
	Persisted map[string]string `json:"persisted,omitempty"`
	// Variables are set on running servers.
	Variables  map[string]string `json:"variables,omitempty"`
	Plugins    map[string]string `json:"plugins,omitempty"` // libraries by name
	Components []string          `json:"components,omitempty"`
	// DisabledEvents stay disabled at a promotion. A standby marks all replicated events in the same way.
	DisabledEvents []string `json:"disabled_events,omitempty"`
	// Privileged lists the MariaDB accounts that may bypass read_only on the primary.
	Privileged []string `json:"privileged,omitempty"`
	// UserLimits holds the last values that the driver chose for max_user_connections. It is empty for a
	// database that was adopted, or created without that limit.
	UserLimits []int64 `json:"user_limits,omitempty"`
	// Uninstalled lists the plugins and components that were removed from a primary.
	Uninstalled []string `json:"uninstalled,omitempty"`
	// DeferFlush is the default for relayFlush. It is false for a database from before 0.5.0.
	DeferFlush bool     `json:"defer_flush,omitempty"`
	Skipped    *skipped `json:"skipped,omitempty"`
	// Promoted is when the timeline began, in Unix time on the primary's clock.
	Promoted int64 `json:"promoted,omitempty"`
}

func (c sharedConfig) installed() []string {
	return append(slices.Sorted(maps.Keys(c.Plugins)), c.Components...)
}

var (
	// hostVariable matches the variables that describe one host or server, or that trigger an action.
	hostVariable = lazyregexp.New(`^(clone_|debug|general_log|gtid_|init_file|innodb_directories|innodb_monitor_|innodb_ft_aux|mysqlx|report_|server_uuid|sql_log_bin)|(_abort|_address|_basename|_log_file|_now|_port|_skip_counter)$`)
	// sharedPath matches the paths that clients depend on.
	sharedPath = lazyregexp.New(`^(ssl_(ca|capath|cert|crl|crlpath|key)|secure_file_priv)$`)
)

func isShared(name, value string) bool {
	return variableName.MatchString(name) && !forestall.ManagedMySQLOption(name) && !hostVariable.MatchString(name) && (!filepath.IsAbs(value) || sharedPath.MatchString(name) && !isIssuedFile(value))
}

// inheritable returns the primary's values that apply to this server.
func (s *server) inheritable(values map[string]string) map[string]string {
	out := maps.Clone(values)
	maps.DeleteFunc(out, func(name, value string) bool {
		ownMemory := s.r.Adopted != nil && !s.r.Writer && strings.HasPrefix(name, "innodb_buffer_pool")
		return !isShared(name, value) || s.inSpec(name) || name == scheduler || ownMemory || s.lacksFile(name, value) || s.temporary && affectsHost(name, value)
	})
	return out
}

func (s *server) lacksFile(name, value string) bool {
	if !sharedPath.MatchString(name) || value == "" || value == "NULL" {
		return false
	}
	if !filepath.IsAbs(value) {
		value = s.dir.At("data", value)
	}
	return prereq.Readable(s.account, value) != nil
}

func (s *server) inSpec(variable string) bool {
	return s.tlsFiles()[variable] != "" || slices.ContainsFunc(slices.Collect(maps.Keys(s.r.Accepted)), func(option string) bool { return variableOf(option) == variable })
}

// variableOf returns the variable that an option sets.
func variableOf(option string) string {
	if option == "default_time_zone" {
		return "time_zone"
	}
	return strings.TrimPrefix(option, "loose_")
}

// changedVariables returns the shared variables that were set at run time, or else at startup.
func (s *server) changedVariables(ctx context.Context, atRunTime bool) (map[string]string, error) {
	names, err := s.texts(ctx, s.dialect(
		"SELECT variable_name FROM performance_schema.variables_info WHERE variable_source <> 'COMPILED' AND (variable_source = 'DYNAMIC') = ?",
		"SELECT LOWER(variable_name) FROM information_schema.system_variables WHERE global_value_origin IN ('SQL', 'CONFIG', 'COMMAND-LINE') AND (global_value_origin = 'SQL') = ?"), atRunTime)
	if err != nil {
		return nil, err
	}
	if atRunTime { // the servers record no origin for these, nor for a change through an alias
		names = append(slices.AppendSeq(names, maps.Keys(s.r.Shared.Variables)), scheduler, "time_zone", "character_set_server", "collation_server", "autocommit", s.dialect("transaction_isolation", "tx_isolation"))
	} else {
		names = append(names, "character_set_server")
	}
	values, err := s.variables(ctx)
	if s.r.MariaDB && !s.usesIssued() && isIssuedFile(values["ssl_cert"]) {
		// A released server still has its certificate. Its new standbys get none, and would reject every client.
		delete(values, "require_secure_transport")
	}
	maps.DeleteFunc(values, func(name, value string) bool {
		return !slices.Contains(names, name) || !isShared(name, value) || s.inSpec(name)
	})
	return values, err
}

func (s *server) pairs(ctx context.Context, statement string) (map[string]string, error) {
	rows, err := s.query(ctx, statement)
	all := map[string]string{}
	for _, row := range rows {
		all[row["name"]] = row["value"]
	}
	return merged(all), err
}

// merged returns the union of maps, in which later values win. It is nil if it is empty.
func merged(layers ...map[string]string) (all map[string]string) {
	for _, layer := range layers {
		if all == nil && len(layer) > 0 {
			all = map[string]string{}
		}
		maps.Copy(all, layer)
	}
	return all
}

const (
	pluginQuery = `SELECT plugin_name AS name, plugin_library AS value FROM information_schema.plugins
		WHERE plugin_library IS NOT NULL AND plugin_status = 'ACTIVE' AND plugin_name NOT LIKE 'rpl_semi_sync%'`
	componentQuery = "SELECT component_urn FROM mysql.component ORDER BY component_id"
	eventName      = "CONCAT(QUOTE(event_schema), '.', QUOTE(event_name))"
)

// captureConfig records the configuration of the running primary.
func (s *server) captureConfig(ctx context.Context) error {
	if restricted, err := s.texts(ctx, "SELECT 1 FROM DUAL WHERE @@read_only"); len(restricted) > 0 || err != nil {
		return err
	}
	c := s.r.Shared
	var changed map[string]string
	var errs [5]error
	changed, errs[0] = s.changedVariables(ctx, true)
	c.Plugins, errs[1] = s.pairs(ctx, pluginQuery)
	c.DisabledEvents, errs[2] = s.texts(ctx, "SELECT "+eventName+" FROM information_schema.events WHERE status <> 'ENABLED' ORDER BY 1")
	if s.r.MariaDB {
		c.Privileged, errs[3] = s.texts(ctx, bypassQuery)
	} else {
		c.Components, errs[3] = s.texts(ctx, componentQuery)
		c.Persisted, errs[4] = s.capturePersisted(ctx)
	}
	if err := cmp.Or(errs[:]...); err != nil {
		return err
	}
	c.Variables, c.Uninstalled = merged(c.Variables, changed), nil
	candidates := s.r.Shared.Uninstalled
	if p := s.running(); p != nil && p.captured.Swap(true) { // a new process may only lack a library
		candidates = slices.Concat(candidates, s.r.Shared.installed())
	}
	for _, name := range candidates {
		if !slices.Contains(c.installed(), name) {
			c.Uninstalled = append(c.Uninstalled, name)
		}
	}
	return s.change(func(r *record) { r.Shared = c })
}

// inherit applies the primary's configuration to a standby, and remembers what it could not apply.
func (s *server) inherit(ctx context.Context, p *process) error {
	problems, err := s.inheritPlugins(ctx)
	if err != nil {
		return err
	}
	more, err := s.applyVariables(ctx)
	for name, value := range s.r.Shared.Variables {
		if !s.inSpec(name) && s.lacksFile(name, value) {
			more = append(more, fmt.Sprintf("the primary's %s %s is not readable on this node", name, value))
		}
	}
	p.mismatch.Store(new(strings.Join(slices.Sorted(slices.Values(append(problems, more...))), "; ")))
	return err
}

// inheritVariables is a step that does not fail for a rejected value.
func (s *server) inheritVariables(ctx context.Context) error {
	problems, err := s.applyVariables(ctx)
	for _, problem := range problems {
		s.warn("%s", problem)
	}
	return err
}

func (s *server) applyVariables(ctx context.Context) (problems []string, _ error) {
	current, err := s.variables(ctx)
	wanted := s.inheritable(s.r.Shared.Variables)
	if s.r.ParallelMode != "" {
		delete(wanted, parallelMode)
	}
	if s.inSpec("character_set_server") || s.inSpec("collation_server") { // each sets the other
		delete(wanted, "character_set_server")
		delete(wanted, "collation_server")
	}
	var own, changed []string
	if err == nil {
		own, err = s.ownValues(ctx, current, wanted)
	}
	for _, name := range slices.Sorted(maps.Keys(wanted)) {
		if value, known := current[name]; !known || value == wanted[name] {
			continue
		}
		switch err := s.setGlobal(ctx, name, wanted[name]); {
		case err == nil:
			if changed = append(changed, name); slices.Contains(own, name) {
				s.noteReversal(name, "the group's value applies, so use mysql.settings or SET GLOBAL on the primary")
			}
		case mysqllogin.Code(err) != mysqllogin.ReadOnlyVariable:
			problems = append(problems, "cannot apply the primary's setting: "+err.Error())
		}
	}
	if err := s.reloadTLS(ctx, changed); err != nil {
		s.noteReversal("TLS settings", "the previous ones stay in effect on this server: "+err.Error())
	}
	return problems, cmp.Or(err, ctx.Err())
}

func (s *server) inheritPlugins(ctx context.Context) (problems []string, _ error) {
	var statements, components []string
	plugins, err := s.pairs(ctx, pluginQuery)
	if err == nil && !s.r.MariaDB {
		components, err = s.texts(ctx, componentQuery)
	}
	for _, name := range slices.Sorted(maps.Keys(s.r.Shared.Plugins)) {
		if plugins[name] == "" {
			statements = append(statements, "INSTALL PLUGIN "+identifier(name)+" SONAME "+literal(s.r.Shared.Plugins[name]))
		}
	}
	for _, urn := range s.r.Shared.Components {
		if !slices.Contains(components, urn) {
			statements = append(statements, "INSTALL COMPONENT "+literal(urn))
		}
	}
	for _, name := range s.r.Shared.Uninstalled {
		if plugins[name] != "" {
			statements = append(statements, "UNINSTALL PLUGIN "+identifier(name))
		} else if slices.Contains(components, name) {
			statements = append(statements, "UNINSTALL COMPONENT "+literal(name))
		}
	}
	if err != nil || len(statements) == 0 {
		return nil, err
	}
	err = s.asAdministrator(ctx, func(ctx context.Context) error {
		for _, statement := range statements {
			if err := s.exec(ctx, statement); err != nil {
				problems = append(problems, "cannot match the primary's plugins: "+err.Error())
			}
		}
		return ctx.Err()
	})
	return problems, err
}

// enableEvents gives replicated events the state that they had on the primary. ALTER EVENT also stores the
// session's account, mode and character set, so it runs with those of the event.
func (s *server) enableEvents(ctx context.Context) error {
	events, err := s.query(ctx, "SELECT "+eventName+" AS name, e.* FROM information_schema.events e WHERE status LIKE '%SIDE_DISABLED'")
	for _, e := range events {
		state := " ENABLE"
		if slices.Contains(s.r.Shared.DisabledEvents, e["name"]) {
			state = " DISABLE"
		}
		definer := identifier(strings.TrimSuffix(e["definer"], "@")) // a MariaDB role
		if at := strings.LastIndexByte(e["definer"], '@'); at >= 0 && at < len(e["definer"])-1 {
			definer = identifier(e["definer"][:at]) + "@" + identifier(e["definer"][at+1:])
		}
		if err := s.local(ctx, func(c *session) error {
			defer c.Close()
			if err := c.Exec(ctx, "SET sql_mode = ?, time_zone = ?, character_set_client = ?, collation_connection = ?", e["sql_mode"], e["time_zone"], e["character_set_client"], e["collation_connection"]); err != nil {
				return err
			}
			return c.Exec(ctx, "ALTER DEFINER = "+definer+" EVENT "+identifier(e["event_schema"])+"."+identifier(e["event_name"])+state)
		}); err != nil {
			s.warn("cannot enable event %s: %v", e["name"], err)
		}
	}
	return cmp.Or(err, ctx.Err())
}

func (s *server) runsEvents() bool {
	return slices.Contains([]string{"ON", "1", "TRUE"}, strings.ToUpper(cmp.Or(s.r.Accepted[scheduler], s.r.Shared.Variables[scheduler])))
}

func (s *server) startScheduler(ctx context.Context) error {
	if s.runsEvents() && !s.temporary {
		if err := s.setGlobal(ctx, scheduler, "ON"); err != nil {
			s.warn("cannot start the event scheduler: %v", err)
		}
	}
	return nil
}
