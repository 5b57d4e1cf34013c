package consensus

import (
	"time"

	"github.com/hashicorp/raft"
)

const (
	// looks is how often a follower looks at its leader in a heartbeat's time-out.
	looks = 20
	// turns is how many looks later each next follower notices. Heartbeats reach two
	// of them up to a fifth of the time-out apart; and who stands while another does
	// takes its votes away.
	turns = 6
	// patience is how many time-outs the library waits while we look.
	patience = 2
)

// miss has raft stand for election soon after the leader was silent for a heartbeat's
// time-out, one follower after the other. By itself the library looks at any time, once
// in one to two time-outs: two may stand at once, and until the last has noticed it
// grants the others no vote (docs/adr/0005). Time in which this process did not run
// itself says nothing of the leader: a look counts once, however late it comes.
func (n *Node) miss() {
	tick := time.NewTicker(n.timing.heartbeat / looks)
	defer tick.Stop()
	var last time.Time
	silent, hears := 0, false
	for {
		select {
		case <-n.done:
			return
		case <-tick.C:
		}
		follows := n.raft.State() == raft.Follower
		switch heard := n.raft.LastContact(); {
		case follows && heard != last:
			last, silent = heard, 0
		case follows:
			silent++
		}
		if follows && silent == 0 && !hears {
			hears = n.wait(patience)
		} else if hears && (!follows || silent > looks && silent > looks+turns*n.place()) {
			hears = !n.wait(1) // a follower looks at once when its time-out is made shorter
		}
	}
}

// wait sets the library's time-outs, in those of the profile.
func (n *Node) wait(times time.Duration) bool {
	c := n.raft.ReloadableConfig()
	c.HeartbeatTimeout, c.ElectionTimeout = times*n.timing.heartbeat, times*n.timing.election
	err := n.raft.ReloadConfig(c)
	if err != nil {
		n.cfg.Log.Warn("failed to update election timeouts", "err", err)
	}
	return err == nil
}

// place is how many voters come before this one, its leader left out.
func (n *Node) place() int {
	_, leader := n.raft.LeaderWithID()
	before := 0
	for _, v := range n.voters() {
		if v.ID < raft.ServerID(n.cfg.ID) && v.ID != leader {
			before++
		}
	}
	return before
}
