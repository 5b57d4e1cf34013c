package redis

import (
	"path/filepath"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/owned"
)

// resourceDir is a resource's directory. Its data subdirectory holds the append-only files.
type resourceDir struct{ owned.Place }

func dirOf(dir string) resourceDir { return resourceDir{owned.PlaceOf(dir)} }

func (p resourceDir) socket() string { return p.At("run", "s") }

// snapshot returns the path of the server's RDB file.
func (p resourceDir) snapshot(r record) string {
	return filepath.Join(p.Data(), filepath.Base(r.fileName("dbfilename", dumpFile)))
}

// Owns reports whether dir is the directory of a resource of this driver.
func Owns(dir string) bool { return stateFile.In(owned.PlaceOf(dir)) }

const stateFile owned.Book[record, *record] = "redis.json"

// record is a resource's state file. Only one driver method writes it at a time.
type record struct {
	owned.Entry
	// Writer is true if the server was promoted and not fenced since, so a restart
	// promotes it again. Fenced is true for a former primary that has not rejoined as a
	// replica.
	Writer bool   `json:"writer,omitempty"`
	Fenced bool   `json:"fenced,omitempty"`
	Source string `json:"source,omitempty"` // address that the server replicates from
	// Via is the address of the source's TLS port, with redis.replication_tls.
	Via string `json:"via,omitempty"`
	// PairedPorts is true if the server has only ever used forestall.RedisTLSPort as its second port.
	PairedPorts bool `json:"paired_ports,omitempty"`
	// Final is the position at which a primary shut down gracefully. It is stored because
	// Redis resets its offset at a restart.
	Final forestall.Position `json:"final,omitzero"`
	// FinalLog is the end of the append-only files at that time. If they differ, Final does not apply.
	FinalLog string `json:"final_log,omitempty"`
	// StaleLog is the end of the append-only files while appendonly was last seen to be off.
	StaleLog *string `json:"stale_log,omitempty"`
	// Timeline is that of the last promotion, which the data may have lost. Ended is the extent of the
	// data before that promotion.
	Timeline uint32 `json:"timeline,omitempty"`
	Ended    extent `json:"ended,omitzero"`
	// Kept is the extent of the data that keepData last copied.
	Kept *extent `json:"kept,omitempty"`
	// Unused is true until a new server is first promoted or synchronized.
	Unused bool `json:"unused,omitempty"`
	// Saved is the position after a memory-only primary's last write, if it saved a
	// snapshot with that write before it stopped.
	Saved forestall.Position `json:"saved,omitzero"`
	// Released is set when a release begins. The replica then keeps a login that survives a restart of its source.
	Released bool `json:"released,omitempty"`
	// Server is the program that was last started.
	Server string `json:"server,omitempty"`
	// Started holds the directives of the last start, once a reload has rewritten redis.conf.
	Started map[string]string `json:"started,omitempty"`
	// AgentPassword is the random password of agentUser on this server.
	AgentPassword string `json:"agent_password,omitempty"`
	// MaxMemory is the value to restore while a promotion has lifted maxmemory.
	MaxMemory string `json:"max_memory,omitempty"`
	// Adopted is set for a server that Forestall did not create. Adopting is true until all
	// changes of its adoption have been made.
	Adopted  *adopted `json:"adopted,omitempty"`
	Adopting bool     `json:"adopting,omitempty"`
}

// fileName returns the value of a setting that names a data file. An adopted server keeps its own.
func (r *record) fileName(setting, standard string) string {
	if r.Adopted != nil {
		return r.Adopted.Settings[setting]
	}
	return standard
}

func (r *record) change(p resourceDir, edit func(*record)) error {
	return stateFile.Edit(p.Place, r, edit)
}
