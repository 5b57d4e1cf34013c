// Package kept stores a node's kept files: data that no resource uses any more, but that may have
// no other copy. Drivers add entries, and the agent reports and discards them.
//
// Each entry is a directory with a record and, usually, the files. The record is written first and
// removed last, so a crash never leaves files without one.
package kept

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/forestall/forestall/internal/file/durable"
)

const (
	// DirName is the name of the store, which no resource can have.
	DirName = "_kept"
	// Infix is part of the name of files that were renamed in their own directory.
	Infix = ".forestall-kept-"

	recordName = "kept.json"
)

// Entry describes one kept file or directory.
type Entry struct {
	ID       string    `json:"-"`
	Group    string    `json:"group"`
	Resource string    `json:"resource"`
	Path     string    `json:"path"`
	Reason   string    `json:"reason"`
	Since    time.Time `json:"since"`
	// Inode identifies files outside the store, where something else can take their path.
	Inode uint64 `json:"inode,omitempty"`
}

// Store is the directory of a node's entries.
type Store string

// In returns the store in dir, the parent of the resources' directories.
func In(dir string) Store {
	if abs, err := filepath.Abs(dir); err == nil {
		dir = abs
	}
	return Store(filepath.Join(dir, DirName))
}

// adding serializes additions, so that a path is registered once.
var adding sync.Mutex

// SetAside moves e.Path into the store, and returns the new path. If inPlace is set, or the store
// is on another file system, it renames the files in their own directory instead.
func (s Store) SetAside(e Entry, inPlace bool) (string, error) {
	adding.Lock()
	defer adding.Unlock()
	from := e.Path
	inode, err := inodeOf(from)
	if err != nil {
		return "", err
	}
	e.ID, e.Since = newID(e), time.Now().UTC()
	if !inPlace {
		e.Path = filepath.Base(from) // relative, so that the agent's directory can be moved
		if err = s.move(from, e); !errors.Is(err, syscall.EXDEV) {
			return s.pathOf(e), err
		}
	}
	e.Path, e.Inode = from+Infix+e.ID, inode
	return e.Path, s.move(from, e)
}

func (s Store) move(from string, e Entry) error {
	err := s.write(e)
	if err == nil {
		err = os.Rename(from, s.pathOf(e))
	}
	if err != nil {
		return errors.Join(err, s.forget(e.ID))
	}
	return errors.Join(syncDir(s.dir(e.ID)), syncDir(filepath.Dir(from)))
}

// Register adds an entry for files that stay at e.Path, unless they have one.
func (s Store) Register(e Entry) (err error) {
	adding.Lock()
	defer adding.Unlock()
	if e.Inode, err = inodeOf(e.Path); err != nil && !errors.Is(err, fs.ErrPermission) { // as in a storage pool
		return err
	}
	entries, err := s.List()
	if err != nil {
		return err
	}
	for _, old := range entries {
		if old.Path != e.Path {
			continue
		}
		if old.Inode == e.Inode {
			return nil
		}
		if err := s.forget(old.ID); err != nil {
			return err
		}
	}
	e.ID, e.Since = newID(e), time.Now().UTC()
	return s.write(e)
}

// List returns the entries whose files may exist, ordered by ID.
func (s Store) List() ([]Entry, error) {
	dirs, err := os.ReadDir(string(s))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var entries []Entry
	for _, d := range dirs {
		e, failed := s.read(d.Name())
		if errors.Is(failed, fs.ErrNotExist) {
			continue
		}
		if failed != nil {
			e = Entry{ID: d.Name(), Resource: d.Name(), Path: s.dir(d.Name()), Reason: failed.Error()}
		}
		if _, failed = os.Lstat(e.Path); !errors.Is(failed, fs.ErrNotExist) {
			entries = append(entries, e)
		}
	}
	return entries, err
}

// Discard deletes the files of an entry from List, and then its record.
func (s Store) Discard(e Entry) error {
	if err := CheckUnmounted(e.Path); err != nil {
		return err
	}
	parent, err := os.OpenRoot(filepath.Dir(e.Path))
	if err != nil {
		return err
	}
	defer parent.Close()
	name := filepath.Base(e.Path)
	if st, err := parent.Lstat(name); err == nil && e.Inode != 0 && inode(st) != e.Inode {
		return fmt.Errorf("%s has been replaced since it was kept; check it and remove it manually", e.Path)
	}
	if err := parent.RemoveAll(name); err != nil {
		return err
	}
	return s.forget(e.ID)
}

func newID(e Entry) string { return e.Resource + "-" + strings.ToLower(rand.Text()[:6]) }

func (s Store) dir(id string) string { return filepath.Join(string(s), id) }

func (s Store) pathOf(e Entry) string {
	if filepath.IsAbs(e.Path) {
		return e.Path
	}
	return filepath.Join(s.dir(e.ID), e.Path)
}

func (s Store) read(id string) (Entry, error) {
	e, path := Entry{ID: id}, filepath.Join(s.dir(id), recordName)
	data, err := os.ReadFile(path)
	if err == nil {
		data, err = durable.Unseal(data)
	}
	if err == nil {
		err = json.Unmarshal(data, &e)
	}
	if err != nil {
		return e, fmt.Errorf("read %s: %w", path, err)
	}
	e.Path = s.pathOf(e)
	return e, nil
}

func (s Store) write(e Entry) error {
	data, err := json.Marshal(e)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(s.dir(e.ID), 0o700); err != nil {
		return err
	}
	if err := durable.WriteFile(filepath.Join(s.dir(e.ID), recordName), durable.Seal(data), 0o600); err != nil {
		return err
	}
	return errors.Join(syncDir(string(s)), syncDir(filepath.Dir(string(s))))
}

func (s Store) forget(id string) error {
	if err := durable.Remove(filepath.Join(s.dir(id), recordName)); err != nil {
		return err
	}
	os.Remove(s.dir(id)) // fails, harmlessly, if an operator has put other files there
	return nil
}

func inodeOf(path string) (uint64, error) {
	st, err := os.Lstat(path)
	if err != nil {
		return 0, err
	}
	return inode(st), nil
}

func inode(st fs.FileInfo) uint64 { return st.Sys().(*syscall.Stat_t).Ino }

func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
