package forestall

import (
	"encoding/json"
	"time"
)

// Decision records what the planner chose for a group, and why. An empty Operation
// means that it decided to wait.
type Decision struct {
	ID          DecisionID    `json:"id"`
	Group       GroupID       `json:"group"`
	At          time.Time     `json:"at"`
	Planner     string        `json:"planner"` // planner version
	Operation   OperationKind `json:"operation,omitempty"`
	Source      ResourceID    `json:"source,omitempty"`
	Destination ResourceID    `json:"destination,omitempty"`
	// Environment, Node and Tier give the placement of a new standby.
	Environment EnvironmentID `json:"environment,omitempty"`
	Node        NodeID        `json:"node,omitempty"`
	Tier        Tier          `json:"tier,omitempty"`
	// BaselineNode is the node for a rollout's baseline instance, if it has one.
	BaselineNode NodeID   `json:"baseline_node,omitempty"`
	Autonomy     Autonomy `json:"autonomy"`   // autonomy level that applied
	Predictive   bool     `json:"predictive"` // counts against the predictive budget
	Class        string   `json:"class"`      // category of the reason, defined in server/scheduler
	Reason       string   `json:"reason"`     // human-readable explanation
	Guards       []Guard  `json:"guards,omitempty"`
	Benefit      Money    `json:"benefit,omitempty"` // expected benefit of acting
	Cost         Money    `json:"cost,omitempty"`
	Waited       int      `json:"waited,omitempty"` // number of identical decisions since this one
	// ForGroup is the dependent group that caused this move, if any.
	ForGroup GroupID `json:"for_group,omitempty"`
	// Signal is the series whose risk a remedy command or a predictive move should remove.
	Signal string `json:"signal,omitempty"`
	// Horizon is the time within which a long-term forecast expects the failure. It is zero
	// if the policy's horizon applies.
	Horizon Duration `json:"horizon,omitempty"`
	// Outcome is the outcome of a recommendation. An operation stores its own outcome.
	Outcome *Outcome `json:"outcome,omitempty"`
	// Snapshot is the planner's complete input as canonical JSON. Running the same planner
	// version on it reproduces this decision exactly.
	Snapshot json.RawMessage `json:"snapshot,omitempty"`
}

// ClassManual is the class of decisions about manual operations.
const ClassManual = "by-hand"

// Guard is the result of checking one precondition of a decision. Value is what was
// observed, and Limit is what is required.
type Guard struct {
	Name  string `json:"name"`
	OK    bool   `json:"ok"`
	Value string `json:"value"`
	Limit string `json:"limit"`
	Lifts string `json:"lifts,omitempty"` // how to unblock the action
}

// Vetoed returns the first failing guard, or nil.
func (d Decision) Vetoed() *Guard {
	for i := range d.Guards {
		if !d.Guards[i].OK {
			return &d.Guards[i]
		}
	}
	return nil
}

// Mode is a way in which an operator can suspend automation.
type Mode string

// Modes of a Hold. See docs/failover.md for their effects.
const (
	Pause       Mode = "pause"       // blocks new automatic operations and suspends reversible ones
	Maintenance Mode = "maintenance" // like Pause, and failures are not recorded
	Kill        Mode = "kill"        // like Pause, but reversible automatic operations are rolled back
)

// ScopeKind is the type of object to which a hold or budget applies.
type ScopeKind string

// Scopes, from widest to narrowest.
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

// Storm records that an environment is in storm mode, which blocks predictive
// operations and the release of standbys. It ends automatically.
type Storm struct {
	Environment EnvironmentID `json:"environment"`
	Reason      string        `json:"reason"`
	Since       time.Time     `json:"since"`
	Index       uint64        `json:"index"`
}

// Alert is a condition that needs an operator's attention. The cluster state holds
// firing and recently resolved alerts.
type Alert struct {
	Name     string    `json:"name"` // such as AgentSilent; see docs/troubleshooting.md
	Group    GroupID   `json:"group,omitempty"`
	Node     NodeID    `json:"node,omitempty"`
	Subject  string    `json:"subject,omitempty"` // operation, node, environment or server
	Summary  string    `json:"summary"`           // description at the time the alert fired
	Severity string    `json:"severity"`          // warning, critical
	Since    time.Time `json:"since"`
	Ended    time.Time `json:"ended,omitzero"` // zero while the alert is firing
	Index    uint64    `json:"index"`
}

// Key identifies the alert. At most one alert per key fires at a time.
func (a Alert) Key() string { return a.Name + "\x00" + string(a.Group) + "\x00" + a.Subject }

func (a Alert) String() string { return a.Name + ": " + a.Summary }

// Route is a versioned list of a group's weighted endpoints. Package routing validates
// and modifies routes, and routers apply them.
type Route struct {
	Group     GroupID    `json:"group"`
	Version   uint64     `json:"version"` // incremented by each change
	Epoch     uint64     `json:"epoch"`
	Listen    ListenSpec `json:"listen,omitzero"`
	Endpoints []Endpoint `json:"endpoints,omitempty"` // sorted by resource ID
}

// Endpoint is one target of a route.
type Endpoint struct {
	Resource ResourceID `json:"resource"`
	Address  string     `json:"address"`
	Weight   int        `json:"weight"` // 0 to 100; 0 means no new connections
	// Draining lets existing connections continue until DrainBy.
	Draining bool      `json:"draining,omitempty"`
	DrainBy  time.Time `json:"drain_by,omitzero"`
	// Mirror sends the endpoint copies of read requests, regardless of its weight.
	Mirror bool `json:"mirror,omitempty"`
}

// RouterStatus is the state of one route on one agent's router.
type RouterStatus struct {
	Group     GroupID          `json:"group"`
	Version   uint64           `json:"version"` // route version in effect
	Waiting   int              `json:"waiting"` // number of queued connections
	Endpoints []EndpointStatus `json:"endpoints,omitempty"`
	// Error explains why the router cannot serve the route, for example because the
	// address is in use. It is empty on success.
	Error string `json:"error,omitempty"`
	// Unchecked lists the integrations that also apply the route, such as "HAProxy backend
	// pg". They do not check epochs and play no part in fencing.
	Unchecked []string `json:"unchecked,omitempty"`
	// Asked counts client connections (requests for protocol http) since the router
	// started. It excludes traffic through integrations.
	Asked uint64 `json:"asked,omitempty"`
}

// RouteFault reports that a node's router cannot serve a route.
type RouteFault struct {
	Group GroupID `json:"group"`
	Node  NodeID  `json:"node"`
	Error string  `json:"error"` // human-readable description
}

// EndpointStatus holds a router's connection statistics for one endpoint.
type EndpointStatus struct {
	Resource ResourceID `json:"resource"`
	Open     int        `json:"open"` // open connections, excluding Held
	// Held counts PostgreSQL sessions that are paused between transactions. Stopping the
	// endpoint does not interrupt them.
	Held   int    `json:"held,omitempty"`
	Total  uint64 `json:"total"`  // connections since the router started
	Failed uint64 `json:"failed"` // connections that failed or closed before the first response byte
	// Errors counts connections whose first response had an HTTP status of 500 or above.
	Errors uint64 `json:"errors,omitempty"`
	Bytes  uint64 `json:"bytes"` // bytes transferred in both directions
	// Lost is the percentage by which adaptive load balancing has reduced the endpoint's
	// weight. Why gives the reason.
	Lost float64 `json:"lost,omitempty"`
	Why  string  `json:"why,omitempty"`
	// Copies describes mirrored requests, which the other counters exclude. It is nil if
	// there were none.
	Copies *MirrorStats `json:"copies,omitempty"`
}

// MirrorStats compares mirrored requests with their originals.
type MirrorStats struct {
	Total   uint64 `json:"total"`             // mirrored requests since the router started
	Failed  uint64 `json:"failed,omitempty"`  // mirrored requests with no response or a 5xx status
	Without uint64 `json:"without,omitempty"` // original requests with no response or a 5xx status
	// Took holds the latencies of recent mirrored requests in seconds, oldest first. Reads
	// holds the latencies of the corresponding originals.
	Took  []float64 `json:"took,omitempty"`
	Reads []float64 `json:"reads,omitempty"`
}

// Event describes one change of the cluster state. Events are ordered by Index and
// then Seq, and a watch can resume from that position.
type Event struct {
	Index    uint64          `json:"index"` // revision of the change
	Seq      int             `json:"seq"`   // position among the events of that revision
	At       time.Time       `json:"at"`
	Type     string          `json:"type"` // such as resource.health, operation.step, route.changed
	Group    GroupID         `json:"group,omitempty"`
	Resource ResourceID      `json:"resource,omitempty"`
	Node     NodeID          `json:"node,omitempty"`
	Op       OperationID     `json:"operation,omitempty"`
	Actor    string          `json:"actor,omitempty"`
	Message  string          `json:"message"`          // human-readable description
	Severity string          `json:"severity"`         // info, warning, critical
	Object   json.RawMessage `json:"object,omitempty"` // the record after the change
}

// UserRoles lists the user roles in order of increasing privilege. Each includes the
// earlier ones.
var UserRoles = []string{"viewer", "operator", "approver", "admin"}

const (
	// FirstAdmin is the name of the built-in administrator, the only user without a token.
	FirstAdmin = "admin"
	// Revoked is the role of a token whose user has been revoked.
	Revoked = "revoked"
)

// JoinToken is a single-use credential that enrolls an agent, server or user. Only the
// hash of its secret is stored.
type JoinToken struct {
	ID          string        `json:"id"`   // for a user token, the user's name
	Hash        []byte        `json:"hash"` // SHA-256 of the secret
	Role        string        `json:"role"` // agent, server, one of UserRoles, or Revoked
	Environment EnvironmentID `json:"environment,omitempty"`
	CreatedBy   string        `json:"created_by"`
	CreatedAt   time.Time     `json:"created_at"`
	ExpiresAt   time.Time     `json:"expires_at"`
	UsedBy      string        `json:"used_by,omitempty"` // name and key of the token's only user
	Former      string        `json:"former,omitempty"`  // UsedBy of an earlier, revoked token with this name
	Index       uint64        `json:"index"`
	// Grant is set for API tokens, sign-in codes and sessions.
	Grant *Grant `json:"grant,omitempty"`
	// Scope limits a user's role to some groups and environments.
	Scope *AccessScope `json:"scope,omitempty"`
}
