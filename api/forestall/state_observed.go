package forestall

import (
	"fmt"
	"time"
)

// Observed is the status of a resource as reported by its own agent. The leader keeps
// the latest one in memory; it is not replicated.
type Observed struct {
	Resource ResourceID `json:"resource"`
	Running  string     `json:"running"` // yes, no (all processes have exited) or unknown
	PIDs     int        `json:"pids"`
	Address  string     `json:"address,omitempty"`
	Epoch    uint64     `json:"epoch"` // highest epoch that the agent has stored for the group
	Ready    bool       `json:"ready"` // the readiness check passed
	ReadyWhy string     `json:"ready_why,omitempty"`
	Version  string     `json:"version,omitempty"` // workload version, if known
	Data     *DataState `json:"data,omitempty"`    // replication state; nil if the resource holds no data
	// Commits is true if the agent committed a write on its existing connection during
	// this status check, or if a single-threaded primary replied that it has no free connection.
	Commits bool `json:"commits,omitempty"`
	// Progress is true if the resource has completed work since the previous status check, even if
	// the checks themselves time out. Using CPU is not progress.
	Progress bool `json:"progress,omitempty"`
	// LongFlush is true if that progress is a large flush, for which all commits wait.
	LongFlush bool `json:"long_flush,omitempty"`
	// Starting is true while a service that was restarted outside Forestall has not become ready.
	Starting bool `json:"starting,omitempty"`
	// Fault is set if the resource runs but rejects writes, or is a standby that would. FaultWhy
	// describes it.
	Fault    Fault  `json:"fault,omitempty"`
	FaultWhy string `json:"fault_why,omitempty"`
	// CPU is the number of cores in use, and CPUs the number available. Both are 0 if
	// unknown.
	CPU  float64 `json:"cpu,omitempty"`
	CPUs float64 `json:"cpus,omitempty"`
	// Glass is set if the resource is the writer because of a break-glass promotion.
	Glass *BreakGlassPromotion `json:"glass,omitempty"`
	// Config reports whether the group spec is in effect. It is nil until the agent has checked.
	Config *ConfigState `json:"config,omitempty"`
	At     time.Time    `json:"at"`
	// VM describes a virtual machine. Agents omit it if it equals Resource.VM.
	VM VMInfo `json:"vm,omitzero"`
	// Paused is why a virtual machine is paused. It is empty if it is not.
	Paused PauseCause `json:"paused,omitempty"`
	// NoGuests is true if the state of a virtual machine is unknown, but its host runs no QEMU process.
	NoGuests bool `json:"no_guests,omitempty"`
	// Unreplayed is true if a standby may have more log on disk than it reports, because it is
	// stopped, does not respond, or is replaying the log that it had when it started.
	Unreplayed bool `json:"unreplayed,omitempty"`
	// Granted has the Required and Primary positions that follow from the primary's last requests to
	// this node for peer lease grants.
	Granted StandbyPositions `json:"granted,omitzero"`
	// GrantsKnownFor is how far back the agent knows of all those requests.
	GrantsKnownFor Duration `json:"grants_known_for,omitempty"`
	// DataSize is the number of bytes that a standby would copy from this primary. It is 0 if unknown.
	DataSize int64 `json:"data_size,omitempty"`
	// DataEmpty is true if the data directory of a process is known to be empty.
	DataEmpty bool `json:"data_empty,omitempty"`
	// StartedFrom is the ${source} of a running process, or its own address if that was empty. It is empty if unknown.
	StartedFrom string `json:"started_from,omitempty"`
	// Backup is set for a primary that archives its log.
	Backup *BackupState `json:"backup,omitempty"`
	// Checksums is nil if there is nothing to report, or if the server did not respond.
	Checksums *ChecksumState `json:"checksums,omitempty"`
}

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

// BreakGlassPromotion records a break-glass promotion: an operator made a resource the writer
// without servers and without fencing (docs/adr/0115). The resource's node keeps the
// record until an operator decides which writes to keep. The zero value means none.
type BreakGlassPromotion struct {
	ID       string     `json:"id"` // random; tasks must include it to affect the group
	Resource ResourceID `json:"resource"`
	Epoch    uint64     `json:"epoch"` // one above the highest epoch that the node had seen
	By       string     `json:"by"`
	Reason   string     `json:"reason"`
	At       time.Time  `json:"at"`
}

// String describes who performed the promotion, when and why.
func (b BreakGlassPromotion) String() string {
	return fmt.Sprintf("%s promoted %s at %s by break-glass, without a server: %s", b.By, b.Resource, b.At.UTC().Format(time.DateTime), b.Reason)
}
