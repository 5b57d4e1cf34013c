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

// Owns reports whether dir is the directory of a PostgreSQL resource.
func Owns(dir string) bool { return book.In(owned.PlaceOf(dir)) }

const book owned.Book[record, *record] = "postgres.json"

// record is a resource's state file. Only one driver method writes it at a time.
type record struct {
	owned.Entry
	Adopted *adopted `json:"adopted,omitempty"` // set for an adopted server, whose data is a link
	// Writer is true if the server was activated and not fenced since. Restart then
	// promotes it, and Source is ignored. Fenced is true for a former primary that has not
	// rejoined.
	Writer bool `json:"writer,omitempty"`
	Fenced bool `json:"fenced,omitempty"`
	// Source is the address of the replication source, which may hold a slot for this
	// server.
	Source    string `json:"source,omitempty"`
	Rewinding bool   `json:"rewinding,omitempty"` // the data is unusable until pg_rewind completes
	// RestedAt is when a warm standby was stopped after catching up to RestsAt, or zero.
	RestedAt time.Time          `json:"rested_at,omitzero"`
	RestsAt  forestall.Position `json:"rests_at,omitzero"`
	// Sync is the synchronous standby set. Settled is true once it applies to every
	// commit.
	Sync    forestall.SyncSet `json:"sync,omitzero"`
	Settled bool              `json:"settled,omitempty"`
	// Released is true once the server is no longer managed and only cleanup remains.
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
