package forestall

// ProtectionState describes what would happen if a group lost its active host now.
type ProtectionState string

// Protection states, which describe what would happen if a group's active instance failed.
const (
	Protected         ProtectionState = "protected"   // the group would recover automatically
	ProtectedManually ProtectionState = "manual"      // a standby is ready, but an operator must start or approve the failover
	Unprotected       ProtectionState = "unprotected" // the group would be down
)

// Protection reports whether a group would survive the loss of its active host now.
// The leader derives it from the planner; it is not stored in Raft.
type Protection struct {
	State  ProtectionState `json:"state"`
	Guard  string          `json:"guard,omitempty"`  // the guard that would block the failover, if any
	Reason string          `json:"reason"`           // what would happen, or what prevents a failover
	Remedy string          `json:"remedy,omitempty"` // what to do about it; empty when protected
	// Exposure describes what the loss or isolation of a cross-site group's active
	// datacenter would leave to an operator.
	Exposure string `json:"exposure,omitempty"`
}
