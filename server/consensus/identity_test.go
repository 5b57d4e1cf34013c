package consensus

import (
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

func TestVoteIsNotGrantedTwiceToOneAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		c.leader()
		granted := func(id string) bool {
			answer := make(chan raft.RPCResponse, 1)
			c.servers["s1"].trans.enqueue(raft.RPC{RespChan: answer, Command: &raft.RequestVoteRequest{
				RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: []byte(address("s2"))},
				Term:      100, LastLogTerm: 99, LeadershipTransfer: true,
			}})
			return (<-answer).Response.(*raft.RequestVoteResponse).Granted
		}
		for _, ask := range []struct {
			id   string
			want bool
		}{{"s2", true}, {"s3", false}, {"s2", true}} {
			if got := granted(ask.id); got != ask.want {
				t.Errorf("vote for %s at the address of s2: granted %t", ask.id, got)
			}
		}
	})
}
