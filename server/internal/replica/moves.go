package replica

import (
	"context"
	"time"

	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/bulkmove"
)

// Mover returns the component that moves all groups of an environment.
func (s *Replica) Mover() bulkmove.Config {
	return bulkmove.Config{
		State: func() fsm.State { return s.Raft.State() }, Input: s.MoveInput, CheckOnNodes: s.CheckOnNodes, Log: s.Log,
		Propose: func(ctx context.Context, requests []fsm.Request) []error {
			if len(requests) > 0 {
				defer s.Raft.Wake()
			}
			return s.Raft.ProposeAll(ctx, requests)
		},
	}
}

// MoveInput returns the input for planning moves in state.
func (s *Replica) MoveInput(state fsm.State) bulkmove.Input {
	now := time.Now().UTC()
	return bulkmove.Input{State: state, View: s.Evidence.View(state, now), Now: now, Observed: s.Evidence.Observed, Waiting: s.Evidence.Waiting}
}
