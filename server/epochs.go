package server

import (
	"context"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/reconcile"
)

// confirmEpochsEvery limits the confirmations for an agent that sends extra reports.
const confirmEpochsEvery = 250 * time.Millisecond

// confirmEpochs treats report seq as an epoch check for each single-writer group that the
// node routes. This replaces one request per router, group and second. The quorum check
// runs in the background, so that it does not delay the next report.
func (a *agents) confirmEpochs(ctx context.Context, me *session, s fsm.State, seq uint64, routers []forestall.RouterStatus) {
	if a.validEpochs == nil || time.Since(me.epochsAt) < confirmEpochsEvery {
		return
	}
	var groups []forestall.GroupID
	for _, st := range routers {
		if g, ok := s.Group(st.Group); ok && reconcile.Gated(g.Spec) {
			groups = append(groups, st.Group)
		}
	}
	if len(groups) == 0 || !me.confirming.CompareAndSwap(false, true) {
		return
	}
	me.epochsAt = time.Now()
	go func() { // ends with the stream at the latest
		defer me.confirming.Store(false)
		if valid := a.validEpochs(ctx, groups); len(valid) > 0 {
			a.send(me, &forestallpb.ConnectResponse{Item: &forestallpb.ConnectResponse_ValidEpochs{ValidEpochs: &forestallpb.ValidEpochs{Seq: seq, Epochs: valid}}})
		}
	}()
}

// validEpochs returns the leases that are running, after a quorum has confirmed the leader.
// The agent calls Renew for the other groups.
func (s *Server) validEpochs(ctx context.Context, groups []forestall.GroupID) (valid []*forestallpb.ValidEpoch) {
	state, err := s.node.Read(ctx, consensus.Linearizable)
	clock := s.leases.Load()
	if err != nil || clock == nil {
		return nil
	}
	for g := range state.GroupsIn(groups) {
		id := g.Spec.ID
		if left := clock.Left(id, g.Epoch, time.Now()); left > 0 && !state.Shares(id) && !state.Recovers(id) {
			valid = append(valid, &forestallpb.ValidEpoch{Group: string(id), Epoch: g.Epoch, Ttl: durationpb.New(left)})
		}
	}
	return valid
}
