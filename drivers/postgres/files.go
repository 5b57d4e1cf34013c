package postgres

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/internal/dbserver"
	"github.com/forestall/forestall/drivers/internal/prereq"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/host/procset"
)

// originalSuffix is added to the name of the backup that Forestall keeps when it first
// replaces one of the operator's files or directories.
const originalSuffix = ".before-forestall"

// serverFiles locates a server's data directory and the files that its operator edits.
type serverFiles struct{ data, main, hba, ident string }

// filesIn returns PostgreSQL's default locations for a data directory.
func filesIn(data string) serverFiles {
	return serverFiles{data, filepath.Join(data, mainConf), filepath.Join(data, "pg_hba.conf"), filepath.Join(data, "pg_ident.conf")}
}

func (ad adopted) files() serverFiles { return serverFiles{ad.Data, ad.Config, ad.HBA, ad.Ident} }

func (r record) files(p resourceDir) serverFiles {
	if r.Adopted != nil {
		return r.Adopted.files()
	}
	return filesIn(p.Data())
}

// operatorRules reports whether the server's access rules are the operator's files
// rather than generated from the spec.
func (r record) operatorRules() bool { return r.Adopted != nil || r.InheritsRules }

// localConfig is the content of a server's configuration files.
type localConfig struct {
	serverFiles
	settings, system     confTree // postgresql.conf and postgresql.auto.conf
	hbaRules, identRules accessFile
}

// read reads the server's configuration files with the permissions of the server's user.
func (f serverFiles) read(a owned.Account) (localConfig, error) {
	c := localConfig{serverFiles: f}
	err := prereq.AsAccount(a, func() (err error) {
		if c.settings, err = readConf(f.main); err != nil {
			return err
		}
		c.system, err = readConf(filepath.Join(f.data, autoConf))
		return errors.Join(err, c.hbaRules.read(f.hba), c.identRules.read(f.ident))
	})
	return c, err
}

// change is an edit of one of the operator's files.
type change struct{ path, before, after string }

// lines returns the removed and added lines, prefixed as in a diff.
func (c change) lines() (out []string) {
	was, is := slices.Collect(strings.Lines(c.before)), slices.Collect(strings.Lines(c.after))
	for _, l := range was {
		if !slices.Contains(is, l) {
			out = append(out, "- "+strings.TrimSuffix(l, "\n"))
		}
	}
	for _, l := range is {
		if !slices.Contains(was, l) {
			out = append(out, "+ "+strings.TrimSuffix(l, "\n"))
		}
	}
	return out
}

// apply replaces each changed file atomically and keeps its owner and mode. With
// backup, the first version that is replaced is kept beside the file.
func (f serverFiles) apply(a owned.Account, backup bool, changes ...change) error {
	for _, c := range changes {
		if c.before == c.after {
			continue
		}
		path := procset.Resolved(c.path)
		owner, mode := a, fs.FileMode(0o600)
		if st, err := os.Stat(path); err == nil {
			sys := st.Sys().(*syscall.Stat_t)
			owner.UID, owner.GID, mode = int(sys.Uid), int(sys.Gid), st.Mode().Perm()
		}
		beside := func(file string) bool { return strings.HasPrefix(path, procset.Resolved(filepath.Dir(file))+"/") }
		if owner.UID != a.UID && (owner.UID != 0 || !slices.ContainsFunc([]string{f.main, f.hba, f.ident}, beside)) {
			return fmt.Errorf("cannot edit %s: it must belong to %s, or belong to root and be in the configuration directory: %w", path, a.Name, forestall.ErrRefused)
		}
		dir, name := filepath.Split(path)
		if _, err := os.Lstat(path + originalSuffix); backup && errors.Is(err, fs.ErrNotExist) {
			if err := replaceFile(owner, dir, name+originalSuffix, withBlock(withInclude(c.before, ""), ""), mode); err != nil {
				return err
			}
		}
		if err := replaceFile(owner, dir, name, c.after, mode); err != nil {
			return err
		}
	}
	return nil
}

// replaceFile atomically replaces a file. The new file has the given owner and mode before it
// is renamed into place.
func replaceFile(owner owned.Account, dir, name, content string, mode fs.FileMode) error {
	staged := name + ".forestall"
	if err := owner.Write(dir, staged, []byte(content)); err != nil {
		return err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	if err = root.Chmod(staged, mode); err == nil {
		err = root.Rename(staged, name)
	}
	return errors.Join(err, root.Close(), dbserver.SyncDir(dir))
}

// savedFiles returns the path of the file that stores the host's configuration files while the
// data directory is replaced.
func (p resourceDir) savedFiles() string { return filepath.Join(p.Conf(), "saved.json") }

// saveHostFiles saves the configuration and TLS files that are inside the data
// directory, because pg_rewind and a new copy replace them with the source's. An
// earlier save that was never restored takes precedence.
func saveHostFiles(p resourceDir, f serverFiles, a owned.Account) error {
	if _, err := os.Stat(p.savedFiles()); err == nil {
		return nil
	}
	c, err := f.read(a)
	if err != nil {
		return err
	}
	paths := slices.Concat(slices.Collect(maps.Keys(c.settings.lines)), c.hbaRules.files, c.identRules.files, []string{autoConf, sharedFile})
	values := effective(c.settings.values(), c.system.values())
	for _, name := range tlsFileSettings {
		paths = append(paths, values[name])
	}
	saved := map[string][]byte{}
	err = prereq.AsAccount(a, func() error {
		for _, path := range paths {
			for _, path := range []string{inDir(f.data, path), inDir(f.data, path) + originalSuffix} {
				name, inside := strings.CutPrefix(path, f.data+"/")
				if st, err := os.Lstat(path); err != nil || !inside || !st.Mode().IsRegular() {
					continue
				}
				if saved[name], err = os.ReadFile(path); err != nil {
					return err
				}
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	b, err := json.Marshal(saved)
	if err != nil {
		return err
	}
	return durable.WriteFile(p.savedFiles(), b, 0o600)
}

// restoreHostFiles writes the files that saveHostFiles saved into a data directory.
func restoreHostFiles(p resourceDir, data string, a owned.Account) error {
	b, err := os.ReadFile(p.savedFiles())
	if err != nil {
		return err
	}
	var saved map[string][]byte
	if err := json.Unmarshal(b, &saved); err != nil {
		return fmt.Errorf("%s: %w", p.savedFiles(), err)
	}
	err = prereq.AsAccount(a, func() error {
		for name, content := range saved {
			path := filepath.Join(data, name)
			if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), durable.WriteFile(path, content, 0o600)); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return durable.Remove(p.savedFiles())
}
