package forestall

import (
	"encoding/json"
	"time"
)

// Decision is the immutable record of what the planner chose for a group, and
// why. Operation "" is the decision to wait.
type Decision struct {
	ID          DecisionID    `json:"id"`
	Group       GroupID       `json:"group"`
	At          time.Time     `json:"at"`
	Planner     string        `json:"planner"` // version of Plan
	Operation   OperationKind `json:"operation,omitempty"`
	Source      ResourceID    `json:"source,omitempty"`
	Destination ResourceID    `json:"destination,omitempty"`
	// Environment, Node and Tier place a new standby (pre-provision).
	Environment EnvironmentID `json:"environment,omitempty"`
	Node        NodeID        `json:"node,omitempty"`
	Tier        Tier          `json:"tier,omitempty"`
	// BaselineNode is where the copy goes that a rollout's is compared with; empty: there is none.
	BaselineNode NodeID   `json:"baseline_node,omitempty"`
	Autonomy     Autonomy `json:"autonomy"`   // that applied
	Predictive   bool     `json:"predictive"` // drew on the predictive budget
	Class        string   `json:"class"`      // of the reason, from the list in server/scheduler
	Reason       string   `json:"reason"`     // in words, with numbers
	Guards       []Guard  `json:"guards,omitempty"`
	Benefit      Money    `json:"benefit,omitempty"` // expected, of acting
	Cost         Money    `json:"cost,omitempty"`
	Waited       int      `json:"waited,omitempty"` // unchanged decisions since this one was recorded
	// ForGroup is the group of its unit for whose sake this one is to move.
	ForGroup GroupID `json:"for_group,omitempty"`
	// Outcome of a recommendation; that of an operation stands with the operation.
	Outcome *Outcome `json:"outcome,omitempty"`
	// Snapshot is the planner's whole input for the group, canonical JSON:
	// Plan on it gives this decision again, byte for byte.
	Snapshot json.RawMessage `json:"snapshot,omitempty"`
}

// ClassByHand is the class of a decision on what a person asked for.
const ClassByHand = "by-hand"

// Guard is a named predicate that may veto, with what would lift it.
type Guard struct {
	Name  string `json:"name"`
	OK    bool   `json:"ok"`
	Value string `json:"value"`
	Limit string `json:"limit"`
	Lifts string `json:"lifts,omitempty"` // the change that would lift a veto
}

// Vetoed returns the first guard that does not hold, or nil.
func (d Decision) Vetoed() *Guard {
	for i := range d.Guards {
		if !d.Guards[i].OK {
			return &d.Guards[i]
		}
	}
	return nil
}

// Mode is a human's hold on automation.
type Mode string

// The modes, by what goes on under each (docs/operate/modes.md has the table).
const (
	Pause       Mode = "pause"       // no new automatic operation; running ones before the point of no return wait
	Maintenance Mode = "maintenance" // no action, and nothing learned, about what is in it
	Kill        Mode = "kill"        // as pause, and running ones before the point of no return are undone
)

// ScopeKind is how wide a mode or budget reaches.
type ScopeKind string

// The scopes, from wide to narrow.
const (
	ScopeFleet       ScopeKind = "fleet"
	ScopeEnvironment ScopeKind = "environment" // a failure domain
	ScopeNode        ScopeKind = "node"
	ScopeGroup       ScopeKind = "group"
	ScopeResource    ScopeKind = "resource"
)

// Hold is one mode in force. The FSM owns it.
type Hold struct {
	Mode   Mode      `json:"mode"`
	Scope  ScopeKind `json:"scope"`
	Name   string    `json:"name,omitempty"` // of the thing; empty for the fleet
	Reason string    `json:"reason"`
	Actor  string    `json:"actor"`
	Since  time.Time `json:"since"`
	Until  time.Time `json:"until,omitzero"` // zero: until lifted
	Index  uint64    `json:"index"`
}

// Storm is a latched stop of the predictive budget in one failure domain.
type Storm struct {
	Environment EnvironmentID `json:"environment"`
	Reason      string        `json:"reason"`
	Since       time.Time     `json:"since"`
	Index       uint64        `json:"index"`
}

// Alert is one thing that a human should know. The FSM keeps those that fire
// and, for a while, those that ended.
type Alert struct {
	Name     string    `json:"name"` // such as AgentSilent: docs/operate/alerts.md
	Group    GroupID   `json:"group,omitempty"`
	Node     NodeID    `json:"node,omitempty"`
	Subject  string    `json:"subject,omitempty"` // operation, node, environment or server
	Summary  string    `json:"summary"`           // in words, when it began
	Severity string    `json:"severity"`          // warning, critical
	Since    time.Time `json:"since"`
	Ended    time.Time `json:"ended,omitzero"` // zero: it fires
	Index    uint64    `json:"index"`
}

// Key is what an alert is about: one alert of a key fires at a time.
func (a Alert) Key() string { return a.Name + "\x00" + string(a.Group) + "\x00" + a.Subject }

func (a Alert) String() string { return a.Name + ": " + a.Summary }

// Route is a group's weighted endpoints, versioned. A pure value; routing
// checks and changes it, sinks apply it.
type Route struct {
	Group     GroupID    `json:"group"`
	Version   uint64     `json:"version"` // rises by one with each change
	Epoch     uint64     `json:"epoch"`
	Listen    ListenSpec `json:"listen,omitzero"`
	Endpoints []Endpoint `json:"endpoints,omitempty"` // by resource id
}

// Endpoint is one target of a route.
type Endpoint struct {
	Resource ResourceID `json:"resource"`
	Address  string     `json:"address"`
	Weight   int        `json:"weight"` // 0 to 100; 0 gets no new connection
	// Draining endpoints keep the connections that they have until DrainBy.
	Draining bool      `json:"draining,omitempty"`
	DrainBy  time.Time `json:"drain_by,omitzero"`
	// Mirror: it gets copies of reads that go to the others, beside its weight.
	Mirror bool `json:"mirror,omitempty"`
}

// RouterStatus is what one agent's router says of one route, each report.
type RouterStatus struct {
	Group     GroupID          `json:"group"`
	Version   uint64           `json:"version"` // applied
	Waiting   int              `json:"waiting"` // connections held now
	Endpoints []EndpointStatus `json:"endpoints,omitempty"`
	// Error says why this router does not offer the route, such as a listen
	// address that another process has; empty: it offers it.
	Error string `json:"error,omitempty"`
	// Unchecked are places that follow the route beside this router and pass
	// answers on without asking whether the epoch stands, such as "HAProxy backend
	// pg". No fence ever counts on them.
	Unchecked []string `json:"unchecked,omitempty"`
	// Asked counts the connections, of protocol http the requests, that clients made of
	// this router since it started; none that came by Unchecked places.
	Asked uint64 `json:"asked,omitempty"`
}

// RouteFault is a route that one node's router does not offer, though it should.
type RouteFault struct {
	Group GroupID `json:"group"`
	Node  NodeID  `json:"node"`
	Error string  `json:"error"` // in words
}

// EndpointStatus counts connections of one endpoint.
type EndpointStatus struct {
	Resource ResourceID `json:"resource"`
	Open     int        `json:"open"` // now, without Held
	// Held are sessions between two transactions that wait for an endpoint with
	// weight: this one may be stopped without breaking them. Protocol postgres.
	Held   int    `json:"held,omitempty"`
	Total  uint64 `json:"total"`  // accepted since the router started
	Failed uint64 `json:"failed"` // could not be connected, or cut by the endpoint before any byte
	// Errors are those that it did answer, with HTTP's status 500 or more to the first request.
	Errors uint64 `json:"errors,omitempty"`
	Bytes  uint64 `json:"bytes"` // both ways
	// Lost is how much of the weight that the route gives it the endpoint does not get
	// from this router now, in percent, because it does worse than the others; Why says
	// what was seen.
	Lost float64 `json:"lost,omitempty"`
	Why  string  `json:"why,omitempty"`
	// Copies are requests for whose answers nobody waits, in none of the above; nil: none.
	Copies *Copies `json:"copies,omitempty"`
}

// Copies compares answers to copies of reads with those to the reads themselves.
type Copies struct {
	Total   uint64 `json:"total"`             // since the router started
	Failed  uint64 `json:"failed,omitempty"`  // copies without an answer, or with status 500 or more
	Without uint64 `json:"without,omitempty"` // the same of the reads that were copied
	// Took is how long the newest took, in seconds, the last one last; Reads, the same of
	// the reads, one for each.
	Took  []float64 `json:"took,omitempty"`
	Reads []float64 `json:"reads,omitempty"`
}

// Event is one change that people or programs may follow. Index and Seq order
// all events; a watch resumes after them.
type Event struct {
	Index    uint64          `json:"index"` // Raft index: the revision
	Seq      int             `json:"seq"`   // within the index
	At       time.Time       `json:"at"`
	Type     string          `json:"type"` // such as resource.health, operation.step, route.changed
	Group    GroupID         `json:"group,omitempty"`
	Resource ResourceID      `json:"resource,omitempty"`
	Node     NodeID          `json:"node,omitempty"`
	Op       OperationID     `json:"operation,omitempty"`
	Actor    string          `json:"actor,omitempty"`
	Message  string          `json:"message"`          // in words
	Severity string          `json:"severity"`         // info, warning, critical
	Object   json.RawMessage `json:"object,omitempty"` // the record after the change
}

// Accesses are what people may do, from least to most; each includes those before.
var Accesses = []string{"viewer", "operator", "approver", "admin"}

const (
	// FirstAdmin is the name of who made the cluster: the one person without a token.
	FirstAdmin = "admin"
	// Revoked is the role of a token whose person may do nothing any more.
	Revoked = "revoked"
)

// JoinToken admits one agent, server or person, once. Only its hash is kept.
type JoinToken struct {
	ID          string        `json:"id"`   // of a person: the name
	Hash        []byte        `json:"hash"` // SHA-256 of the secret
	Role        string        `json:"role"` // agent, server, or what a person may do: one of Accesses; Revoked
	Environment EnvironmentID `json:"environment,omitempty"`
	CreatedBy   string        `json:"created_by"`
	CreatedAt   time.Time     `json:"created_at"`
	ExpiresAt   time.Time     `json:"expires_at"`
	UsedBy      string        `json:"used_by,omitempty"` // who, and by which key; it admits nobody else
	Former      string        `json:"former,omitempty"`  // whom the revoked token of that name admitted before
	Index       uint64        `json:"index"`
	// Grant is set for API tokens, sign-in codes and sessions.
	Grant *Grant `json:"grant,omitempty"`
}
