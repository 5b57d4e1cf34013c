package forestall

import (
	"encoding/json"
	"time"
)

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

// FollowsNodeLoss reports whether a is a consequence of the NodeLost alert of its node, which is sent to people in its place.
func (a Alert) FollowsNodeLoss() bool {
	return a.Node != "" && (a.Name == "GroupDown" || a.Name == "WritesWait" || a.Name == "NoStandbyReady")
}

func (a Alert) String() string { return a.Name + ": " + a.Summary }
