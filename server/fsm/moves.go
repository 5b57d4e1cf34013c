package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// EventMove is the type of the events of an environment's failover or failback.
const EventMove = "environment.move"

// keptMoves is the number of finished environment moves that are stored, in addition to those
// that mark an environment as evacuated.
const keptMoves = 20

// MoveState is the lifecycle state of a Move.
type MoveState string

// The states of a Move. The last three are final.
const (
	MoveRunning    MoveState = "running"
	MoveCancelling MoveState = "cancelling" // waiting for the operations that have started
	MoveSucceeded  MoveState = "succeeded"
	MoveIncomplete MoveState = "incomplete" // some groups are blocked
	MoveCancelled  MoveState = "cancelled"
)

// Final reports whether the move has ended.
func (s MoveState) Final() bool { return s != MoveRunning && s != MoveCancelling }

// MoveRequest is an operator's request to fail over or fail back an environment, or for a drain or
// an evacuation.
type MoveRequest struct {
	ID             string                  `json:"id"`
	Environment    forestall.EnvironmentID `json:"environment"`
	Kind           forestall.OperationKind `json:"kind"`                 // Failover, Failback, MoveDrain or MoveEvacuation
	Node           forestall.NodeID        `json:"node,omitempty"`       // limits a drain to this node
	Resource       forestall.ResourceID    `json:"resource,omitempty"`   // limits it to this resource of Node
	Datacenter     string                  `json:"datacenter,omitempty"` // replaces Environment in an evacuation
	To             forestall.EnvironmentID `json:"to,omitempty"`
	AcceptDataLoss bool                    `json:"accept_data_loss,omitempty"`
	PoweredOff     []forestall.NodeID      `json:"powered_off,omitempty"`
	RequestedBy    string                  `json:"requested_by"`
	Reason         string                  `json:"reason"`
}

// Move is the progress, and then the report, of a MoveRequest. The leader carries it out
// with ordinary operations.
type Move struct {
	MoveRequest
	State MoveState `json:"state"`
	// Evacuated is set by a failover, and cleared by the environment's next move or by a
	// cancellation. See State.Evacuated.
	Evacuated bool `json:"evacuated,omitempty"`
	// Sequence is assigned whenever the move is requested. It orders the request among
	// operations and other moves.
	Sequence  uint64      `json:"sequence"`
	StartedAt time.Time   `json:"started_at"`
	ChangedAt time.Time   `json:"changed_at"` // time of the last request or progress
	EndedAt   time.Time   `json:"ended_at,omitzero"`
	Groups    []GroupMove `json:"groups,omitempty"`
}

// InEffect reports whether a cancellation would change m.
func (m Move) InEffect() bool { return m.ID != "" && (!m.State.Final() || m.Evacuated) }

// GroupMove is one group's part of a Move. No transition depends on it, so the state
// machine does not interpret it.
type GroupMove struct {
	Group      forestall.GroupID       `json:"group"`
	State      string                  `json:"state"`
	Method     forestall.OperationKind `json:"method,omitempty"`
	From       forestall.EnvironmentID `json:"from,omitempty"`
	To         forestall.EnvironmentID `json:"to,omitempty"`
	Detail     string                  `json:"detail,omitempty"`
	Operations []forestall.OperationID `json:"operations,omitempty"` // operations that have ended
	// Counted is the sequence number of the group's last operation that is in the totals below,
	// or that preceded the move.
	Counted    uint64             `json:"counted,omitempty"`
	Downtime   forestall.Duration `json:"downtime,omitempty"`   // total of the outages that have ended
	DownSince  time.Time          `json:"down_since,omitzero"`  // start of the current outage
	Unmeasured bool               `json:"unmeasured,omitempty"` // Downtime omits an interruption
	DataLoss   string             `json:"data_loss,omitempty"`
	LostBytes  uint64             `json:"lost_bytes,omitempty"`
	// Behind is how many bytes of the lost primary's log each other copy is known to lack.
	Behind map[forestall.ResourceID]uint64 `json:"behind,omitempty"`
}

// Commands of environment moves.
type (
	// StartMove starts a move. If the ID exists, that move continues with the new request.
	StartMove struct {
		Request MoveRequest `json:"request"`
		// Groups holds what is known of the first groups before automation is released.
		Groups []GroupMove `json:"groups,omitempty"`
	}
	// UpdateMove records progress. It is rejected with ErrConflict unless the move still has
	// the given sequence number and state. Operations that are proposed together with it
	// therefore never start after a cancellation.
	UpdateMove struct {
		ID       string      `json:"id"`
		Sequence uint64      `json:"sequence"`
		State    MoveState   `json:"state"`
		Groups   []GroupMove `json:"groups,omitempty"` // added or replaced
		// PoweredOn lists nodes that are reporting again, so that the operator's confirmation
		// that they are powered off no longer holds.
		PoweredOn []forestall.NodeID `json:"powered_on,omitempty"`
		End       MoveState          `json:"end,omitempty"`
		Summary   string             `json:"summary,omitempty"` // message of the event that reports the move's end
	}
	// CancelMove stops an environment's running move, and ends its evacuation.
	CancelMove struct {
		Environment forestall.EnvironmentID `json:"environment"`
		Reason      string                  `json:"reason,omitempty"`
		Drain       string                  `json:"drain,omitempty"` // ID of a drain or evacuation to stop instead
	}
)

func (StartMove) command()  {}
func (UpdateMove) command() {}
func (CancelMove) command() {}

func checkMoveState(s MoveState) error {
	return checkEnum("state of move", s, MoveRunning, MoveCancelling, MoveSucceeded, MoveIncomplete, MoveCancelled)
}

func checkMoveKind(k forestall.OperationKind) error {
	return checkEnum("kind of move", k, forestall.Failover, forestall.Failback, MoveDrain, MoveEvacuation)
}

// Move returns the move with the given ID.
func (s State) Move(id string) (Move, bool) { return s.moves.get(id) }

// Moves lists the stored moves, newest first.
func (s State) Moves() []Move {
	return slices.SortedFunc(s.moves.values(), func(a, b Move) int { return cmp.Compare(b.Sequence, a.Sequence) })
}

// LatestMove returns the newest failover or failback of an environment.
func (s State) LatestMove(e forestall.EnvironmentID) (latest Move, found bool) {
	for m := range s.moves.values() {
		if m.Environment == e && !m.Independent() && (!found || m.Sequence > latest.Sequence) {
			latest, found = m, true
		}
	}
	return latest, found
}

// Evacuated reports whether an operator has failed over e, and has neither failed it back
// nor cancelled that. Automation then makes no planned move into e, and failovers out of it
// count as approved.
func (s State) Evacuated(e forestall.EnvironmentID) bool {
	m, _ := s.LatestMove(e)
	return m.Evacuated
}

func (t *tx) startMove(c StartMove) error {
	r := c.Request
	if err := cmp.Or(checkID("id", r.ID), t.checkMove(r)); err != nil {
		return err
	}
	m := Move{StartedAt: t.now}
	last, found := t.PreviousMove(r)
	_, taken := t.Move(r.ID)
	switch {
	case last.ID == r.ID && last.Kind == r.Kind:
		m = last
	case taken:
		return fmt.Errorf("move %s: %w", r.ID, forestall.ErrExists)
	case last.State == MoveRunning && !r.Independent():
		return fmt.Errorf("%s of %s: %w: its %s is running; wait, or run forestall environment cancel %[2]s", r.Kind, r.Environment, forestall.ErrBusy, last.Kind)
	case found:
		if !last.State.Final() {
			last.State, last.EndedAt = MoveCancelled, t.now
		}
		last.Evacuated = false
		t.moves.put(last.ID, last)
	}
	m.MoveRequest, m.State, m.Evacuated = r, MoveRunning, r.Kind == forestall.Failover
	m.Sequence, m.ChangedAt, m.EndedAt = t.nextSeq(), t.now, time.Time{}
	if len(m.Groups) == 0 {
		m.Groups = c.Groups
	}
	t.moves.put(m.ID, m)
	t.forgetMoves(r.Independent())
	t.emit(EventMove, warning, forestall.Event{}, r, "%s requested by %s (%s): %s", r.Title(), r.RequestedBy, r.ID, r.Reason)
	return nil
}

func (t *tx) checkMove(r MoveRequest) error {
	if r.Kind == MoveEvacuation {
		if t.Federation().Datacenter(r.Datacenter) == nil {
			return unknown("datacenter", r.Datacenter)
		}
		return nil
	}
	if _, ok := t.Environment(r.Environment); !ok {
		return unknown("environment", r.Environment)
	}
	switch n, known := t.Node(r.Node); {
	case r.Kind == "":
		return badField("kind", "", "use failover, failback or drain")
	case r.Node != "" && !known:
		return unknown("node", r.Node)
	case r.Node != "" && n.Environment != r.Environment:
		return badField("environment", string(r.Environment), fmt.Sprintf("use %s, the environment of node %s", n.Environment, n.ID))
	case r.RequestedBy == "" || r.RequestedBy == ActorPlanner:
		return badField("requested_by", r.RequestedBy, "specify the operator")
	case r.To == r.Environment:
		return badField("to", string(r.To), "use another environment")
	case r.To != "" && t.Evacuated(r.To):
		return refusef("%s of %s: environment %s was failed over; run forestall environment failback %[3]s or forestall environment cancel %[3]s first", r.Kind, r.Environment, r.To)
	}
	return nil
}

func (t *tx) updateMove(c UpdateMove) error {
	m, ok := t.Move(c.ID)
	switch {
	case !ok:
		return unknown("move", c.ID)
	case m.State.Final() || m.State != c.State || m.Sequence != c.Sequence:
		return fmt.Errorf("move %s was changed by another request: %w", c.ID, forestall.ErrConflict)
	case c.End != "" && !c.End.Final():
		return badField("end", string(c.End), "use a final state")
	}
	m.Groups = slices.Clone(m.Groups)
	for _, g := range c.Groups {
		i := slices.IndexFunc(m.Groups, func(old GroupMove) bool { return old.Group == g.Group })
		if i < 0 {
			i, m.Groups = len(m.Groups), append(m.Groups, GroupMove{})
		}
		if old := m.Groups[i]; old.State != g.State || old.Counted != g.Counted {
			m.ChangedAt = t.now
		}
		m.Groups[i] = g
	}
	m.PoweredOff = slices.DeleteFunc(slices.Clone(m.PoweredOff), func(n forestall.NodeID) bool { return slices.Contains(c.PoweredOn, n) })
	if c.End != "" {
		m.State, m.EndedAt = c.End, t.now
		severity := info
		if c.End == MoveIncomplete {
			severity = critical
		}
		t.emit(EventMove, severity, forestall.Event{}, m.MoveRequest, "%s ended as %s (%s): %s", m.Title(), m.State, m.ID, c.Summary)
	}
	t.moves.put(m.ID, m)
	return nil
}

func (t *tx) cancelMove(c CancelMove) error {
	m, _ := t.LatestMove(c.Environment)
	if c.Drain != "" {
		m, _ = t.Move(c.Drain)
	}
	if !m.InEffect() {
		return refusef("cancel: environment %s has no running failover or failback, and is not evacuated", c.Environment)
	}
	if m.Evacuated = false; m.State == MoveRunning {
		m.State = MoveCancelling
	}
	t.moves.put(m.ID, m)
	t.emit(EventMove, info, forestall.Event{}, m.MoveRequest, "%s cancelled by %s (%s): %s", m.Title(), t.actor, m.ID, c.Reason)
	return nil
}

// forgetMoves removes the oldest finished drains and evacuations, or the oldest other moves.
func (t *tx) forgetMoves(independent bool) {
	ended := slices.DeleteFunc(t.Moves(), func(m Move) bool { return !m.State.Final() || m.Evacuated || m.Independent() != independent })
	for _, m := range ended[min(len(ended), keptMoves):] {
		t.moves.del(m.ID)
	}
}

func (t *tx) dropMoves(e forestall.EnvironmentID) {
	for _, m := range t.Moves() {
		if m.Environment == e {
			t.moves.del(m.ID)
		}
	}
}

// copyEvacuations copies from another state the moves that mark an environment as evacuated.
// It skips environments that already have a move. A move that was running is marked incomplete
// and does not resume.
func (t *tx) copyEvacuations(from State) {
	for _, m := range from.Moves() {
		if _, known := t.LatestMove(m.Environment); known || !m.Evacuated {
			continue
		}
		if !m.State.Final() {
			m.State, m.EndedAt = MoveIncomplete, from.now
		}
		t.seq = max(t.seq, m.Sequence)
		t.moves.put(m.ID, m)
	}
}
