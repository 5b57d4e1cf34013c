package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/prereq"
	"github.com/forestall/forestall/drivers/owned"
)

// standbySettings have no effect on a primary, so a standby keeps its own value unless
// the primary has one.
var standbySettings = []string{
	"restore_command", "hot_standby_feedback", "max_standby_archive_delay", "max_standby_streaming_delay", "sync_replication_slots",
}

// inherit edits a standby's files to match the primary's configuration, reloads the
// server if it is running, and records the outcome for the primary to read. It leaves
// the files alone if the server could not start with the result.
func (d *Driver) inherit(ctx context.Context, ref drivers.Ref, p resourceDir, r *record, f serverFiles, s sharedConfig) error {
	a, err := accountOf(ref.Spec.Postgres)
	if err != nil {
		return err
	}
	if err = d.applyShared(ctx, ref, p, r, f, s, a); ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil {
		s = readShared(f.data, a)
	}
	for _, path := range s.ArchivePaths {
		if _, missing := os.Stat(path); err == nil && missing != nil {
			err = fmt.Errorf("archive_command uses %s, which does not exist on the standby's host; create or mount it", path)
		}
	}
	if s.Problem = ""; err != nil {
		s.Problem = err.Error()
	}
	return errors.Join(err, s.store(f.data, a))
}

func (d *Driver) applyShared(ctx context.Context, ref drivers.Ref, p resourceDir, r *record, f serverFiles, s sharedConfig, a owned.Account) error {
	if r.operatorRules() && s.Rules == nil {
		// The primary has no access rules to share, because an earlier release created it without
		// the operator's configuration. Do not overwrite this standby's original configuration
		// with the primary's defaults.
		return nil
	}
	changes, err := d.planInheritance(ctx, ref, p, f, s, a)
	if err != nil || len(changes) == 0 && r.operatorRules() == (s.Rules != nil) {
		return err
	}
	if err := f.apply(a, r.Adopted != nil, changes...); err != nil {
		return err
	}
	for _, c := range changes {
		d.cfg.Log.Info("configuration file updated to match the primary", "group", ref.Group, "resource", ref.Resource, "file", c.path)
	}
	if err := r.change(p, func(r *record) { r.InheritsRules = s.Rules != nil }); err != nil {
		return err
	}
	return d.reconfigure(ref, p, *r, a)
}

// reconfigure rewrites and reloads the configuration of a server that is running.
func (d *Driver) reconfigure(ref drivers.Ref, p resourceDir, r record, a owned.Account) error {
	if _, runs := p.server(); !runs {
		return nil
	}
	if err := d.configure(ref, p, r, a, mode{}); err != nil {
		return err
	}
	return reload(p)
}

// planInheritance returns the edits that make a standby's files f match the primary's
// configuration s, after checking that this host can run the result.
func (d *Driver) planInheritance(ctx context.Context, ref drivers.Ref, p resourceDir, f serverFiles, s sharedConfig, a owned.Account) ([]change, error) {
	c, err := f.read(a)
	if err != nil {
		return nil, err
	}
	keep := slices.Concat(s.Local, c.settings.marked())
	if c.hasOwnCertificate(readShared(f.data, a), s) {
		keep = append(keep, "ssl_cert_file", "ssl_key_file")
	}
	for _, name := range standbySettings {
		if _, set := effective(s.Settings, s.System)[name]; !set {
			keep = append(keep, name)
		}
	}
	merge := func(own confTree, primary map[string]string) map[string]string {
		kept := func(name string) bool { return hostSpecific(name) || slices.Contains(keep, name) }
		want := own.values()
		maps.DeleteFunc(want, func(name, _ string) bool { return !kept(name) })
		for name, value := range primary {
			if !kept(name) {
				want[name] = value
			}
		}
		return want
	}
	settings, system := merge(c.settings, s.Settings), merge(c.system, s.System)
	changes := append(c.settings.rewrite(settings), c.system.rewrite(system)...)
	if len(changes) > 0 {
		if err := d.checkHost(ctx, ref, p, f.data, effective(settings, ref.Spec.Postgres.Settings, system), a); err != nil {
			return nil, fmt.Errorf("this host cannot run the primary's configuration: %w: %w", err, forestall.ErrRefused)
		}
	}
	if s.Rules != nil {
		changes = slices.Concat(changes, c.hbaRules.replace(s.Rules.HBA), c.identRules.replace(s.Rules.Ident))
	}
	return changes, nil
}

// hasOwnCertificate reports whether the standby is configured with its own server certificate,
// which it keeps because certificates usually name a host. Debian's snakeoil certificate does
// not count. Neither does a path inherited from the current primary, so that a change of that
// path is inherited too.
func (c localConfig) hasOwnCertificate(before, now sharedConfig) bool {
	own := effective(c.settings.values(), c.system.values())
	cert := own["ssl_cert_file"]
	if before.Primary == now.Primary && effective(before.Settings, before.System)["ssl_cert_file"] == cert {
		return false
	}
	_, err := os.Stat(inDir(c.data, cert))
	return err == nil && enabled(own["ssl"]) && !strings.Contains(cert, "ssl-cert-snakeoil")
}

// checkHost returns an error if a server with these settings could not start on this
// host. Paths inside the data directory are not checked before it has been copied.
func (d *Driver) checkHost(ctx context.Context, ref drivers.Ref, p resourceDir, data string, values map[string]string, a owned.Account) error {
	needed := map[string]string{} // path by setting
	if enabled(values["ssl"]) {
		for _, name := range tlsFileSettings {
			needed[name] = values[name]
		}
		if ref.Spec.Postgres.TLS != "" {
			delete(needed, "ssl_cert_file")
			delete(needed, "ssl_key_file")
		}
	}
	if dir := values["log_directory"]; enabled(values["logging_collector"]) && filepath.IsAbs(dir) {
		needed["log_directory"] = dir
	}
	_, noData := os.Stat(filepath.Join(data, "PG_VERSION"))
	err := prereq.AsAccount(a, func() (problems error) {
		for _, name := range slices.Sorted(maps.Keys(needed)) {
			if path := needed[name]; filepath.IsAbs(path) || path != "" && noData == nil {
				f, err := os.Open(inDir(data, path))
				if err != nil {
					return fmt.Errorf("%s: %w; install it so that user %s can read it", name, err, a.Name)
				}
				problems = errors.Join(problems, f.Close())
			}
		}
		return problems
	})
	if err = cmp.Or(err, d.checkLibraries(ctx, ref, p, values)); err != nil {
		return err
	}
	// PostgreSQL itself checks the values, including locales and time zones.
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if !hostSpecific(name) {
			text.WriteString(assignment(name, values[name]))
		}
	}
	const candidate = "inherited.conf"
	if err := a.Write(p.Run(), candidate, []byte(text.String())); err != nil {
		return err
	}
	path := filepath.Join(p.Run(), candidate)
	_, err = d.runTool(ctx, ref, p, "postgres", "-C", "port", "-D", p.Run(), "-c", "config_file="+path)
	return errors.Join(err, os.Remove(path))
}

// checkLibraries returns an error if a library that the settings load is not installed.
func (d *Driver) checkLibraries(ctx context.Context, ref drivers.Ref, p resourceDir, values map[string]string) error {
	for _, name := range []string{"shared_preload_libraries", "session_preload_libraries", "archive_library"} {
		if values[name] == "" {
			continue
		}
		libdir, err := d.runTool(ctx, ref, p, "pg_config", "--pkglibdir")
		if errors.Is(err, fs.ErrNotExist) { // some distributions package pg_config separately
			return nil
		} else if err != nil {
			return err
		}
		expand := strings.NewReplacer("$libdir", libdir).Replace
		for library := range strings.SplitSeq(values[name], ",") {
			library = strings.Trim(library, ` "`)
			installed := func(dir string) bool {
				_, err := os.Stat(strings.TrimSuffix(inDir(dir, expand(library)), ".so") + ".so")
				return err == nil
			}
			if library != "" && !slices.ContainsFunc(filepath.SplitList(expand(cmp.Or(values["dynamic_library_path"], "$libdir"))), installed) {
				return fmt.Errorf("%s: library %s was not found; install its package", name, library)
			}
		}
	}
	return nil
}

// copyWithConfig fills p.copy with the data and the configuration of ref.Source. It
// checks that this host can run that configuration before it copies anything.
func (d *Driver) copyWithConfig(ctx context.Context, ref drivers.Ref, p resourceDir, r *record, a owned.Account) error {
	if ref.Source == ref.Spec.Postgres.StandbyOf {
		if err := checkExternalEpoch(ctx, ref); err != nil {
			return err
		}
	}
	shared, err := fetchShared(ctx, ref, ref.Source)
	switch {
	case err != nil:
		return fmt.Errorf("read the configuration of %s: %w", ref.Source, sourceFault(err))
	case shared == nil && ref.Source == ref.Spec.Postgres.StandbyOf:
		if err := d.copyFrom(ctx, ref, p, r, a, ""); err != nil {
			return err
		}
		return dropSourceSettings(p.copy(), a)
	case shared == nil:
		return d.copyFrom(ctx, ref, p, r, a, "")
	case r.Adopted != nil: // an adopted server keeps its own files
		return d.copyFrom(ctx, ref, p, r, a, shared.WALDir)
	}
	f := filesIn(p.copy())
	if _, err := d.planInheritance(ctx, ref, p, f, *shared, a); err != nil {
		return drivers.Because(forestall.RepairConfiguration, "", withCause(err))
	}
	if err := d.copyFrom(ctx, ref, p, r, a, shared.WALDir); err != nil {
		return err
	}
	if err := dropSourceSettings(f.data, a); err != nil {
		return err
	}
	return d.applyShared(ctx, ref, p, r, f, *shared, a)
}

// dropSourceSettings removes from a new copy the settings that describe the source's
// host, and the include directives for files outside the data directory.
func dropSourceSettings(data string, a owned.Account) error {
	f := filesIn(data)
	main := change{path: f.main}
	err := prereq.AsAccount(a, func() (err error) {
		main.before, err = readNested(f.main, 0)
		return err
	})
	for line := range strings.Lines(main.before) {
		if name, value, _ := parseConfLine(line); !isInclude(name) || filepath.IsLocal(value) {
			main.after += line
		}
	}
	if err = cmp.Or(err, f.apply(a, false, main)); err != nil {
		return err
	}
	c, err := f.read(a)
	if err != nil {
		return err
	}
	var changes []change
	for _, tree := range []confTree{c.settings, c.system} {
		want := tree.values()
		maps.DeleteFunc(want, func(name, _ string) bool { return hostSpecific(name) || slices.Contains(tree.marked(), name) })
		changes = append(changes, tree.rewrite(want)...)
	}
	for _, rules := range []accessFile{c.hbaRules, c.identRules} {
		changes = append(changes, change{rules.path, rules.text, rules.shared})
	}
	return f.apply(a, false, changes...)
}
