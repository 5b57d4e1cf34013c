package fsm

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// A reader that loses its place must recompute the whole fleet.
func TestJournalKeepsRecentChangesWhenItIsFull(t *testing.T) {
	s := New()
	apply := func(commands ...Command) {
		var results []Result
		if s, results, _ = s.Apply(s.Index()+1, Entry{At: time.Unix(1e9, 0), Requests: []Request{{Actor: ActorLeader, Commands: commands}}}); results[0].Err != nil {
			t.Fatal(results[0].Err)
		}
	}
	apply(InitCluster{ID: "c1", LeaseTTL: 4 * time.Second}, PutEnvironment{Environment: forestall.Environment{ID: "east", FailureDomain: []string{"east"}}},
		PutNode{Node: forestall.Node{ID: "n1", Environment: "east", Address: "10.0.0.1", Slots: 1, InstanceID: "i1"}})
	first := s.Mark()
	for i := range maxJournal + 10 {
		mark := s.Mark()
		apply(SetPeer{Node: "n1", Peer: fmt.Sprint("n1:", 1+i)})
		if c, known := s.ChangedSince(mark); !known || !slices.Equal(c.Nodes, []forestall.NodeID{"n1"}) {
			t.Fatalf("change %d: %v, known %t", i, c, known)
		}
	}
	if _, known := s.ChangedSince(first); known {
		t.Error("the journal is not bounded")
	}
}
