package fsm

import (
	"cmp"
	"crypto/sha256"
	"fmt"

	"github.com/forestall/forestall/api/forestall"
)

// Kinds of a Move besides the failover and failback of an environment.
const (
	// MoveDrain empties a resource, a node or an environment for maintenance.
	MoveDrain forestall.OperationKind = "drain"
	// MoveEvacuation keeps a datacenter empty while its Datacenter.Evacuation is set.
	MoveEvacuation forestall.OperationKind = "evacuation"
)

// Independent reports whether r runs beside other moves, and beside the failover or failback of its
// environment.
func (r MoveRequest) Independent() bool { return r.Kind == MoveDrain || r.Kind == MoveEvacuation }

// Scope returns the resource, node or environment that r is about.
func (r MoveRequest) Scope() (forestall.ScopeKind, string) {
	switch {
	case r.Resource != "":
		return forestall.ScopeResource, string(r.Resource)
	case r.Node != "":
		return forestall.ScopeNode, string(r.Node)
	}
	return forestall.ScopeEnvironment, string(r.Environment)
}

// Title describes r, as in "drain of node e1".
func (r MoveRequest) Title() string {
	if r.Kind == MoveEvacuation {
		return "evacuation of " + r.Datacenter
	}
	scope, name := r.Scope()
	return fmt.Sprintf("%s of %s %s", r.Kind, scope, name)
}

// EvacuationRequest returns the move that evacuates d. Each datacenter has one ID for it.
func (d Datacenter) EvacuationRequest() MoveRequest {
	e := cmp.Or(d.Evacuation, &Evacuation{By: "evacuation"})
	return MoveRequest{ID: fmt.Sprintf("evacuation-%.4x", sha256.Sum256([]byte(d.Name))), Kind: MoveEvacuation, Datacenter: d.Name, RequestedBy: e.By, Reason: e.Reason}
}

// PreviousMove returns the move that r would continue or follow.
func (s State) PreviousMove(r MoveRequest) (Move, bool) {
	if !r.Independent() {
		return s.LatestMove(r.Environment)
	}
	for _, m := range s.Moves() {
		if m.Kind == r.Kind && m.Environment == r.Environment && m.Node == r.Node && m.Resource == r.Resource && m.Datacenter == r.Datacenter {
			return m, true
		}
	}
	return Move{}, false
}
