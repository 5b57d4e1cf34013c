package replica

import (
	"context"
	"time"

	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/bulkmove"
)

// Mover returns the component that moves all groups of an environment.
func (rep *Replica) Mover() bulkmove.Config {
	return bulkmove.Config{
		State: func() fsm.State { return rep.Raft.State() }, Input: rep.MoveInput, CheckOnNodes: rep.CheckOnNodes, Log: rep.Log,
		Propose: func(ctx context.Context, requests []fsm.Request) []error {
			if len(requests) > 0 {
				defer rep.Raft.Wake()
			}
			return rep.Raft.ProposeAll(ctx, requests)
		},
	}
}

// MoveInput returns the input for planning moves in state.
func (rep *Replica) MoveInput(state fsm.State) bulkmove.Input {
	now := time.Now().UTC()
	return bulkmove.Input{State: state, View: rep.Evidence.View(state, now), Now: now, Observed: rep.Evidence.Observed, Waiting: rep.Evidence.Waiting}
}
