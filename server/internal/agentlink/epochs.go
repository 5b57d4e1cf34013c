package agentlink

import (
	"context"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// confirmEpochsEvery is the minimum interval between epoch checks for one agent, which may
// send several reports per second.
const confirmEpochsEvery = 250 * time.Millisecond

// In a large cluster, a long lease is confirmed less often.
const epochsPausePerNode, maxEpochsPause = 10 * time.Millisecond, 5 * time.Second

// confirmEpochs treats report seq as an epoch check for each single-writer group that the
// node routes. This replaces one request per router, group and second. The quorum check
// runs in the background, so that it does not delay the next report.
func (hub *Hub) confirmEpochs(ctx context.Context, sess *session, nodes int, seq uint64, groups []forestall.GroupID) {
	if hub.ValidEpochs == nil || len(groups) == 0 || !sess.confirming.CompareAndSwap(false, true) {
		return
	}
	began := time.Now()
	if began.Before(sess.epochsDue) {
		sess.confirming.Store(false)
		return
	}
	go func() { // ends with the stream at the latest
		defer sess.confirming.Store(false)
		valid, pause := hub.ValidEpochs(ctx, groups), min(time.Duration(nodes)*epochsPausePerNode, maxEpochsPause)
		for _, e := range valid { // the agent asks for itself after almost half of the time
			pause = min(pause, e.GetTtl().AsDuration()/3-time.Second)
		}
		if sess.epochsDue = began.Add(max(pause, confirmEpochsEvery)); len(valid) > 0 {
			hub.send(sess, &forestallpb.ConnectResponse{Item: &forestallpb.ConnectResponse_ValidEpochs{ValidEpochs: &forestallpb.ValidEpochs{Seq: seq, Epochs: valid}}})
		}
	}()
}
