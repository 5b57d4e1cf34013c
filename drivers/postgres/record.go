package postgres

import (
	"os"
	"path/filepath"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
)

// place is a resource's directory: data is PGDATA, the whole of it, or none; run
// has socket, password file and permit.
type place struct{ owned.Place }

func placeOf(ref drivers.Ref) place { return place{owned.PlaceOf(ref.Dir)} }

// copy is PGDATA in the making.
func (p place) copy() string { return p.At("copy") }

// exists reports whether there is a whole data directory.
func (p place) exists() bool {
	_, err := os.Stat(filepath.Join(p.Data(), "PG_VERSION"))
	return err == nil
}

// Owns reports whether dir is that of a resource of this driver.
func Owns(dir string) bool { return book.In(owned.PlaceOf(dir)) }

const book owned.Book[record, *record] = "postgres.json"

// record is what the driver knows of one resource, on disk beside it. One verb
// at a time writes it.
type record struct {
	owned.Entry
	Adopted *adopted `json:"adopted,omitempty"` // data is a link to that of a server which was there before us
	// Writer says that it was ordered to write and not fenced since: a restart
	// makes it the writer again, and Source is followed no more. Fenced, that it
	// was one once: what it has is no standby's before it has a source.
	Writer bool `json:"writer,omitempty"`
	Fenced bool `json:"fenced,omitempty"`
	// Source is followed, and our slot may be there.
	Source    string `json:"source,omitempty"`
	Rewinding bool   `json:"rewinding,omitempty"` // data is of no use until that is done
	// RestedAt is when a warm standby was stopped, in sync; zero: it was not.
	RestedAt time.Time          `json:"rested_at,omitzero"`
	RestsAt  forestall.Position `json:"rests_at,omitzero"`
	// Sync is what a writer waits for; it holds for each commit once it is Settled.
	Sync    forestall.Synchrony `json:"sync,omitzero"`
	Settled bool                `json:"settled,omitempty"`
	// Released: the server is its owner's again, and what is left of ours is only to
	// be taken away.
	Released bool `json:"released,omitempty"`
	// Accepted is the last configuration that passed validation. Rejected is the digest
	// of a later one that did not.
	Accepted *userConfig `json:"accepted,omitempty"`
	Rejected string      `json:"rejected,omitempty"`
	// InheritsRules is true if the access rules come from an adopted primary.
	InheritsRules bool `json:"inherits_rules,omitempty"`
	// SyncHandover is the synchronous_standby_names of an adopted primary until the
	// group has synchronous standbys of its own.
	SyncHandover string `json:"sync_handover,omitempty"`
	// Volumes lists the tablespace and WAL directories that the driver filled.
	Volumes []string `json:"volumes,omitempty"`
	// SlotSync is true while the primary has logical failover slots. StandbySlots
	// lists the physical slots that their consumers wait for.
	SlotSync     bool   `json:"slot_sync,omitempty"`
	StandbySlots string `json:"standby_slots,omitempty"`
	// StaleSlots is true if the server may have logical slots from its time as primary.
	StaleSlots bool `json:"stale_slots,omitempty"`
}

// theirs reports that the server was adopted, and that no order has made it a
// writer or stopped it since: it is as it was, and not ours to stop.
func (r *record) theirs() bool {
	return r.Adopted != nil && !r.Writer && !r.Fenced && (r.Source == "" || r.Adopted.Standby && !r.Adopted.Taken)
}

func (r *record) change(p place, edit func(*record)) error { return book.Edit(p.Place, r, edit) }
