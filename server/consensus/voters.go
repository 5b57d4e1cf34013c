package consensus

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/hashicorp/raft"

	"github.com/forestall/forestall/api/forestall"
)

// SetVoter gives a member a vote or takes it away. It must be called on the leader. Without
// Config.ManualVoters, a healthy member soon gets its vote back.
func (n *Node) SetVoter(ctx context.Context, s Server, voter bool) error {
	return n.changeError(fmt.Sprintf("change the vote of server %s", s.ID), n.await(ctx, func() error {
		if voter {
			return n.raft.AddVoter(raft.ServerID(s.ID), raft.ServerAddress(s.Address), 0, enqueueTimeout).Error()
		}
		return n.raft.DemoteVoter(raft.ServerID(s.ID), 0, enqueueTimeout).Error()
	}))
}

// CaughtUp reports whether a member has nearly all of this leader's log.
func (n *Node) CaughtUp(id forestall.ServerID) bool {
	c, ok := n.trans.contact(raft.ServerID(id))
	return id == n.cfg.ID || ok && c.lastIndex > 0 && c.lastIndex+maxTrailing >= n.raft.LastIndex()
}

// Responds reports whether another member has responded to this leader within the given time.
func (n *Node) Responds(id forestall.ServerID, within time.Duration) bool {
	c, ok := n.trans.contact(raft.ServerID(id))
	return ok && time.Since(c.at) < within
}

// LastEntry returns the term and index by which Raft compares two servers' logs.
func (n *Node) LastEntry() (term, index uint64) {
	stats := n.raft.Stats()
	inLog, _ := strconv.ParseUint(stats["last_log_term"], 10, 64)
	inSnapshot, _ := strconv.ParseUint(stats["last_snapshot_term"], 10, 64)
	return max(inLog, inSnapshot), n.raft.LastIndex()
}
