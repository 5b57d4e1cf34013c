package replica

import "testing"

func TestQuorumIsLostWithoutLeaderAndMajority(t *testing.T) {
	for _, tt := range []struct {
		q            Quorum
		atRisk, lost bool
	}{
		{Quorum{voters: 3, alive: 3, hasLeader: true}, false, false},
		{Quorum{voters: 3, alive: 2, hasLeader: true}, true, false},
		{Quorum{voters: 3, alive: 1, hasLeader: true}, true, false}, // gossip is behind
		{Quorum{voters: 3, alive: 2}, true, false},                  // an election
		{Quorum{voters: 3, alive: 1}, false, true},
		{Quorum{voters: 2, alive: 2, hasLeader: true}, true, false}, // a third joins
		{Quorum{voters: 5, alive: 4, hasLeader: true}, false, false},
		{Quorum{voters: 5, alive: 2}, false, true},
		{Quorum{voters: 1, alive: 1, hasLeader: true}, false, false},
		{Quorum{voters: 1, alive: 1}, false, false},
		{Quorum{}, false, false}, // no cluster yet
	} {
		if tt.q.AtRisk() != tt.atRisk || tt.q.Lost() != tt.lost {
			t.Errorf("%+v: at risk %t, lost %t", tt.q, tt.q.AtRisk(), tt.q.Lost())
		}
	}
}
