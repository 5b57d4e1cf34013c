package evidence

import (
	"slices"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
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

// After a shared outage of the network, the observers get through one by one.
func TestEndOfASharedOutageFavorsNoMember(t *testing.T) {
	for _, first := range []string{"the leader reaches the active one", "a probe reaches the standby"} {
		p := newAsyncPair(t)
		p.grace, p.failover = 10*time.Second, forestall.Auto
		second := func(unreached ...forestall.ResourceID) map[forestall.ResourceID]facts.Observation {
			now := at(p.second + 1)
			for _, node := range []forestall.NodeID{"east-1", "west-1"} {
				var all []forestall.Evidence
				for _, r := range p.resources {
					e := forestall.Evidence{Resource: r.ID, Signal: "probe.write", PassedBefore: true, At: now, TTL: forestall.Duration(TTL)}
					if node != r.Node && slices.Contains(unreached, r.ID) {
						e.Value, e.Failure = 1, forestall.ProbeNoConnection
					}
					all = append(all, e)
				}
				p.leader.Report(node, now, all, nil, nil)
			}
			return p.run(1, standbyStalled).leader.observeAndView(p, at(p.second)).Seen
		}
		var seen map[forestall.ResourceID]facts.Observation
		for i := range 40 {
			if p.leader.Dialed("shop-1", i < 20, at(p.second)); i < 20 {
				second()
			} else {
				seen = second("shop-1", "shop-2")
			}
		}
		if !seen["shop-1"].Isolated || seen["shop-1"].Service.DueSince.IsZero() || seen["shop-2"].JustRecovered {
			t.Fatalf("during the outage: %+v", seen)
		}
		if first == "a probe reaches the standby" {
			if !second("shop-1")["shop-2"].JustRecovered {
				t.Errorf("%s, which at once counts as better", first)
			}
			continue
		}
		p.leader.Dialed("shop-1", true, at(p.second))
		if active := p.leader.observeAndView(p, at(p.second).Add(250*time.Millisecond)).Seen["shop-1"]; active.Isolated || !active.Service.DueSince.IsZero() {
			t.Errorf("%s, whose repair is still due: %+v", first, active)
		}
	}
}

// A host that is short of CPU time responds late to all probes, and its own node may be the last to report that.
func TestRepeatedStallsAreNotBlamedOnTheLink(t *testing.T) {
	p := newAsyncPair(t)
	second := func(late ...forestall.NodeID) facts.Service {
		now := at(p.second + 1)
		for _, node := range []forestall.NodeID{"east-1", "west-1", "north-1"} {
			e := forestall.Evidence{Resource: "shop-1", Signal: "probe.write", PassedBefore: true, At: now, TTL: forestall.Duration(TTL)}
			if slices.Contains(late, node) {
				e.Value, e.Failure = 1, forestall.ProbeNoResponse
			}
			p.leader.Report(node, now, []forestall.Evidence{e}, nil, nil)
		}
		p.written -= 100 // its log stands still
		return p.run(1, 0).leader.observeAndView(p, at(p.second)).Seen["shop-1"].Service
	}
	for range 20 {
		second()
	}
	for range 2 {
		for range 4 {
			second()
		}
		second("west-1", "north-1")
	}
	if loss := second("east-1", "west-1", "north-1"); loss.Since.IsZero() || loss.Cause == facts.ByLink {
		t.Errorf("%+v", loss)
	}
}
