package agentlink

import (
	"fmt"
	"log/slog"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/statetest"
)

// localityFixture is a leader and a group with one endpoint each in east and west. The routers
// of both nodes divide their traffic as the leader instructs.
type localityFixture struct {
	*testing.T
	leader  *Hub
	state   fsm.State
	routers map[forestall.NodeID]*forestall.RouterStatus
	shares  map[forestall.NodeID]map[string]float64 // nil means the route's weights
}

func newLocalityFixture(t *testing.T) *localityFixture {
	commands := []fsm.Command{
		fsm.PutEnvironment{Environment: forestall.Environment{ID: "east", FailureDomain: []string{"east"}}},
		fsm.PutEnvironment{Environment: forestall.Environment{ID: "west", FailureDomain: []string{"west"}}},
		fsm.PutNode{Node: forestall.Node{ID: "e", Environment: "east", Address: "10.0.0.1", Slots: 2, InstanceID: "i1"}},
		fsm.PutNode{Node: forestall.Node{ID: "w", Environment: "west", Address: "10.0.0.2", Slots: 2, InstanceID: "i2"}},
		fsm.PutGroup{Spec: forestall.GroupSpec{
			ID: "shop", Kind: forestall.Service, Driver: "fake", Home: "east", WriterPolicy: forestall.Multi, Instances: 2,
			Listen: &forestall.ListenSpec{Address: "127.0.0.1:80", Prefer: forestall.PreferNear},
		}},
	}
	route := forestall.Route{Group: "shop"}
	for i, node := range []forestall.NodeID{"e", "w"} {
		id, op, epoch := forestall.ResourceID("shop-"+node), forestall.OperationID("op-"+node), uint64(i+2)
		address := fmt.Sprintf("10.0.0.%d:80", i+1)
		order := func(trigger fsm.Trigger, role forestall.Role, phase forestall.Phase, health forestall.Health, epoch uint64) fsm.Transition {
			return fsm.Transition{Resource: id, Trigger: trigger, Role: role, Phase: phase, Health: health, Tier: forestall.Hot, Address: address, ReadyAt: statetest.Noon, Operation: op, Epoch: epoch, Proof: fsm.ProofMulti}
		}
		route.Version, route.Epoch = uint64(i+1), epoch
		route.Endpoints = append(route.Endpoints, forestall.Endpoint{Resource: id, Address: address, Weight: 50})
		start := statetest.Provisioning(forestall.Running, statetest.Noon)
		start.Operation.ID, start.Operation.Destination, start.Operation.Node = op, id, node
		start.Operation.Environment = map[forestall.NodeID]forestall.EnvironmentID{"e": "east", "w": "west"}[node]
		commands = append(commands, start,
			fsm.AddResource{Claim: op, Resource: forestall.Resource{ID: id, Group: "shop", Node: node, Tier: forestall.Hot}},
			order(fsm.TriggerReady, forestall.RoleStandby, forestall.Steady, forestall.Healthy, epoch-1),
			fsm.CommitEpoch{Operation: op, Epoch: epoch, Proof: fsm.ProofMulti},
			order(fsm.TriggerActivate, "", forestall.Activating, "", epoch),
			order(fsm.TriggerActivate, forestall.RoleServing, forestall.Steady, forestall.Healthy, epoch),
			fsm.PutRoute{Operation: op, Route: route},
			fsm.EndOperation{ID: op, State: forestall.Succeeded})
	}
	f := &localityFixture{T: t, state: statetest.Build(t, commands...), shares: map[forestall.NodeID]map[string]float64{}, routers: map[forestall.NodeID]*forestall.RouterStatus{}}
	for _, node := range []forestall.NodeID{"e", "w"} {
		f.restart(node)
	}
	f.elect()
	return f
}

func (f *localityFixture) restart(node forestall.NodeID) {
	f.routers[node] = &forestall.RouterStatus{Group: "shop", Version: 2, Endpoints: []forestall.EndpointStatus{{Resource: "shop-e"}, {Resource: "shop-w"}}}
}

func (f *localityFixture) elect() {
	seen, err := evidence.NewStore(prometheus.NewRegistry())
	if err != nil {
		f.Fatal(err)
	}
	seen.Tick(f.state, time.Now())
	f.leader = NewHub(seen, func() {}, func() []string { return nil }, slog.New(slog.DiscardHandler))
	f.leader.Lead(7)
}

// run sends the given requests per second to each router, and returns each endpoint's share of
// the last second's traffic.
func (f *localityFixture) run(seconds int, callers map[forestall.NodeID]uint64) (east, west float64) {
	for range seconds {
		time.Sleep(time.Second)
		did, all := [2]float64{}, 0.0
		for _, node := range []forestall.NodeID{"e", "w"} {
			r, n := f.routers[node], float64(callers[node])
			share := 0.5
			if s := f.shares[node]; s != nil {
				share = s["shop-e"]
			}
			r.Asked += callers[node]
			r.Endpoints[0].Total += uint64(math.Round(n * share))
			r.Endpoints[1].Total += uint64(math.Round(n * (1 - share)))
			did[0], did[1], all = did[0]+n*share, did[1]+n*(1-share), all+n
			report := *r
			report.Endpoints = slices.Clone(r.Endpoints)
			f.leader.evidence.Report(node, time.Now(), nil, nil, []forestall.RouterStatus{report})
			f.applyShares(node, f.leader.localityShares(f.state, node, []forestall.RouterStatus{*r}, time.Now()))
		}
		east, west = did[0]/all, did[1]/all
	}
	return east, west
}

func (f *localityFixture) applyShares(node forestall.NodeID, all []*forestallpb.NearShares) {
	switch {
	case len(all) == 0:
		f.shares[node] = nil
	case all[0].GetEpoch() != 3 || all[0].GetVersion() != 2:
		f.Errorf("shares of another route: %v", all[0])
	case len(all[0].GetShares()) > 0:
		f.shares[node] = all[0].GetShares()
	}
}

func (f *localityFixture) wantLocal(east, west float64) {
	f.Helper()
	got := f.leader.LocalShares("shop")
	if math.Abs(got["east"]-east) > 1.5 || math.Abs(got["west"]-west) > 1.5 {
		f.Errorf("local shares: %v, want %v and %v %%", got, east, west)
	}
}

func TestLocalityWeightsSurviveLoadShiftsRestartsAndElections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newLocalityFixture(t)
		even := map[forestall.NodeID]uint64{"e": 100, "w": 100}
		if f.run(19, even); f.shares["e"] != nil {
			t.Errorf("the leader sent shares after only 19 s: %v", f.shares)
		}
		f.run(120, even)
		f.wantLocal(97.5, 97.5)

		crowd := map[forestall.NodeID]uint64{"e": 300, "w": 100}
		if east, _ := f.run(1, crowd); east < 0.7 {
			t.Errorf("before the leader has seen the surge, east serves %.2f", east)
		}
		if east, _ := f.run(40, crowd); east > 0.55 {
			t.Errorf("40 s after the surge began, east serves %.3f of the traffic", east)
		}
		f.run(120, crowd)
		f.wantLocal(69, 97.5) // east serves 0.525 of its 0.75; in west, half of the 5 % that follow the route leave

		f.restart("e")
		if east, west := f.run(5, crowd); east > 0.53 || west > 0.53 {
			t.Errorf("after a restart of a router east serves %.3f, west %.3f", east, west)
		}

		before := f.shares["e"]["shop-e"]
		f.elect()
		if f.run(19, crowd); f.shares["e"]["shop-e"] != before {
			t.Errorf("a new leader changes %.3f to %.3f before it has enough data", before, f.shares["e"]["shop-e"])
		}
		if east, west := f.run(1, crowd); east > 0.53 || west > 0.53 || f.shares["e"]["shop-e"] == before {
			t.Errorf("with the new leader's shares, east serves %.3f, west %.3f", east, west)
		}

		steady := f.state
		f.state = statetest.Build(t) // the same cluster without the group, then with an operation
		if f.run(1, crowd); f.shares["e"] != nil || len(f.leader.traffic) != 0 {
			t.Error("traffic is tracked for a group that does not exist")
		}
		f.state = steady
		f.run(30, even)
		move := statetest.Provisioning(forestall.Running, statetest.Noon)
		move.Operation.ID, move.Operation.Destination, move.Operation.Node = "op-more", "shop-more", "e"
		next, results, _ := steady.Apply(1000, fsm.Entry{At: statetest.Noon, Requests: []fsm.Request{{Actor: "ann", Commands: []fsm.Command{move}}}})
		if results[0].Err != nil {
			t.Fatal(results[0].Err)
		}
		f.state = next
		if f.run(1, even); f.shares["e"] != nil || f.shares["w"] != nil {
			t.Errorf("shares during an operation: %v", f.shares)
		}
	})
}

func TestLocalityRoutingCountsUnresponsiveRouterUntilItsWeightsExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newLocalityFixture(t)
		f.run(60, map[forestall.NodeID]uint64{"e": 300, "w": 100})
		routers := f.leader.evidence.RouterTraffic("shop")
		at := time.Now()
		of := aggregate(f.state, routers, at.Add(routing.NearFor))
		if part := of.rates["east"] / (of.rates["east"] + of.rates["west"]); math.Abs(part-0.75) > 0.01 {
			t.Errorf("%.2f of the traffic originates in east", part)
		}
		of = aggregate(f.state, routers, at.Add(routing.NearFor+2*time.Second))
		if len(of.rates) != 0 || of.confidence != 0 {
			t.Errorf("after that: %v", of.rates)
		}
	})
}

func TestTrafficStatisticsOfDeletedGroupAreDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newLocalityFixture(t)
		f.leader.traffic["gone"] = &groupTraffic{}
		f.run(1, nil)
		if len(f.leader.traffic) != 1 || f.leader.traffic["shop"] == nil {
			t.Errorf("traffic of %d groups is tracked", len(f.leader.traffic))
		}
	})
}
