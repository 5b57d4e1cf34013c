package forestall

// VerbDiscover asks a node for the workloads that a driver could adopt. Task.Spec holds the
// settings that their specs start from. The task changes nothing.
const VerbDiscover TaskVerb = "discover"

// Workload is something that an agent found on its own host, such as a libvirt domain.
type Workload struct {
	Name    string     `json:"name"`              // as the host's own tools show it
	Spec    *GroupSpec `json:"spec,omitempty"`    // adopts the workload; nil if it is skipped
	Skipped string     `json:"skipped,omitempty"` // why it cannot be adopted, with the remedy
	Type    string     `json:"type,omitempty"`    // postgres, mysql, redis, systemd or libvirt
	Nodes   []NodeID   `json:"nodes,omitempty"`   // where it runs
	Notes   []string   `json:"notes,omitempty"`   // what the operator must still check or supply
}
