package forestall

import "time"

// Mode is a way in which an operator can suspend automation.
type Mode string

// Modes that suspend automation. See docs/guides/failover.md for their effects.
const (
	Pause       Mode = "pause"       // blocks new automatic operations and suspends reversible ones
	Maintenance Mode = "maintenance" // like Pause, and failures are not recorded
	Kill        Mode = "kill"        // like Pause, but reversible automatic operations are rolled back
)

// ScopeKind is the type of object to which a hold or budget applies.
type ScopeKind string

// Scopes of a pause, maintenance or kill switch, from widest to narrowest.
const (
	ScopeFleet       ScopeKind = "fleet"
	ScopeEnvironment ScopeKind = "environment" // a failure domain
	ScopeNode        ScopeKind = "node"
	ScopeGroup       ScopeKind = "group"
	ScopeResource    ScopeKind = "resource"
)

// Hold is an active pause, maintenance or kill switch.
type Hold struct {
	Mode   Mode      `json:"mode"`
	Scope  ScopeKind `json:"scope"`
	Name   string    `json:"name,omitempty"` // ID of the object in scope; empty for the fleet
	Reason string    `json:"reason"`
	Actor  string    `json:"actor"`
	Since  time.Time `json:"since"`
	Until  time.Time `json:"until,omitzero"` // expiry; zero means none
	Index  uint64    `json:"index"`
}

// Expired reports whether the hold has ended by now.
func (h Hold) Expired(now time.Time) bool { return !h.Until.IsZero() && !h.Until.After(now) }

// Storm records that an environment is in storm mode, which blocks predictive
// operations and the release of standbys. It ends automatically.
type Storm struct {
	Environment EnvironmentID `json:"environment"`
	Reason      string        `json:"reason"`
	Since       time.Time     `json:"since"`
	Index       uint64        `json:"index"`
}
