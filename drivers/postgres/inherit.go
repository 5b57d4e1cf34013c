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
func (s *server) inherit(ctx context.Context, f serverFiles, shared sharedConfig) error {
	a, err := accountOf(s.ref.Spec.Postgres)
	if err != nil {
		return err
	}
	if err = s.applyShared(ctx, f, shared, a); ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil {
		shared = readShared(f.data, a)
	}
	for _, path := range shared.ArchivePaths {
		if _, missing := os.Stat(path); err == nil && missing != nil {
			err = fmt.Errorf("archive_command uses %s, which does not exist on the standby's host; create or mount it", path)
		}
	}
	if shared.Problem = ""; err != nil {
		shared.Problem = err.Error()
	}
	return errors.Join(err, shared.store(f.data, a))
}

func (s *server) applyShared(ctx context.Context, f serverFiles, shared sharedConfig, a owned.Account) error {
	if s.r.operatorRules() && shared.Rules == nil {
		// The primary has no access rules to share, because an earlier release created it without
		// the operator's configuration. Do not overwrite this standby's original configuration
		// with the primary's defaults.
		return nil
	}
	changes, err := s.planInheritance(ctx, f, shared, a)
	if err != nil || len(changes) == 0 && s.r.operatorRules() == (shared.Rules != nil) {
		return err
	}
	if err := f.apply(a, s.r.Adopted != nil, changes...); err != nil {
		return err
	}
	for _, c := range changes {
		s.cfg.Log.Info("configuration file updated to match the primary", "group", s.ref.Group, "resource", s.ref.Resource, "file", c.path)
	}
	if err := s.change(func(r *record) { r.InheritsRules = shared.Rules != nil }); err != nil {
		return err
	}
	return s.reconfigure(a)
}

// reconfigure rewrites and reloads the configuration of a server that is running.
func (s *server) reconfigure(a owned.Account) error {
	if _, runs := s.dir.postmaster(); !runs {
		return nil
	}
	if err := s.configure(a, mode{}); err != nil {
		return err
	}
	return reload(s.dir)
}

// planInheritance returns the edits that make a standby's files f match the primary's
// configuration, after checking that this host can run the result.
func (s *server) planInheritance(ctx context.Context, f serverFiles, shared sharedConfig, a owned.Account) ([]change, error) {
	c, err := f.read(a)
	if err != nil {
		return nil, err
	}
	keep := slices.Concat(shared.Local, c.settings.marked())
	if c.hasOwnCertificate(readShared(f.data, a), shared) {
		keep = append(keep, "ssl_cert_file", "ssl_key_file")
	}
	for _, name := range standbySettings {
		if _, set := effective(shared.Settings, shared.System)[name]; !set {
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
	settings, system := merge(c.settings, shared.Settings), merge(c.system, shared.System)
	changes := append(c.settings.rewrite(settings), c.system.rewrite(system)...)
	if len(changes) > 0 {
		if err := s.checkHost(ctx, f.data, effective(settings, s.ref.Spec.Postgres.Settings, system), a); err != nil {
			return nil, fmt.Errorf("this host cannot run the primary's configuration: %w: %w", err, forestall.ErrRefused)
		}
	}
	if shared.Rules != nil {
		changes = slices.Concat(changes, c.hbaRules.replace(shared.Rules.HBA), c.identRules.replace(shared.Rules.Ident))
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
func (s *server) checkHost(ctx context.Context, data string, values map[string]string, a owned.Account) error {
	needed := map[string]string{} // path by setting
	if enabled(values["ssl"]) {
		for _, name := range tlsFileSettings {
			needed[name] = values[name]
		}
		if s.ref.Spec.Postgres.TLS == forestall.TLSIssued {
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
	if err = cmp.Or(err, s.checkLibraries(ctx, values)); err != nil {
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
	if err := a.Write(s.dir.Run(), candidate, []byte(text.String())); err != nil {
		return err
	}
	path := filepath.Join(s.dir.Run(), candidate)
	_, err = s.runTool(ctx, "postgres", "-C", "port", "-D", s.dir.Run(), "-c", "config_file="+path)
	return errors.Join(err, os.Remove(path))
}

// checkLibraries returns an error if a library that the settings load is not installed.
func (s *server) checkLibraries(ctx context.Context, values map[string]string) error {
	for _, name := range []string{"shared_preload_libraries", "session_preload_libraries", "archive_library"} {
		if values[name] == "" {
			continue
		}
		libdir, err := s.runTool(ctx, "pg_config", "--pkglibdir")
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

// copyWithConfig fills the copy directory with the data and the configuration of ref.Source. It
// checks that this host can run that configuration before it copies anything.
func (s *server) copyWithConfig(ctx context.Context, a owned.Account) error {
	if s.ref.Source == s.ref.Spec.Postgres.StandbyOf {
		if err := checkExternalEpoch(ctx, s.ref); err != nil {
			return err
		}
	}
	shared, err := fetchShared(ctx, s.ref, s.ref.Source)
	switch {
	case err != nil:
		return fmt.Errorf("read the configuration of %s: %w", s.ref.Source, sourceFault(err))
	case shared == nil && s.ref.Source == s.ref.Spec.Postgres.StandbyOf:
		if err := s.copyFrom(ctx, a, ""); err != nil {
			return err
		}
		return dropSourceSettings(s.dir.copy(), a)
	case shared == nil:
		return s.copyFrom(ctx, a, "")
	case s.r.Adopted != nil: // an adopted server keeps its own files
		return s.copyFrom(ctx, a, shared.WALDir)
	}
	f := filesIn(s.dir.copy())
	if _, err := s.planInheritance(ctx, f, *shared, a); err != nil {
		return drivers.Because(forestall.RepairConfiguration, "", withCause(err))
	}
	if err := s.copyFrom(ctx, a, shared.WALDir); err != nil {
		return err
	}
	if err := dropSourceSettings(f.data, a); err != nil {
		return err
	}
	return s.applyShared(ctx, f, *shared, a)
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
