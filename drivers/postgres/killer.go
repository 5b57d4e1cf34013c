package postgres

import (
	"path/filepath"
	"slices"

	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
)

// Locate reads dir and returns a Killer for its server. The data directory of an adopted
// server is a link, which cannot be resolved once the disk hangs.
func Locate(dir string) (owned.Killer, error) {
	p := owned.PlaceOf(dir)
	return owned.KillAll(killServerIn(procset.Resolved(p.Data())), p.KillMarked()), nil
}

// DefaultKiller returns a Killer for a server whose directory could not be read.
func DefaultKiller(dir string) owned.Killer { return killServerIn(owned.PlaceOf(dir).Data()) }

func killServerIn(data string) owned.Killer {
	return owned.KillMatching(func(q procset.Proc) bool { return servesFrom(q, data) })
}

// servesFrom reports whether q is a PostgreSQL process in one of the data directories.
func servesFrom(q procset.Proc, dirs ...string) bool {
	return slices.Contains(dirs, q.Directory()) && filepath.Base(q.Program()) == "postgres"
}
