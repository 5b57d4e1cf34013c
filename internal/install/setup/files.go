package setup

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/forestall/forestall/internal/file/durable"
)

// Files records the state of some paths, so that a failed setup can be undone. It can be stored as JSON.
type Files []notedPath

type notedPath struct {
	Path    string   `json:"path"`
	Absent  bool     `json:"absent,omitempty"`
	Listed  bool     `json:"listed,omitempty"` // it is a directory, and Entries is complete
	Entries []string `json:"entries,omitempty"`
	Content []byte   `json:"content,omitempty"` // of a file
}

// NoteFiles records the content of files, and the names in directories.
func NoteFiles(paths ...string) (all Files) {
	for _, path := range paths {
		_, err := os.Lstat(path)
		p := notedPath{Path: path, Absent: errors.Is(err, fs.ErrNotExist)}
		entries, err := os.ReadDir(path)
		for _, e := range entries {
			p.Entries = append(p.Entries, e.Name())
		}
		if p.Listed = err == nil; !p.Listed {
			p.Content, _ = os.ReadFile(path) // Restore leaves an unreadable path alone
		}
		all = append(all, p)
	}
	return all
}

// Added returns the files and directories that have appeared in or at the recorded paths.
func (f Files) Added() (added []string) {
	for _, p := range f {
		entries, _ := os.ReadDir(p.Path) // empty for a file
		for _, e := range entries {
			if p.Listed && !slices.Contains(p.Entries, e.Name()) {
				added = append(added, filepath.Join(p.Path, e.Name()))
			}
		}
		if p.Absent && Exists(p.Path) {
			added = append(added, p.Path)
		}
	}
	return added
}

// Restore removes what has been added, and gives files their former content.
func (f Files) Restore() (err error) {
	for _, path := range f.Added() {
		err = errors.Join(err, os.RemoveAll(path))
	}
	for _, p := range f {
		if now, _ := os.ReadFile(p.Path); len(p.Content) > 0 && !slices.Equal(now, p.Content) {
			err = errors.Join(err, durable.WriteFile(p.Path, p.Content, 0o600))
		}
	}
	return err
}
