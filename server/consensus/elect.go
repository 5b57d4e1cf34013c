package consensus

import (
	"time"

	"github.com/hashicorp/raft"
)

const (
	// checksPerTimeout is how often a follower checks for leader contact per heartbeat timeout.
	checksPerTimeout = 20
	// checksPerRank is the number of checks by which each follower delays its election after the
	// previous one. Followers receive heartbeats up to a fifth of the timeout apart, and
	// simultaneous candidates split the vote.
	checksPerRank = 6
	// timeoutFactor extends the library's own timeouts while monitorLeader sees a leader.
	timeoutFactor = 2
)

// monitorLeader starts an election soon after one heartbeat timeout without leader contact, on
// one follower at a time. The library alone checks at random, every one to two timeouts. Two
// followers may then become candidates at once, and a follower grants no vote until it has
// noticed the loss itself (docs/adr/0005). The function counts checks instead of elapsed time,
// so a pause of this process is not taken for a lost leader.
func (n *Node) monitorLeader() {
	tick := time.NewTicker(n.timing.heartbeat / checksPerTimeout)
	defer tick.Stop()
	var last time.Time
	missed, extended := 0, false
	for {
		select {
		case <-n.done:
			return
		case <-tick.C:
		}
		follows := n.raft.State() == raft.Follower
		switch lastContact := n.raft.LastContact(); {
		case follows && lastContact != last:
			last, missed = lastContact, 0
		case follows:
			missed++
		}
		if follows && missed == 0 && !extended {
			extended = n.scaleTimeouts(timeoutFactor)
		} else if extended && (!follows || missed > checksPerTimeout && missed > checksPerTimeout+checksPerRank*n.rank()) {
			extended = !n.scaleTimeouts(1) // shortening the timeout makes the library check immediately
		}
	}
}

// scaleTimeouts sets the library's timeouts to a multiple of the profile's, and reports
// whether it succeeded.
func (n *Node) scaleTimeouts(times time.Duration) bool {
	c := n.raft.ReloadableConfig()
	c.HeartbeatTimeout, c.ElectionTimeout = times*n.timing.heartbeat, times*n.timing.election
	err := n.raft.ReloadConfig(c)
	if err != nil {
		n.cfg.Log.Warn("failed to update election timeouts", "err", err)
	}
	return err == nil
}

// rank returns the number of voters with a lower ID than this server, excluding the leader.
func (n *Node) rank() int {
	_, leader := n.raft.LeaderWithID()
	before := 0
	for _, v := range n.voters() {
		if v.ID < raft.ServerID(n.cfg.ID) && v.ID != leader {
			before++
		}
	}
	return before
}
