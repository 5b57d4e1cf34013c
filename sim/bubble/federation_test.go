package bubble

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/testkit/fake"
	"github.com/forestall/forestall/server"
)

var siteSeeds = flag.Uint64("site-seeds", 0, "number of seeds for TestFederationSurvivesFaults, with three servers per site; 0 runs two faults with one")

func inDatacenter(t *testing.T, name string) context.Context {
	return client.InDatacenter(t.Context(), name)
}

func withSites(t *testing.T, servers int, test func(*testing.T, *sites)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { test(t, newSites(t, servers)) })
}

// crossSite returns the spec of a database whose home is the environment "main", with a
// standby in each of the given environments.
func crossSite(synchronous int, standbys ...forestall.EnvironmentID) forestall.GroupSpec {
	s := replicated(synchronous, 1)
	s.Home, s.Standbys, s.Policy.OnFailure = "main", nil, forestall.OnFailure{}
	if synchronous > 0 {
		s.Postgres.SyncPolicy = "degrade_after 5s"
	}
	for _, e := range standbys {
		s.Standbys = append(s.Standbys, forestall.StandbyRule{Environment: e, When: forestall.StandbyWhen{Always: true}})
	}
	return s
}

func (s *sites) owner() *Cluster {
	if siteOf(s.writer()) == "west" {
		return s.west
	}
	return s.east
}

// duringHandover crashes a server at a random moment of a cross-site switchover.
func duringHandover(victim func(*sites) *Server) func(*sites, *rand.Rand) {
	return func(s *sites, dice *rand.Rand) {
		x := victim(s)
		s.west.Order(operationRequest(forestall.Switchover))
		time.Sleep(time.Duration(dice.Int64N(int64(2 * time.Second))))
		x.Crash(dice.IntN(2) == 0)
	}
}

var siteFaults = map[string]func(*sites, *rand.Rand){
	"site loss":            func(s *sites, _ *rand.Rand) { s.powerOff(s.owner()) },
	"owner isolated":       func(s *sites, _ *rand.Rand) { s.isolate(siteOf(s.writer())) },
	"owner cannot send":    func(s *sites, _ *rand.Rand) { s.cut(outbound(siteOf(s.writer()))...) },
	"owner cannot receive": func(s *sites, _ *rand.Rand) { s.cut(inbound(siteOf(s.writer()))...) },
	"datacenters split":    func(s *sites, _ *rand.Rand) { s.cut("east>west", "west>east") },
	"standby isolated": func(s *sites, _ *rand.Rand) {
		s.isolate(map[string]string{"east": "west", "west": "east"}[siteOf(s.writer())])
	},
	"flapping": func(s *sites, dice *rand.Rand) {
		for range 5 {
			s.isolate([]string{"east", "west"}[dice.IntN(2)])
			time.Sleep(time.Duration(dice.Int64N(int64(8 * time.Second))))
			s.cut()
			time.Sleep(time.Duration(dice.Int64N(int64(4 * time.Second))))
		}
	},
	"witness loss": func(s *sites, _ *rand.Rand) {
		s.undisturbed(func() { s.powerOff(s.witness); time.Sleep(6 * time.Second) })
	},
	"local leader change": duringHandover(func(s *sites) *Server { return s.owner().Leader() }),
	"federation leader change": duringHandover(func(s *sites) *Server {
		site, id, _ := strings.Cut(s.status(s.east).GetLeader(), "/")
		return map[string]*Cluster{"east": s.east, "west": s.west}[site].Server(forestall.ServerID(id))
	}),
}

func TestFederationSurvivesFaults(t *testing.T) {
	t.Parallel()
	faults, servers := slices.Sorted(maps.Keys(siteFaults)), 3
	if *siteSeeds == 0 {
		faults, servers = []string{"site loss", "witness loss"}, 1
	}
	for seed := range max(*siteSeeds, 1) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			withSites(t, servers, func(t *testing.T, s *sites) {
				s.federate(true)
				s.east.Apply(crossSite(1, "west.main"))
				s.untilProtected(1)
				dice := rand.New(rand.NewPCG(seed, 0))
				for _, i := range dice.Perm(len(faults)) {
					began := time.Now()
					t.Logf("%s %s; the leader is %s, the writer is on %s", began.Format(time.TimeOnly), faults[i], s.status(s.east).GetLeader(), s.writer())
					siteFaults[faults[i]](s, dice)
					t.Logf("  available on %[2]s after %[1]s", s.untilAvailable(time.Minute).Sub(began), s.writer())
					for _, c := range s.all {
						s.powerOn(c)
					}
					s.untilWhole()
					s.untilProtected(1)
				}
			})
		})
	}
}

func TestFederationRejectsBadJoinsAndEnforcesRemoteAccessLevels(t *testing.T) {
	withSites(t, 1, func(t *testing.T, s *sites) {
		token := s.invite("west")
		_, err := s.east.API.Federation().CreateFederationToken(t.Context(), &forestallpb.CreateFederationTokenRequest{Datacenter: "east"})
		if !strings.Contains(fmt.Sprint(err), "needs its own name") {
			t.Errorf("a token for a member's own name: %v", err)
		}
		for _, c := range []struct {
			from        *Cluster
			token, want string
		}{
			{s.west, "nonsense", "copy the whole token"},
			{s.west, s.east.Token("agent", "main"), "not a federation token"},
			{s.west, s.west.Token("agent", "main"), "not issued by"},
		} {
			_, err := c.from.API.Federation().JoinFederation(t.Context(), &forestallpb.JoinFederationRequest{Token: c.token, Servers: s.east.addresses()})
			if !strings.Contains(fmt.Sprint(err), c.want) || c.from.State().Federation().ID != "" || len(s.status(s.east).GetDatacenters()) != 1 {
				t.Errorf("join returned %v, want %q and no change", err, c.want)
			}
		}
		_, err = s.east.API.Federation().AdmitDatacenter(t.Context(), &forestallpb.AdmitDatacenterRequest{Token: token, Name: "west", Servers: s.west.addresses(), Rules: 4})
		if !strings.Contains(fmt.Sprint(err), "incompatible version") {
			t.Errorf("an old cluster got %v", err)
		}
		slowCall(t, s.west.API.Federation().JoinFederation, &forestallpb.JoinFederationRequest{Token: token, Servers: s.east.addresses(), Share: []string{"main"}})
		s.untilWhole()

		east, pause := inDatacenter(t, "east"), &forestallpb.SetHoldRequest{Mode: "pause", Scope: "fleet", Reason: "test"}
		if r, err := s.west.API.ListNodes(east, &forestallpb.ListNodesRequest{}); err != nil || r.GetNodes()[0].GetId() != "east-1" {
			t.Errorf("a forwarded read returned %v, %v", r, err)
		}
		if _, err := s.west.API.SetHold(east, pause); !errors.Is(err, forestall.ErrPermissionDenied) {
			t.Errorf("a write with viewer access returned %v", err)
		}
		Call(s.east, s.east.API.Federation().GrantFederation, &forestallpb.GrantFederationRequest{Datacenter: "west", Access: "operator"})
		if r, err := s.west.API.SetHold(east, pause); r.GetHold().GetActor() != forestall.FirstAdmin+"@west" {
			t.Errorf("a forwarded write returned %v, %v", r, err)
		}
		s.until(time.Minute, "the pause to cover cross-site groups", func() bool { return len(s.state().Holds()) == 1 })
		watch, err := s.west.API.Watch(east, &forestallpb.WatchRequest{After: 1})
		if err == nil {
			_, err = watch.Recv()
		}
		if err != nil {
			t.Errorf("a forwarded watch returned %v", err)
		}
	})
}

func TestRunningGroupJoinsAndLeavesFederation(t *testing.T) {
	withSites(t, 1, func(t *testing.T, s *sites) {
		placed(s.east, crossSite(0))
		s.untilAvailable(time.Minute)
		s.undisturbed(func() {
			s.federate(false)
			s.east.Apply(crossSite(0, "west.main"))
			s.untilProtected(1)
			if groups := Call(s.west, s.west.API.ListGroups, &forestallpb.ListGroupsRequest{}).GetGroups(); len(groups) != 1 || groups[0].GetSpec().GetPostgres().GetTls() != forestall.TLSIssued {
				t.Errorf("west lists %v", groups)
			}
			if _, err := Try(s.east, s.east.API.Federation().LeaveFederation, &forestallpb.LeaveFederationRequest{}); !errors.Is(err, forestall.ErrRefused) {
				t.Errorf("leaving with a cross-site group returned %v", err)
			}
			s.east.Apply(crossSite(0))
			s.east.Order(&forestallpb.StartOperationRequest{Group: "db", Kind: string(forestall.Deprovision), Destination: "db-2"})
			s.until(time.Minute, "the removal of the standby", func() bool { return len(s.state().ResourcesOf("db")) == 1 })
			s.untilProtected(0)
			slowCall(t, s.east.API.Federation().LeaveFederation, &forestallpb.LeaveFederationRequest{})
			s.untilAvailable(time.Minute)
		})
		if g := s.east.Group("db"); g.Spec.Home != "main" || s.east.State().Federation().ID != "" || len(s.status(s.west).GetDatacenters()) != 1 {
			t.Errorf("after leaving: %+v, %v", g, s.status(s.west))
		}
		if held, err := s.east.Agents[0].guardian.Leases(t.Context()); len(held) != 1 {
			t.Errorf("the writer has no lease any more: %v", err)
		}
	})
}

func (s *sites) untilBlockedBy(guard string) {
	s.t.Helper()
	s.until(time.Minute, "a veto by "+guard, func() bool {
		veto := s.state().DecisionsOf("db")[0].Vetoed()
		return veto != nil && veto.Name == guard
	})
}

func TestFederationWithoutWitnessFailsOverManually(t *testing.T) {
	withSites(t, 1, func(t *testing.T, s *sites) {
		s.federate(false)
		s.east.Apply(crossSite(1, "west.main"))
		s.untilProtected(1)
		if status := Call(s.west, s.west.API.GetStatus, &forestallpb.GetStatusRequest{}).GetFederation(); !strings.Contains(fmt.Sprint(status), "failover is manual") {
			t.Errorf("status: %v", status)
		}
		time.Sleep(2 * time.Second) // a new writer learns its on_control_loss policy at its next renewal
		s.undisturbed(func() { s.isolate("east"); time.Sleep(8 * time.Second) })
		s.powerOff(s.east)
		slowCall(t, s.west.API.Federation().RecoverFederation, &forestallpb.RecoverFederationRequest{Lost: "east", Reason: "test"})
		s.untilBlockedBy("datacenter")
		failover := &forestallpb.StartOperationRequest{Group: "db", Kind: string(forestall.Failover), Reason: "test"}
		if _, err := Try(s.west, s.west.API.StartOperation, failover); !strings.Contains(fmt.Sprint(err), "--powered-off east-1") {
			t.Fatalf("an unconfirmed failover returned %v", err)
		}
		failover.PoweredOff = "east-1"
		s.west.Order(failover)
		s.untilAvailable(time.Minute)
		s.powerOn(s.east)
		s.untilWhole()
		if s.untilProtected(1); s.writer() != "west-1" {
			t.Errorf("the writer is on %s", s.writer())
		}
	})
}

func TestFederationFailoverNeedsDataLossConsentAndKeepsLocalGroupsRunning(t *testing.T) {
	withSites(t, 1, func(t *testing.T, s *sites) {
		localData, local := &fake.Data{}, database("local")
		local.Home, local.Listen, local.Policy.OnControlLoss = "apps", nil, forestall.Fence
		s.agent(s.east, "east-2", "apps", localData)
		placed(s.east, local)
		s.federate(true)
		spec := crossSite(0, "west.main")
		s.east.Apply(spec)
		s.untilProtected(1)
		if g := s.status(s.west).GetGroups()[0]; g.GetRpo() != "lag" || g.GetAutomaticFailover() {
			t.Errorf("status: %v", g)
		}
		spec.Policy.AutonomyFor = map[forestall.OperationKind]forestall.Autonomy{forestall.Failover: forestall.Auto}
		s.east.Apply(spec)
		s.untilProtected(1)
		s.isolate("east")
		s.until(time.Minute, "the isolated writer to stop", func() bool { return s.writer() == "" })
		s.data.GiveUp("db-1")
		s.untilAvailable(time.Minute)
		if groups := Call(s.east, s.east.API.ListGroups, &forestallpb.ListGroupsRequest{}).GetGroups(); len(groups) != 2 || len(localData.Writers()) != 1 {
			t.Errorf("the isolated datacenter lists %d groups and has the local writers %v", len(groups), localData.Writers())
		}
	})
}

func TestFederationPrefersLocalStandby(t *testing.T) {
	withSites(t, 1, func(t *testing.T, s *sites) {
		s.agent(s.east, "east-2", "spare", s.data)
		s.federate(true)
		s.east.Apply(crossSite(2, "west.main", "spare"))
		s.untilProtected(2)
		if g := s.status(s.west).GetGroups()[0]; g.GetRpo() != "zero" || !g.GetAutomaticFailover() {
			t.Errorf("status: %v", g)
		}
		s.crash(s.east.On("east-1"))
		if s.until(time.Minute, "a writer", func() bool { return s.writer() != "" }); s.writer() != "east-2" {
			t.Errorf("the writer is on %s", s.writer())
		}
	})
}

// services creates cross-site service groups with the given IDs in datacenter east. Each
// depends on the groups listed in the argument on.
func (s *sites) services(always bool, on []forestall.GroupID, ids ...forestall.GroupID) {
	for _, id := range ids {
		g := spec(id)
		g.Home, g.Listen, g.DependsOn = "apps", nil, on
		g.Standbys = []forestall.StandbyRule{{Environment: "west.apps", When: forestall.StandbyWhen{Always: always}}}
		s.east.Apply(g)
	}
	s.untilIn("east.apps", ids...)
}

func (s *sites) untilIn(e forestall.EnvironmentID, ids ...forestall.GroupID) {
	s.t.Helper()
	s.until(3*time.Minute, fmt.Sprint(ids, " in ", e), func() bool {
		return len(s.state().RunningOperations()) == 0 && !slices.ContainsFunc(ids, func(id forestall.GroupID) bool { return s.state().ActiveEnvironment(id) != e })
	})
}

func TestFederationEvacuatesInDependencyOrder(t *testing.T) {
	withSites(t, 1, func(t *testing.T, s *sites) {
		s.agent(s.east, "east-2", "apps", nil)
		s.agent(s.west, "west-2", "apps", nil)
		s.federate(false)
		s.services(false, nil, "store")
		s.services(false, []forestall.GroupID{"store"}, "app")
		evacuate := func(dryRun, cancel bool) []*forestallpb.EvacuationStep {
			return Call(s.west, s.west.API.Federation().EvacuateDatacenter, &forestallpb.EvacuateDatacenterRequest{Datacenter: "east", Reason: "test", ValidateOnly: dryRun, Cancel: cancel}).GetSteps()
		}
		lastMove := func(id forestall.GroupID) (last forestall.Operation) {
			for op := range s.state().History(id) {
				if op.Kind == forestall.Switchover {
					last = op
				}
			}
			return last
		}
		if plan := evacuate(true, false); len(plan) != 2 || plan[0].GetGroup() != "store" || s.state().Federation().Datacenter("east").Evacuation != nil {
			t.Fatalf("plan: %v", plan)
		}
		evacuate(false, false)
		s.until(time.Minute, "the first move", func() bool { return lastMove("store").ID != "" })
		evacuate(false, true)
		s.untilIn("east.apps", "store", "app")
		evacuate(false, false)
		s.untilIn("west.apps", "store", "app")
		if lastMove("app").CreatedAt.Before(lastMove("store").EndedAt) {
			t.Error("app moved before the group that it depends on")
		}
		local := spec("local")
		local.Home, local.Listen, local.Standbys = "apps", nil, nil
		s.east.Apply(local)
		states := map[string]string{}
		for _, d := range Call(s.east, s.east.API.Federation().GetFederation, &forestallpb.GetFederationRequest{}).GetDatacenters() {
			for _, step := range d.GetEvacuation() {
				states[step.GetGroup()] += step.GetState()
			}
		}
		if len(states) != 3 || states["local"] != "stays" || states["store"] != "moved" {
			t.Errorf("the status of the evacuation is %v, want the local group to stay", states)
		}
	})
}

func TestReasonOfASwitchoverDoesNotMakeItPartOfAnEvacuation(t *testing.T) {
	withSites(t, 1, func(_ *testing.T, s *sites) {
		s.agent(s.east, "east-2", "apps", nil)
		s.agent(s.west, "west-2", "apps", nil)
		s.federate(false)
		s.services(true, nil, "app")
		s.until(time.Minute, "the start of the switchover", func() bool {
			_, err := Try(s.east, s.east.API.StartOperation, &forestallpb.StartOperationRequest{Group: "app", Kind: "switchover", Reason: "evacuation of east (ticket 123)"})
			return err == nil
		})
		s.untilIn("west.apps", "app")
	})
}

func TestCrossSiteResourceIsDrained(t *testing.T) {
	withSites(t, 1, func(t *testing.T, s *sites) {
		s.agent(s.east, "east-2", "apps", nil)
		s.agent(s.west, "west-2", "apps", nil)
		s.federate(false)
		s.services(true, nil, "app")
		r := Call(s.east, s.east.API.GetResource, &forestallpb.GetResourceRequest{Id: "app-1"}).GetResource()
		request := &forestallpb.StartEnvironmentMoveRequest{Kind: "drain", Environment: r.GetEnvironment(), Resource: r.GetId(), Reason: "test"}
		awaitDrain(s.east, slowCall(t, s.east.API.Moves().StartEnvironmentMove, request).GetMove(), "succeeded", time.Sleep)
		if drained, _ := s.state().Resource("app-1"); drained.IsActive() {
			t.Errorf("app-1 is %s", drained.State())
		}
	})
}

func TestFederationSiteLossIsNotBlockedByStormMode(t *testing.T) {
	withSites(t, 1, func(_ *testing.T, s *sites) {
		s.agent(s.east, "east-2", "apps", nil)
		s.agent(s.east, "east-3", "apps", nil)
		s.agent(s.west, "west-2", "apps", nil)
		s.federate(true)
		s.services(true, nil, "a", "b", "c")
		s.until(time.Minute, "standbys", func() bool { return len(slices.Collect(s.state().Resources())) == 6 })
		s.untilIn("east.apps")
		s.powerOff(s.east)
		s.untilIn("west.apps", "a", "b", "c")
	})
}

func TestCrossSiteGroupsOfLostEnvironmentFailOverConcurrently(t *testing.T) {
	withSites(t, 1, func(t *testing.T, s *sites) {
		lost := []forestall.NodeID{"east-2", "east-3", "east-4"}
		for _, node := range lost {
			s.agent(s.east, node, "apps", s.data)
		}
		s.agent(s.west, "west-2", "apps", s.data)
		s.agent(s.west, "west-3", "apps", s.data)
		s.federate(true)
		groups := []forestall.GroupID{"a", "b", "c", "d", "e"}
		s.services(true, nil, groups...)
		db := crossSite(1, "west.apps")
		db.Home, groups = "apps", append(groups, "db")
		s.east.Apply(db)
		s.untilProtected(1)
		s.untilIn("east.apps", groups...)

		began := time.Now()
		var crashes sync.WaitGroup
		for _, node := range lost { // east keeps its servers and east-1
			crashes.Go(func() { s.crash(s.east.On(node)) })
		}
		crashes.Wait()
		s.untilIn("west.apps", groups...)
		// Failures are detected up to a few seconds apart, depending on which probing nodes were lost.
		var delays []time.Duration
		for _, id := range groups {
			for op := range s.state().History(id) {
				if source, _ := s.state().Resource(op.Source); op.Kind == forestall.Failover {
					delays = append(delays, op.CreatedAt.Sub(source.HealthSince))
				}
			}
		}
		if len(delays) != len(groups) || slices.Max(delays) > time.Second {
			t.Errorf("the failovers of %d groups started %v after their failures were detected", len(groups), delays)
		}
		if took := s.untilAvailable(time.Minute).Sub(began); took > 20*time.Second {
			t.Errorf("all groups served after %s", took)
		}
	})
}

// meteredConn counts the bytes of a connection.
type meteredConn struct {
	net.Conn
	bytes *atomic.Int64
}

func (c meteredConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.bytes.Add(int64(n))
	return n, err
}

func (c meteredConn) Write(b []byte) (int, error) {
	c.bytes.Add(int64(len(b)))
	return c.Conn.Write(b)
}

func TestCrossSiteEvidenceIsConfirmedAcrossWANOutages(t *testing.T) {
	withSites(t, 1, func(t *testing.T, s *sites) {
		s.federate(true)
		s.east.Apply(crossSite(1, "west.main"))
		for _, site := range []string{"west", "east"} {
			s.untilProtected(1)
			s.isolate(site)
			time.Sleep(5 * time.Second)
			s.cut()
			s.untilAvailable(2 * time.Minute)
			s.untilProtected(1)
			time.Sleep(30 * time.Second)
			for _, r := range s.state().ResourcesOf("db") {
				got := slowCall(t, s.east.API.GetResource, &forestallpb.GetResourceRequest{Id: string(r.ID)})
				fresh := func(e *forestallpb.Evidence) bool { return time.Since(e.GetAt().AsTime()) < 3*time.Second }
				if !slices.ContainsFunc(got.GetEvidence(), fresh) {
					t.Errorf("after an outage of %s, %s has no fresh evidence: %v", site, r.ID, got.GetEvidence())
				}
			}
		}
	})
}

// TestFederationIdleTraffic measures what the servers send between sites, in virtual time.
func TestFederationIdleTraffic(t *testing.T) {
	if *siteSeeds == 0 {
		t.Skip("a measurement; run make sim-federation")
	}
	withSites(t, 3, func(t *testing.T, s *sites) {
		s.federate(true)
		s.east.Apply(crossSite(1, "west.main"))
		var rates []int64
		for _, agents := range []int{2, 12} {
			for _, c := range []*Cluster{s.east, s.west} {
				for len(c.Agents) < agents {
					s.agent(c, forestall.NodeID(fmt.Sprintf("%s-%d", c.cfg.Name, len(c.Agents)+1)), "main", s.data)
				}
			}
			s.untilWhole()
			s.untilProtected(1)
			time.Sleep(10 * time.Second)
			s.traffic.Store(0)
			time.Sleep(30 * time.Second)
			rates = append(rates, s.traffic.Load()/30)
			t.Logf("%d agents: %d bytes per second", 2*agents, rates[len(rates)-1])
		}
		if rates[1] > rates[0]*5/4 {
			t.Errorf("idle traffic grows with the number of agents: %v", rates)
		}
	})
}

// meter counts the traffic of the connections that a cluster's servers open to other sites.
func (s *sites) meter(c *Cluster) func(*server.Parts) {
	own := c.addresses()
	return func(p *server.Parts) {
		dial := p.Dial
		p.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := dial(ctx, network, address)
			if err != nil || slices.Contains(own, address) {
				return conn, err
			}
			return meteredConn{conn, &s.traffic}, nil
		}
	}
}
