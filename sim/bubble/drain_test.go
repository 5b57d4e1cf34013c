package bubble

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
	pb "github.com/forestall/forestall/api/forestallpb"
)

func startDrain(t *testing.T, c *Cluster, environment string, node forestall.NodeID) *pb.EnvironmentMove {
	t.Helper()
	return slowCall(t, c.API.Moves().StartEnvironmentMove, &pb.StartEnvironmentMoveRequest{Kind: "drain", Environment: environment, Node: string(node), Reason: "test"}).GetMove()
}

// awaitDrain calls pass until the drain has ended, and checks its final state.
func awaitDrain(c *Cluster, m *pb.EnvironmentMove, want string, pass func(time.Duration)) *pb.EnvironmentMove {
	c.t.Helper()
	for end := time.Now().Add(90 * time.Second); m.GetEndedAt() == nil && time.Now().Before(end); pass(time.Second) {
		if r, err := Try(c, c.API.Moves().GetEnvironmentMove, &pb.GetEnvironmentMoveRequest{Environment: m.GetEnvironment(), Id: m.GetId()}); err == nil {
			m = r.GetMove()
		}
	}
	if m.GetState() != want {
		c.t.Fatalf("want %s: %v%s", want, m, c.describe())
	}
	return m
}

func (r *rehearsal) activeOn(node string) (groups []forestall.GroupID) {
	for _, g := range r.groups {
		for _, i := range r.world.Workload(g.ID).Instances {
			if i.Location == node && i.Active && (g.Listen == nil || slices.Contains(weightedEndpoints(r.On("west-1").Sink.Route(g.ID)), i.ID)) {
				groups = append(groups, g.ID)
			}
		}
	}
	return groups
}

func TestDrainOfAResourceMovesOnlyThatResourceAndKeepsIt(t *testing.T) {
	specs := []forestall.GroupSpec{spec("blog"), spec("shop")}
	for i := range specs {
		specs[i].Standbys, specs[i].Listen, specs[i].Policy.MinKeep = nil, nil, forestall.Duration(time.Hour)
	}
	rehearse(t, true, specs, func(t *testing.T, r *rehearsal) {
		request := &pb.StartEnvironmentMoveRequest{Kind: "drain", Environment: "east", Resource: "shop-1", Reason: "test"}
		m := awaitDrain(r.Cluster, slowCall(t, r.API.Moves().StartEnvironmentMove, request).GetMove(), "succeeded", r.pass)
		drained, kept := r.State().Resource("shop-1")
		other, _ := r.State().Resource("blog-1")
		if len(m.GetGroups()) != 1 || m.GetResource() != "shop-1" || !kept || drained.IsActive() || !other.IsActive() {
			t.Errorf("%v%s", m, r.describe())
		}
		if holds := r.State().Holds(); len(holds) != 1 || holds[0].Scope != forestall.ScopeResource {
			t.Errorf("holds: %+v", holds)
		}
	})
}

// The default soak times alone would exceed the limit of awaitDrain.
func TestDrainMovesIdleGroupsInParallelAcrossLeaderChange(t *testing.T) {
	var specs []forestall.GroupSpec
	for i := range 4 {
		s := spec(forestall.GroupID(fmt.Sprint("web", i)))
		s.Standbys, s.Policy, s.Instances = nil, forestall.Policy{Autonomy: forestall.Auto}, 2+i/3
		specs = append(specs, s)
	}
	specs[0].Process.Command = []string{"shop", "${data}"}
	rehearse(t, true, specs, func(t *testing.T, r *rehearsal) {
		m := startDrain(t, r.Cluster, "east", "east-1")
		r.until(20*time.Second, "concurrent moves", func() bool {
			return len(slices.DeleteFunc(r.State().RunningOperations(), func(op forestall.Operation) bool { return op.Kind != forestall.Switchover })) == len(specs)
		})
		r.setPower(string(r.Leader().ID), false)
		awaitDrain(r.Cluster, m, "succeeded", r.pass)
		if left, moved := r.activeOn("east-1"), r.activeOn("east-2"); len(left) > 0 || len(moved) != 9 || len(r.down) > 0 {
			t.Errorf("left: %v; on east-2: %v; downtime: %v", left, moved, r.down)
		}
		for _, s := range specs {
			kept := slices.ContainsFunc(r.State().ResourcesOf(s.ID), func(m forestall.Resource) bool { return m.Node == "east-1" })
			if hasData := s.ID == "web0"; kept != hasData {
				t.Errorf("%s: replaced instance kept: %t", s.ID, kept)
			}
		}
	})
}

func TestConcurrentDrainsAvoidEachOtherAndSkipBlockedGroups(t *testing.T) {
	homebound := spec("homebound")
	homebound.Standbys, homebound.Instances = nil, 2
	specs := []forestall.GroupSpec{homebound, movableDatabase("db", 1), movableVM("vm"), movableService("shop", false, "db")}
	rehearse(t, false, specs, func(t *testing.T, r *rehearsal) {
		for _, m := range []*pb.EnvironmentMove{startDrain(t, r.Cluster, "east", "east-1"), startDrain(t, r.Cluster, "east", "east-2")} {
			t.Log(wantGroup(t, awaitDrain(r.Cluster, m, "incomplete", r.pass), "homebound", "blocked", "cannot add a standby"))
		}
		r.wantIn("west", "db", "vm", "shop")
		if r.wantIn("east", "homebound"); r.State().Evacuated("east") {
			t.Error("the drain evacuated the environment")
		}
	})
}

func TestEndOfMaintenanceCancelsDrain(t *testing.T) {
	rehearse(t, false, []forestall.GroupSpec{movableService("shop", true)}, func(t *testing.T, r *rehearsal) {
		m := startDrain(t, r.Cluster, "east", "")
		r.until(time.Minute, "the canary", func() bool { return r.lastMove("shop").Step == "canary" })
		Call(r.Cluster, r.API.LiftHold, &pb.LiftHoldRequest{Mode: "maintenance", Scope: "environment", Name: "east"})
		awaitDrain(r.Cluster, m, "cancelled", r.pass)
		r.wantIn("east", "shop")
	})
}

func TestDrainOfUnreachableNodeFencesNothing(t *testing.T) {
	rehearse(t, false, []forestall.GroupSpec{movableService("shop", true), movableDatabase("db", 1)}, func(t *testing.T, r *rehearsal) {
		Call(r.Cluster, r.API.SetHold, &pb.SetHoldRequest{Mode: "maintenance", Scope: "environment", Name: "east", Reason: "test"})
		r.setPower("east-1", false)
		r.setPower("east-2", false)
		r.pass(5 * time.Second)
		wantGroup(t, awaitDrain(r.Cluster, startDrain(t, r.Cluster, "east", ""), "incomplete", r.pass), "db", "blocked", "forestall group failover db")
		r.wantIn("west", "shop")
	})
}

func TestDrainReplacesAutomaticMoveThatMaintenanceSuspends(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{OneServer: true})
		c.Slow(placed(c, spec("shop")), creep)
		c.Until(5*time.Minute, "a predictive move", func() bool {
			op, _ := c.State().Operation(c.Group("shop").Operation)
			return strings.HasPrefix(op.Step, "canary")
		})
		wantGroup(t, awaitDrain(c, startDrain(t, c, "east", "east-1"), "succeeded", time.Sleep), "shop", "moved", "active on")
	})
}

func TestDrainCoversCrossSiteGroups(t *testing.T) {
	withSites(t, 1, func(t *testing.T, s *sites) {
		s.agent(s.east, "east-2", "apps", nil)
		s.agent(s.west, "west-2", "apps", nil)
		s.federate(true)
		s.services(true, nil, "shared")
		wantGroup(t, awaitDrain(s.east, startDrain(t, s.east, "apps", "east-2"), "succeeded", time.Sleep), "shared", "moved", "west-2")
		Call(s.east, s.east.API.LiftHold, &pb.LiftHoldRequest{Mode: "maintenance", Scope: "node", Name: "east-2"})
		s.until(time.Minute, "the end of the maintenance in the federation log", func() bool { return len(s.state().Holds()) == 0 })
	})
}

func strictDatabase() forestall.GroupSpec {
	s := movableDatabase("db", 1)
	s.Postgres.SyncPolicy, s.Policy.MinKeep = "", forestall.Duration(5*time.Second)
	return s
}

func (r *rehearsal) withRole(group forestall.GroupID, role forestall.Role) forestall.Resource {
	all := r.State().ResourcesOf(group)
	return all[slices.IndexFunc(all, func(m forestall.Resource) bool { return m.Role == role })]
}

func TestDrainedNodeStopsWithoutBlockingSynchronousCommits(t *testing.T) {
	t.Parallel()
	for _, role := range []forestall.Role{forestall.RoleWriter, forestall.RoleStandby} {
		t.Run(string(role), func(t *testing.T) {
			rehearse(t, false, []forestall.GroupSpec{strictDatabase()}, func(t *testing.T, r *rehearsal) {
				drained := r.withRole("db", role)
				m := awaitDrain(r.Cluster, startDrain(t, r.Cluster, string(drained.Environment), drained.Node), "succeeded", r.pass)
				r.pass(20 * time.Second) // longer than min_keep
				clear(r.down)
				r.setPower(string(drained.Node), false)
				if r.pass(15 * time.Second); len(r.down) > 0 {
					t.Fatalf("downtime: %v%s", r.down, r.describe())
				}
				if loss := m.GetGroups()[0].GetDataLoss(); loss != "none" {
					t.Errorf("data loss: %q", loss)
				}
			})
		})
	}
}

func TestDrainReportsIrreplaceableSynchronousStandby(t *testing.T) {
	rehearse(t, false, []forestall.GroupSpec{strictDatabase()}, func(t *testing.T, r *rehearsal) {
		Call(r.Cluster, r.API.SetHold, &pb.SetHoldRequest{Mode: "maintenance", Scope: "environment", Name: "east", Reason: "test"})
		wantGroup(t, awaitDrain(r.Cluster, startDrain(t, r.Cluster, "west", ""), "incomplete", r.pass), "db", "blocked", "commits would block")
	})
}

// Either host can run all instances only if the replaced ones have freed their slots.
func TestFullHostsAreDrainedAndRebootedInTurn(t *testing.T) {
	var specs []forestall.GroupSpec
	for _, id := range []forestall.GroupID{"blog", "shop"} {
		s := spec(id)
		s.Standbys, s.Instances, s.Process.Command = nil, 4, []string{"shop", "${data}"}
		specs = append(specs, s)
	}
	rehearse(t, false, specs, func(t *testing.T, r *rehearsal) {
		for _, node := range []string{"east-1", "east-2"} {
			awaitDrain(r.Cluster, startDrain(t, r.Cluster, "east", forestall.NodeID(node)), "succeeded", r.pass)
			r.setPower(node, false)
			r.pass(5 * time.Second)
			r.setPower(node, true)
			r.pass(10 * time.Second)
			Call(r.Cluster, r.API.LiftHold, &pb.LiftHoldRequest{Mode: "maintenance", Scope: "node", Name: node})
		}
		if len(r.down) > 0 {
			t.Errorf("downtime: %v", r.down)
		}
	})
}

// crashWhilePaused kills all instances of a group, which it pauses so that they stay Failed.
func (r *rehearsal) crashWhilePaused(group forestall.GroupID) {
	Call(r.Cluster, r.API.SetHold, &pb.SetHoldRequest{Mode: "pause", Scope: "group", Name: string(group), Reason: "test"})
	for _, m := range r.State().ResourcesOf(group) {
		r.world.Kill(string(m.Node), m.ID)
	}
	r.pass(5 * time.Second)
}

func TestDrainSkipsExitedStatelessInstanceThatCannotBeReplaced(t *testing.T) {
	s := spec("shop")
	s.Standbys, s.Instances = nil, 2
	rehearse(t, false, []forestall.GroupSpec{s}, func(t *testing.T, r *rehearsal) {
		r.crashWhilePaused("shop")
		wantGroup(t, awaitDrain(r.Cluster, startDrain(t, r.Cluster, "east", ""), "succeeded", r.pass), "shop", "skipped", "already exited")
	})
}

func TestFailedInstanceInMaintenanceDoesNotBlockRepairOfOthers(t *testing.T) {
	s := spec("shop")
	s.Standbys, s.Instances = nil, 2
	rehearse(t, false, []forestall.GroupSpec{s}, func(t *testing.T, r *rehearsal) {
		all := r.State().ResourcesOf("shop")
		r.crashWhilePaused("shop")
		Call(r.Cluster, r.API.SetHold, &pb.SetHoldRequest{Mode: "maintenance", Scope: "node", Name: string(all[0].Node), Reason: "test"})
		Call(r.Cluster, r.API.LiftHold, &pb.LiftHoldRequest{Mode: "pause", Scope: "group", Name: "shop"})
		r.until(30*time.Second, "a restart on the other node", func() bool {
			m, _ := r.State().Resource(all[1].ID)
			return m.Health == forestall.Healthy
		})
	})
}
