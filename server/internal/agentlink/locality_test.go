package agentlink

import (
	"fmt"
	"log/slog"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/statetest"
)

// town is a group with one endpoint in the east and one in the west, the routers of two
// nodes, who share out callers as the leader says, and that leader.
type town struct {
	*testing.T
	leader  *Hub
	state   fsm.State
	routers map[forestall.NodeID]*forestall.RouterStatus
	shares  map[forestall.NodeID]map[string]float64 // nil: by the route
}

func newTown(t *testing.T) *town {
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
	c := &town{T: t, state: statetest.Build(t, commands...), shares: map[forestall.NodeID]map[string]float64{}, routers: map[forestall.NodeID]*forestall.RouterStatus{}}
	for _, node := range []forestall.NodeID{"e", "w"} {
		c.restart(node)
	}
	c.elect()
	return c
}

func (c *town) restart(node forestall.NodeID) {
	c.routers[node] = &forestall.RouterStatus{Group: "shop", Version: 2, Endpoints: []forestall.EndpointStatus{{Resource: "shop-e"}, {Resource: "shop-w"}}}
}

func (c *town) elect() {
	c.leader = NewHub(nil, func() {}, func() []string { return nil }, slog.New(slog.DiscardHandler))
	c.leader.Lead(7)
}

// live lets so many callers come each second, and returns the part of all that each
// endpoint had to do in the last one.
func (c *town) live(seconds int, callers map[forestall.NodeID]uint64) (east, west float64) {
	for range seconds {
		time.Sleep(time.Second)
		did, all := [2]float64{}, 0.0
		for _, node := range []forestall.NodeID{"e", "w"} {
			r, n := c.routers[node], float64(callers[node])
			share := 0.5
			if s := c.shares[node]; s != nil {
				share = s["shop-e"]
			}
			r.Asked += callers[node]
			r.Endpoints[0].Total += uint64(math.Round(n * share))
			r.Endpoints[1].Total += uint64(math.Round(n * (1 - share)))
			did[0], did[1], all = did[0]+n*share, did[1]+n*(1-share), all+n
			c.tell(node, c.leader.near(c.state, node, []forestall.RouterStatus{*r}, time.Now()))
		}
		east, west = did[0]/all, did[1]/all
	}
	return east, west
}

func (c *town) tell(node forestall.NodeID, all []*forestallpb.NearShares) {
	switch {
	case len(all) == 0:
		c.shares[node] = nil
	case all[0].GetEpoch() != 3 || all[0].GetVersion() != 2:
		c.Errorf("shares of another route: %v", all[0])
	case len(all[0].GetShares()) > 0:
		c.shares[node] = all[0].GetShares()
	}
}

func (c *town) near(east, west float64) {
	c.Helper()
	got := c.leader.LocalShares("shop")
	if math.Abs(got["east"]-east) > 1.5 || math.Abs(got["west"]-west) > 1.5 {
		c.Errorf("done near: %v, want %v and %v %%", got, east, west)
	}
}

func TestCallersStayNearThroughAllThatHappens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTown(t)
		even := map[forestall.NodeID]uint64{"e": 100, "w": 100}
		if c.live(19, even); c.shares["e"] != nil {
			t.Errorf("the leader knows after 19 s where callers are: %v", c.shares)
		}
		c.live(120, even)
		c.near(97.5, 97.5)

		crowd := map[forestall.NodeID]uint64{"e": 300, "w": 100}
		if east, _ := c.live(1, crowd); east < 0.7 {
			t.Errorf("nobody knows of the crowd yet, and the east does %.2f", east)
		}
		if east, _ := c.live(40, crowd); east > 0.55 {
			t.Errorf("a crowd came to the east 40 s ago, which does %.3f of the work", east)
		}
		c.live(120, crowd)
		c.near(69, 97.5) // 0.525 of 0.75, and of a twentieth half

		c.restart("e")
		if east, west := c.live(5, crowd); east > 0.53 || west > 0.53 {
			t.Errorf("after a restart of a router the east does %.3f, the west %.3f", east, west)
		}

		before := c.shares["e"]["shop-e"]
		c.elect()
		if c.live(19, crowd); c.shares["e"]["shop-e"] != before {
			t.Errorf("a new leader changes %.3f to %.3f before it can know", before, c.shares["e"]["shop-e"])
		}
		if east, west := c.live(1, crowd); east > 0.53 || west > 0.53 || c.shares["e"]["shop-e"] == before {
			t.Errorf("by the new leader the east does %.3f, the west %.3f", east, west)
		}

		steady := c.state
		c.state = statetest.Build(t) // the same cluster without the group, then with an operation
		if c.live(1, crowd); c.shares["e"] != nil || len(c.leader.callers) != 0 {
			t.Error("callers are counted of a group that there is not")
		}
		c.state = steady
		c.live(30, even)
		move := statetest.Provisioning(forestall.Running, statetest.Noon)
		move.Operation.ID, move.Operation.Destination, move.Operation.Node = "op-more", "shop-more", "e"
		next, results, _ := steady.Apply(1000, fsm.Entry{At: statetest.Noon, Requests: []fsm.Request{{Actor: "ann", Commands: []fsm.Command{move}}}})
		if results[0].Err != nil {
			t.Fatal(results[0].Err)
		}
		c.state = next
		if c.live(1, even); c.shares["e"] != nil || c.shares["w"] != nil {
			t.Errorf("while an operation is at work: %v", c.shares)
		}
	})
}

func TestASilentRouterHasItsCallersForAsLongAsItGoesOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTown(t)
		c.live(60, map[forestall.NodeID]uint64{"e": 300, "w": 100})
		of := c.leader.callers["shop"]
		at := time.Now()
		of.count(at.Add(routing.NearFor))
		if part := of.from["east"] / (of.from["east"] + of.from["west"]); math.Abs(part-0.75) > 0.01 {
			t.Errorf("%.2f come up in the east", part)
		}
		of.count(at.Add(routing.NearFor + 2*time.Second))
		if len(of.from) != 0 || of.known != 0 {
			t.Errorf("after that: %v", of.from)
		}
	})
}

func TestGroupsThatNobodyTellsOfAreForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTown(t)
		c.leader.callers["gone"] = &callers{}
		c.live(1, nil)
		if len(c.leader.callers) != 1 || c.leader.callers["shop"] == nil {
			t.Errorf("callers of %d groups", len(c.leader.callers))
		}
	})
}
