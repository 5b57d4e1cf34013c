package forestall

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
)

// ConfigState reports how a running resource differs from its group spec. The
// resource's agent produces it; it is not stored in Raft.
type ConfigState struct {
	// Spec is the Digest of the group spec that the resource was compared with. The
	// agent sets it; drivers leave it empty.
	Spec string `json:"spec,omitempty"`
	// Pending lists the changes that take effect at the next restart, sorted by field.
	Pending []PendingChange `json:"pending,omitempty"`
	// Error explains why the spec could not be loaded. The resource keeps running with
	// its previous configuration. The agent sets it from the driver's error.
	Error string `json:"error,omitempty"`
}

// PendingChange is one setting or file that needs a restart to take effect.
type PendingChange struct {
	// Field is the path in the group spec, such as postgres.settings.max_connections.
	Field string `json:"field"`
	// Detail describes the change, such as "200 -> 150". It never contains a secret.
	Detail string `json:"detail,omitempty"`
	// PrimaryFirst is true if a standby cannot run with the new value until the primary
	// does, as when PostgreSQL's max_connections is lowered.
	PrimaryFirst bool `json:"primary_first,omitempty"`
}

// Digest identifies the content of the spec, with defaults applied. It is empty for a
// spec that cannot be encoded, which Validate rejects.
func (s GroupSpec) Digest() string {
	data, err := json.Marshal(s.WithDefaults())
	if err != nil {
		return ""
	}
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:8])
}
