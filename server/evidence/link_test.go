package evidence

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// probe runs the pair for a second, in which the other nodes' probes of the primary have the given failure.
func (p *asyncPair) probe(failure forestall.ProbeFailure, faults pairFault) *asyncPair {
	now := at(p.second + 1)
	for _, node := range []forestall.NodeID{"east-1", "west-1", "north-1"} {
		e := forestall.Evidence{Resource: "shop-1", Signal: "probe.write", PassedBefore: true, At: now, TTL: forestall.Duration(TTL)}
		if node != "east-1" && failure != "" {
			e.Value, e.Failure = 1, failure
		}
		p.leader.Report(node, now, []forestall.Evidence{e}, nil, nil)
	}
	return p.run(1, faults)
}

func TestRepairIsDueBeforeAStandbyLacksTooManySmallWrites(t *testing.T) {
	for name, c := range map[string]struct {
		failover forestall.Autonomy
		failure  forestall.ProbeFailure
		faults   pairFault
		early    bool
	}{
		"large packets are lost":    {forestall.Auto, forestall.ProbeNoResponse, standbyStalled, true},
		"no loss is accepted":       {forestall.Approve, forestall.ProbeNoResponse, standbyStalled, false},
		"the standby gets each one": {forestall.Auto, forestall.ProbeNoResponse, 0, false},
		"no packet passes":          {forestall.Auto, forestall.ProbeNoConnection, standbyStalled, false},
	} {
		p := newAsyncPair(t)
		p.grace, p.failover = time.Minute, c.failover
		for range 20 {
			p.probe("", 0)
		}
		for second := 1; second <= 13; second++ {
			seen := p.probe(c.failure, c.faults).leader.observeAndView(p, at(p.second)).Seen
			if due := !seen["shop-1"].Service.DueSince.IsZero(); second < 10 && due || second == 13 && due != c.early || seen["shop-2"].Behind {
				t.Errorf("%s: after %d s, the standby is behind: %t; %+v", name, second, seen["shop-2"].Behind, seen["shop-1"].Service)
			}
		}
		if c.early {
			p.resources[0].Health, p.resources[0].HealthSince, p.resources[0].Claim = forestall.HealthFailed, at(p.second), "failover"
			for range 5 {
				p.probe(c.failure, c.faults)
			}
			if p.leader.observeAndView(p, at(p.second)).Seen["shop-2"].Behind {
				t.Errorf("%s: the wait for the fence has blocked the failover", name)
			}
		}
	}
}

func TestOutageIsDatedAlikeInWhateverOrderTheProbesFail(t *testing.T) {
	var outages []time.Duration
	for _, first := range [][]forestall.NodeID{{"west-1"}, {"west-1", "north-1"}} {
		p := newAsyncPair(t)
		nodes := []forestall.NodeID{"east-1", "west-1", "north-1"}
		for range 20 {
			p.written -= 100
			p.probe("", 0)
		}
		for _, failing := range [][]forestall.NodeID{first, nodes, nodes} {
			now := at(p.second + 1)
			for _, node := range failing {
				e := forestall.Evidence{Resource: "shop-1", Signal: "probe.write", Value: 1, Failure: forestall.ProbeNoConnection, PassedBefore: true}
				e.At, e.TTL = now.Add(-900*time.Millisecond), forestall.Duration(TTL)
				p.leader.Report(node, now, []forestall.Evidence{e}, nil, nil)
			}
			p.written -= 100 // its log stands still
			p.run(1, standbyStalled)
		}
		outages = append(outages, at(p.second).Sub(p.leader.resources["shop-1"].service.Since))
	}
	if outages[0] != outages[1] || outages[0] > time.Minute {
		t.Errorf("it has lasted %v", outages)
	}
}
