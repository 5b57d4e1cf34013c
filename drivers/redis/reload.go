package redis

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/resp"
)

// The two settings with which the driver blocks writes on a newly started server.
const (
	minReplicas = "min-replicas-to-write"
	maxLag      = "min-replicas-max-lag"
)

// loadModule is the only directive of a spec that Redis needs on several lines.
const loadModule = "loadmodule"

// settings returns redis.settings under their canonical names. It omits values
// that checkSetting rejects, so that they cannot break a promotion or the write block.
func settings(ref drivers.Ref) map[string]string {
	all := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(ref.Spec.Redis.Settings)) {
		if value := ref.Spec.Redis.Settings[name]; checkSetting(name, value) == nil {
			all[canonical(name)] = cmp.Or(value, `""`)
		}
	}
	return all
}

// appendOnly returns the spec's value of appendonly: yes or no.
func appendOnly(ref drivers.Ref) string {
	return yesOrNo(cmp.Or(settings(ref)["appendonly"], "yes"))
}

func yesOrNo(value string) string { return strings.ToLower(strings.Trim(value, `"' `)) }

func canonical(name string) string {
	return strings.Replace(strings.ToLower(name), "min-slaves-", "min-replicas-", 1)
}

func checkSetting(name, value string) error {
	lowest, guarded := map[string]int{minReplicas: 0, maxLag: 1}[canonical(name)]
	if n, _ := strconv.Atoi(value); guarded && (strconv.Itoa(n) != value || n < lowest || n > 999_999) {
		return fmt.Errorf("redis.settings.%s: use a number from %d to 999999: %w", name, lowest, forestall.ErrInvalid)
	}
	return nil
}

// directives returns the lines of a redis.conf that Reload compares, by name.
func directives(conf string) map[string]string {
	all := map[string]string{}
	for line := range strings.Lines(conf) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		if name == loadModule && all[name] != "" {
			value = all[name] + ", " + value
		}
		all[canonical(name)] = value
	}
	for _, name := range []string{"", "#", "user", "replicaof", minReplicas, "bind", "port", "tls-port", "replica-announce-ip", "replica-announce-port", "dir", "unixsocket"} {
		delete(all, name)
	}
	return all
}

// reloaded is the result of the last successful reload of one resource.
type reloaded struct {
	pid                   int
	conf, server, version string
	certificates          string
	pending               []forestall.PendingChange
}

// Reload implements drivers.Reloader. It applies settings, users and changed
// password files. The port, the program and the settings that Redis cannot change
// at run time are returned as pending.
func (d *Driver) Reload(ctx context.Context, ref drivers.Ref) ([]forestall.PendingChange, error) {
	p, spec := dirOf(ref.Dir), ref.Spec.Redis
	r, _, err := stateFile.Observe(ref)
	if err != nil || r.Resource == "" || r.Adopting || adoptionRefused(ref, r) {
		return nil, err
	}
	if r.Adopted != nil { // a package upgrade or configuration management may have replaced the file
		if err := addWriteBlock(r.Adopted.Config); err != nil {
			return nil, err
		}
	}
	pids, err := d.pids(ref, p)
	if err != nil || len(pids) == 0 {
		return nil, err
	}
	fillReserve(ctx, ref, p)
	noteStaleLog(ctx, ref, p, &r)
	unencrypted := d.reloadReplicationTLS(ctx, ref, p, r)
	if r.Source != "" {
		d.reconnect(ctx, ref, p, &r)
	}
	for name, value := range spec.Settings {
		if err := checkSetting(name, value); err != nil {
			return nil, err
		}
	}
	// A server started by an earlier release has no agentUser yet.
	if err := r.change(p, func(r *record) { r.AgentPassword = cmp.Or(r.AgentPassword, rand.Text()) }); err != nil {
		return nil, err
	}
	now := reloaded{pid: pids[0], server: spec.Server, certificates: certificateDigest(spec.TLS)}
	if now.conf, err = configuration(ref, p, r, false); err != nil {
		return nil, err
	}
	if file, _ := os.ReadFile(p.conf()); string(file) == now.conf+writeBlock { // otherwise reload validates the users first
		if err := d.restoreUsers(ctx, ref, p, r); err != nil { // Monitor reports a server that rejects the agent
			d.cfg.Log.Debug("cannot check the server's users", "resource", ref.Resource, "err", err)
		}
	}
	if now.version, err = d.version(spec); err != nil {
		return nil, err
	}
	cached, _ := d.reloads.LoadAndDelete(ref.Dir)
	last, _ := cached.(reloaded)
	if spec.TLS != nil && now.certificates != last.certificates {
		if err := reloadCertificates(ctx, ref); err != nil {
			return nil, err
		}
	}
	if now.pending = last.pending; !reflect.DeepEqual(now, last) {
		if now.pending, err = d.reload(ctx, ref, r, now); err != nil {
			return nil, err
		}
	}
	d.reloads.Store(ref.Dir, now)
	if err := d.noteDrift(ctx, ref, p); err != nil {
		d.cfg.Log.Debug("cannot compare the settings", "resource", ref.Resource, "err", err)
	}
	pending := slices.Clone(now.pending)
	if spec.Port != 0 && spec.Port != r.Port {
		pending = append(pending, change("redis.port", r.Port, spec.Port))
	}
	return pending, unencrypted
}

func change(field string, from, to any) forestall.PendingChange {
	return forestall.PendingChange{Field: field, Detail: fmt.Sprintf("%v -> %v", from, to)}
}

// reload brings the running server and its redis.conf in line with want.
func (d *Driver) reload(ctx context.Context, ref drivers.Ref, r record, want reloaded) (pending []forestall.PendingChange, err error) {
	p := dirOf(ref.Dir)
	c, err := connectLocal(ctx, ref, p)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	s, err := queryState(ctx, c)
	if err != nil {
		return nil, err
	}
	if running := cmp.Or(r.Server, want.server); running != want.server || s.version != want.version {
		pending = append(pending, change("redis.server", running+" "+s.version, want.server+" "+want.version))
	}
	file, err := os.ReadFile(p.conf())
	if err != nil || string(file) == want.conf+writeBlock && r.Started == nil && pending == nil {
		return nil, err
	}
	previous, next := directives(string(file)), directives(want.conf)
	if r.Started == nil {
		if err := r.change(p, func(r *record) { r.Started = previous }); err != nil {
			return nil, err
		}
	}
	names := differing(next, previous, r.Started)
	values, err := d.evaluate(ctx, ref, names)
	if err != nil {
		return nil, err
	}
	for _, name := range names { // directives such as loadmodule have no value to query
		switch _, ok := values[name]; {
		case ok || next[name] == r.Started[name]:
		case name == loadModule && settings(ref)[name] == "":
			pending = append(pending, forestall.PendingChange{Field: "redis.modules", Detail: "the list has changed"})
		default:
			pending = append(pending, change("redis.settings."+name, cmp.Or(r.Started[name], "unset"), cmp.Or(next[name], "unset")))
		}
	}
	if r.Writer && s.writer && !s.stray { // any other server keeps its write block
		values[minReplicas] = wantedMinReplicas(ref)
	}
	immutable, err := applySettings(ctx, c, values)
	if err == nil {
		err = applyUsers(ctx, ref, r, c, string(file))
	}
	if err == nil {
		_, err = d.layOut(ref, p, r, false)
	}
	return append(pending, immutable...), err
}

// differing returns the sorted keys whose values are not the same in all three maps.
func differing(a, b, c map[string]string) []string {
	all := maps.Clone(a)
	maps.Copy(all, b)
	maps.Copy(all, c)
	return slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(name string) bool { return a[name] == b[name] && a[name] == c[name] })
}

// withTestServer calls use with an empty server that has the spec's configuration and no TCP port.
func (d *Driver) withTestServer(ctx context.Context, ref drivers.Ref, use func(*resp.Conn) error) (err error) {
	scratch := resourceDir{dirOf(ref.Dir).Drill()}
	ref.Dir = scratch.String()
	defer func() {
		after, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		err = errors.Join(err, removeScratch(after, scratch))
	}()
	if err := errors.Join(removeScratch(ctx, scratch), os.MkdirAll(scratch.Data(), 0o711)); err != nil {
		return err
	}
	if err := d.start(ctx, ref, scratch, &record{}, true); err != nil {
		return fmt.Errorf("a test server did not start with the new redis.settings, users and modules: %w", err)
	}
	c, err := connectLocal(ctx, ref, scratch)
	if err != nil {
		return err
	}
	defer c.Close()
	return use(c)
}

// evaluate returns a test server's values of the named settings. Redis thereby validates the
// whole configuration, parses the values, and supplies the defaults of removed settings.
func (d *Driver) evaluate(ctx context.Context, ref drivers.Ref, names []string) (map[string]string, error) {
	values := map[string]string{}
	return values, d.withTestServer(ctx, ref, func(c *resp.Conn) error {
		for _, name := range names {
			value, ok, err := configGet(ctx, c, name)
			switch {
			case err != nil:
				return err
			case name == "appendonly": // always off on the test server
				values[name] = appendOnly(ref)
			case ok:
				values[name] = value
			}
		}
		return nil
	})
}

// applySettings applies the changed settings in one atomic CONFIG SET. It returns the changes
// that need a restart.
func applySettings(ctx context.Context, c *resp.Conn, values map[string]string) (pending []forestall.PendingChange, err error) {
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(values)) {
		current, _, err := configGet(ctx, c, name)
		if err != nil {
			return nil, err
		}
		if current == values[name] {
			continue
		}
		// Test whether the setting can be changed at run time: CONFIG SET with the current value
		// fails only if it cannot.
		switch _, err := c.Do(ctx, "CONFIG", "SET", name, current); {
		case err == nil:
			pairs = append(pairs, name, values[name])
		case resp.Kind(err) == "ERR":
			pending = append(pending, change("redis.settings."+name, current, values[name]))
		default:
			return nil, err
		}
	}
	if len(pairs) > 0 {
		err = run(ctx, c, append([]string{"CONFIG", "SET"}, pairs...))
	}
	return pending, err
}

// persist prepares a primary for a restart in place. Without a complete append-only file, the
// primary would restart with no data and erase its replicas' data, so persist pauses writes
// and saves a snapshot. On an error the server keeps running.
func persist(ctx context.Context, ref drivers.Ref, p resourceDir) error {
	if _, runs := p.server(); !runs {
		return nil
	}
	c, err := connectLocal(ctx, ref, p)
	if err != nil {
		return err
	}
	defer c.Close()
	for { // a reload may just have enabled the append-only file
		text, err := c.Text(ctx, "INFO", "persistence")
		if err != nil {
			return err
		}
		info := resp.Info(text)
		if info["aof_rewrite_in_progress"]+info["aof_rewrite_scheduled"]+info["rdb_bgsave_in_progress"] == "000" {
			if info["aof_enabled"] == "1" {
				return nil
			}
			break
		}
		ref.Report(10, "waiting for a background save")
		if err := owned.Sleep(ctx, 50*time.Millisecond); err != nil {
			return err
		}
	}
	if err = run(ctx, c, []string{"CLIENT", "PAUSE", "3600000", "WRITE"}, []string{"SAVE"}); err != nil {
		after, cancel := context.WithTimeout(context.WithoutCancel(ctx), queryTimeout)
		defer cancel()
		err = errors.Join(err, run(after, c, []string{"CLIENT", "UNPAUSE"}))
	}
	return err
}
