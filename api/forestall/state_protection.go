package forestall

import "time"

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
	// CheckedAt is when the destination last ran its takeover check, or zero if none has.
	CheckedAt time.Time `json:"checked_at,omitzero"`
	// Warning is a finding of the takeover checks that does not prevent a failover.
	Warning string `json:"warning,omitempty"`
	// Pending is true if the group is unprotected only until work that needs no operator has finished.
	Pending bool `json:"pending,omitempty"`
	// Environment is the result for the loss of the active environment, including its servers.
	Environment ProtectionLevel `json:"environment,omitzero"`
}

// ProtectionLevel reports whether a group would survive one kind of loss. See Protection for
// its fields.
type ProtectionLevel struct {
	State     ProtectionState `json:"state"`
	Guard     string          `json:"guard,omitempty"`
	Reason    string          `json:"reason"`
	Remedy    string          `json:"remedy,omitempty"`
	CheckedAt time.Time       `json:"checked_at,omitzero"`
}

// VerbCheckTakeover asks a node whether it could take over a group now. The task changes
// nothing, so it needs no epoch and its result is not stored on the node.
const VerbCheckTakeover TaskVerb = "check-takeover"

// TakeoverFindings is the result of a takeover check. Each text names the object, the problem
// and the remedy. The zero value means that the check passed.
type TakeoverFindings struct {
	Blocker     string `json:"blocker,omitempty"`      // why the node could not take over
	MoveBlocker string `json:"move_blocker,omitempty"` // why only a planned move, such as a live migration, would fail
	Warning     string `json:"warning,omitempty"`      // what would be missing after a takeover
	// Paths is set for a VM whose guest is isolated or failing.
	Paths VMPaths `json:"paths,omitzero"`
}
