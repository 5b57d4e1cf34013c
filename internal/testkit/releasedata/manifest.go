package releasedata

import "time"

// ManifestFile is the name of the Manifest in an archive.
const ManifestFile = "manifest.json"

// Manifest describes a release's archive. The archive has one directory for each datacenter,
// with the configuration files and data directories of its servers and agents.
type Manifest struct {
	Dir         string                `json:"dir"`     // prefix of the paths in the configuration files
	Stopped     time.Time             `json:"stopped"` // the certificates were valid at this time
	Datacenters map[string]Datacenter `json:"datacenters"`
}

// Datacenter is what a release's API reported before the cluster was stopped.
type Datacenter struct {
	Agents  []string          `json:"agents"`
	Records Records           `json:"records"`
	Epochs  map[string]uint64 `json:"epochs"`          // by group
	Audit   []string          `json:"audit,omitempty"` // see ReadAudit
}
