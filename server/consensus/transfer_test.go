package consensus

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// TestServerLeadsAgainAfterFailedTransfer makes a leader attempt three transfers to an
// unreachable server, and then lose its leadership for another reason. The library's transfer
// hangs only in some runs.
func TestServerLeadsAgainAfterFailedTransfer(t *testing.T) {
	leadsAgain := func(c *cluster, handOver func(old, to *server)) bool {
		old := c.commit(put("before"))
		c.converge()
		var to, other *server
		for _, s := range c.servers {
			if s != old && to == nil {
				to = s
			} else if s != old {
				other = s
			}
		}
		c.net.Cut(string(to.id), string(old.id))
		c.net.Cut(string(old.id), string(to.id))
		for range 3 {
			_ = try(old, put("behind"), time.Second)
			handOver(old, to)
		}
		c.net.Isolate(string(old.id))
		c.leader(old)
		time.Sleep(time.Minute)
		c.net.Rejoin(string(old.id))
		c.commit(put("healed"))
		c.converge()
		for range 10 { // until it is the leader again
			if s := c.leader(); s != old {
				_ = s.raft.LeadershipTransferToServer(raft.ServerID(old.id), raft.ServerAddress(address(old.id))).Error()
			}
			time.Sleep(time.Second)
			if old.raft.State() == raft.Leader {
				return try(old, put("again"), 10*time.Second) == nil
			}
		}
		c.t.Fatalf("%s or %s leads, and will not hand over to %s", to.id, other.id, old.id)
		return false
	}
	stuck := false
	for i := 0; i < 300 && !stuck; i++ {
		func() {
			defer func() { _ = recover() }() // synctest panics because the hung transfer leaks a goroutine
			synctest.Test(t, func(t *testing.T) {
				stuck = !leadsAgain(newCluster(t, 3, nil), func(old, to *server) {
					_ = old.raft.LeadershipTransferToServer(raft.ServerID(to.id), raft.ServerAddress(address(to.id))).Error()
				})
			})
		}()
	}
	if !stuck {
		t.Error("control: the library's transfer always ended; use it again?")
	}
	for range 6 {
		synctest.Test(t, func(t *testing.T) {
			if !leadsAgain(newCluster(t, 3, nil), func(old, to *server) { _ = old.TransferLeadership(t.Context(), to.id) }) {
				t.Error("the server is the leader again but rejects all proposals")
			}
		})
	}
}
