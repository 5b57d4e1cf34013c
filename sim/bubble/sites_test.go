package bubble

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/testkit/fake"
	"github.com/forestall/forestall/internal/testkit/memnet"
	"github.com/forestall/forestall/server"
	"github.com/forestall/forestall/server/fsm"
)

// sites is a federation with default timers and a round trip of 80 ms between its sites. The
// group "db" is written to continuously. The test fails if it ever has two writers or loses an
// acknowledged write.
type sites struct {
	t                   *testing.T
	net                 *memnet.Network
	log                 *journal
	east, west, witness *Cluster
	all                 []*Cluster
	data                *fake.Data
	cuts                atomic.Pointer[[]string] // "FROM>TO", by site
	agents              sync.Map                 // *Agent by IP address
	traffic             atomic.Int64             // bytes between sites
}

// newSites starts two clusters that are not federated yet, each with one agent in the
// environment "main".
func newSites(t *testing.T, servers int) *sites { return newNamedSites(t, servers, "east", "west") }

func newNamedSites(t *testing.T, servers int, east, west string) *sites {
	s := &sites{t: t, net: memnet.New(1), log: &journal{}}
	s.data = &fake.Data{Cut: func(from, to string) bool { return s.separated(s.nodeAt(from), s.nodeAt(to)) }}
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			s.data.Write()
		}
	}()
	t.Cleanup(func() { cancel(); s.down() })
	s.east, s.west = s.datacenter("east", east, servers), s.datacenter("west", west, servers)
	s.agent(s.east, "east-1", "main", s.data)
	s.agent(s.west, "west-1", "main", s.data)
	return s
}

func (s *sites) cluster(name string, ids ...string) *Cluster {
	c := &Cluster{Net: s.net, t: s.t, cfg: Config{Name: name}, dir: s.t.TempDir(), log: s.log, leaders: map[uint64]forestall.ServerID{}, reaches: s.reaches}
	for _, id := range ids {
		x := c.Server(forestall.ServerID(id))
		x.cfg.TLSDir, x.cfg.BootstrapExpect, x.cfg.Listen = c.path("trust", id), len(ids), fmt.Sprintf("%s:%d", x.host.IP(), apiPort)
	}
	c.cfg.Parts = s.meter(c)
	s.all = append(s.all, c)
	s.cut()
	return c
}

func (s *sites) datacenter(site, name string, servers int) *Cluster {
	ids := []string{site + "-s1", site + "-s2", site + "-s3"}[:servers]
	c := s.cluster(name, ids...)
	c.must(server.InitTrust(c.path("trust"), name, ids))
	s.powerOn(c)
	c.Dial()
	c.Until(time.Minute, "a leader", func() bool { return c.State().ClusterID() != "" })
	return c
}

func (s *sites) agent(c *Cluster, node forestall.NodeID, environment string, data *fake.Data) {
	Call(c, c.API.ApplyEnvironment, &forestallpb.ApplyEnvironmentRequest{Environment: &forestallpb.Environment{Id: environment, FailureDomain: []string{environment}}})
	a := c.Agent(node, c.Token("agent", environment))
	a.Driver.Data = data
	s.agents.Store(a.Config.Address, a)
	s.cut()
	a.Start()
	c.Until(time.Minute, "the agent", func() bool { return c.Connected() == len(c.Agents) })
}

func environmentsOf(c *Cluster) (all []string) {
	for e := range c.State().Environments() {
		all = append(all, string(e.ID))
	}
	return all
}

// slowCall is like Call, for a call that waits for an election.
func slowCall[Q, A any, O any](t *testing.T, f func(context.Context, Q, ...O) (A, error), q Q) A {
	t.Helper()
	a, err := f(t.Context(), q)
	if err != nil {
		t.Fatalf("%T: %v", q, err)
	}
	return a
}

func (s *sites) invite(name string) string {
	return slowCall(s.t, s.east.API.Federation().CreateFederationToken, &forestallpb.CreateFederationTokenRequest{Datacenter: name, Share: environmentsOf(s.east)}).GetSecret()
}

// federate joins the two clusters into a federation, and adds a witness server if witness is
// true.
func (s *sites) federate(witness bool) {
	slowCall(s.t, s.west.API.Federation().JoinFederation, &forestallpb.JoinFederationRequest{Token: s.invite("west"), Servers: s.east.addresses(), Share: environmentsOf(s.west)})
	if witness {
		s.witness = s.cluster("witness", "witness")
		cfg := &s.witness.Servers[0].cfg
		cfg.Witness, cfg.JoinToken, cfg.Servers = true, s.invite("witness"), s.east.addresses()
		s.witness.must(server.Join(s.t.Context(), *cfg))
		s.powerOn(s.witness)
	}
	s.untilWhole()
}

func (s *sites) status(c *Cluster) *forestallpb.GetFederationResponse {
	r, _ := Try(c, c.API.Federation().GetFederation, &forestallpb.GetFederationRequest{}) // nil while its servers are down
	return r
}

// untilWhole waits until every datacenter has its voters in the federation log, and every
// agent is connected to that log's leader.
func (s *sites) untilWhole() {
	s.t.Helper()
	s.until(2*time.Minute, "a complete federation", func() bool {
		time.Sleep(500 * time.Millisecond)
		r := s.status(s.west)
		log, _ := s.east.API.GetStatus(inDatacenter(s.t, "federation"), &forestallpb.GetStatusRequest{})
		return r.GetLeader() != "" && r.GetAutomaticFailover() == (s.witness != nil) && int(log.GetNodesConnected()) == len(s.east.Agents)+len(s.west.Agents) &&
			!slices.ContainsFunc(r.GetDatacenters(), func(d *forestallpb.Datacenter) bool {
				return !d.GetReachable() || d.GetVoters() != min(2, d.GetServers())
			})
	})
}

func siteOf[T ~string](host T) string {
	site, _, _ := strings.Cut(string(host), "-")
	return site
}

// cut replaces the set of broken WAN links.
func (s *sites) cut(links ...string) {
	s.cuts.Store(&links)
	s.net.Shape(func(from, to string) memnet.Link {
		if from, to = siteOf(from), siteOf(to); from == to || from == "operator" || to == "operator" {
			return memnet.Link{Delay: time.Millisecond}
		}
		return memnet.Link{Delay: 40 * time.Millisecond, Cut: slices.Contains(links, from+">"+to)}
	})
}

func outbound(site string) []string {
	return []string{site + ">east", site + ">west", site + ">witness"}
}

func inbound(site string) []string {
	return []string{"east>" + site, "west>" + site, "witness>" + site}
}
func (s *sites) isolate(site string) { s.cut(append(outbound(site), inbound(site)...)...) }

func (s *sites) separated(a, b forestall.NodeID) bool {
	cuts, x, y := *s.cuts.Load(), siteOf(a), siteOf(b)
	return x != y && (slices.Contains(cuts, x+">"+y) || slices.Contains(cuts, y+">"+x))
}

func (s *sites) nodeAt(address string) forestall.NodeID {
	ip, _, _ := net.SplitHostPort(address)
	if a, ok := s.agents.Load(ip); ok {
		return a.(*Agent).Node
	}
	return ""
}

// hostOf returns the agent on whose node a resource is running, or nil.
func (s *sites) hostOf(id forestall.ResourceID) *Agent {
	for _, a := range s.agents.Range {
		if a := a.(*Agent); len(a.Driver.Processes(drivers.Ref{Resource: id})) > 0 {
			return a
		}
	}
	return nil
}

func (s *sites) reaches(from forestall.NodeID, target forestall.ResourceID) bool {
	host := s.hostOf(target)
	return host != nil && !s.separated(from, host.Node)
}

func (s *sites) crash(a *Agent) {
	for r := range s.state().Resources() {
		if r.Node == a.Node {
			a.Driver.Kill(r.ID)
		}
	}
	a.Crash(false)
}

// powerOff loses a whole site. The other sites do not even see its connections close.
func (s *sites) powerOff(c *Cluster) {
	s.isolate(siteOf(c.Servers[0].ID))
	var crashes sync.WaitGroup
	for _, a := range c.Agents {
		s.crash(a)
	}
	for _, x := range c.Servers {
		crashes.Go(func() { x.Crash(false) })
	}
	crashes.Wait()
}

// powerOn repairs the WAN, and starts whatever is down at a site.
func (s *sites) powerOn(c *Cluster) {
	s.cut()
	for _, x := range c.Servers {
		if !x.Runs() {
			x.Start()
		}
	}
	for _, a := range c.Agents {
		if a.done == nil {
			a.Start()
		}
	}
}

// state returns the newest copy of the federation log.
func (s *sites) state() (newest fsm.State) {
	for _, x := range slices.Concat(s.east.Servers, s.west.Servers) {
		if state := x.shared.Load(); state != nil && state.Index() > newest.Index() {
			newest = *state
		}
	}
	return newest
}

func (s *sites) until(within time.Duration, what string, ok func() bool) {
	s.t.Helper()
	for end := time.Now().Add(within); !ok(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			s.t.Fatalf("not within %s: %s\n%v%s", within, what, s.status(s.west), describeState(s.state()))
		}
	}
}

// writer returns the node that accepts writes, or "".
func (s *sites) writer() forestall.NodeID {
	for _, id := range s.data.Writers() {
		if host := s.hostOf(id); host != nil {
			return host.Node
		}
	}
	return ""
}

// untilProtected waits until group db could fail over to each of its standbys, and all routers
// send traffic to its writer.
func (s *sites) untilProtected(standbys int) {
	s.t.Helper()
	s.until(2*time.Minute, "a writer and its standbys", func() bool {
		state, healthy := s.state(), 0
		g, _ := state.Group("db")
		for _, r := range state.ResourcesOf("db") {
			if r.Role != forestall.RoleNone && r.Phase == forestall.Steady && r.Health == forestall.Healthy && time.Now().After(r.HoldDownUntil) {
				healthy++
			}
		}
		return healthy == 1+standbys && leaseScopeSettled(state, g) && g.Operation == "" && g.ControlLoss.Epoch == g.Epoch && (g.Spec.Postgres.SyncStandbys() == 0 || g.Sync.Settled && len(g.Sync.Held.Members) == standbys) &&
			!slices.ContainsFunc(slices.Concat(s.east.Agents, s.west.Agents), func(a *Agent) bool { return !s.routes(a) })
	})
}

// leaseScopeSettled reports whether no change is pending in the set of members whose peer
// lease grants g's writer needs, and the writer has confirmed all those members.
func leaseScopeSettled(state fsm.State, g forestall.Group) bool {
	writer, _ := state.SteadyWriter(g.Spec.ID)
	return state.WantedLeaseScope(g, time.Now()) == nil &&
		!slices.ContainsFunc(state.Members(writer), func(m forestall.Resource) bool { return m.Joined > g.ControlLoss.Confirmed })
}

// routes reports whether an agent's router leads to the writer and accepts its responses.
func (s *sites) routes(a *Agent) bool {
	return slices.Equal(weightedEndpoints(a.Sink.Route("db")), s.data.Writers()) && a.Sink.Passes("db")
}

// untilAvailable waits until writes have been acknowledged continuously for longer than a
// lease (safety rule 13). It returns the start of that period.
func (s *sites) untilAvailable(within time.Duration) (since time.Time) {
	s.t.Helper()
	last, since := s.data.Written(), time.Now()
	s.until(within, "acknowledged writes", func() bool {
		time.Sleep(150 * time.Millisecond)
		if w := s.data.Writers(); s.data.Written() == last || len(w) == 0 || s.hostOf(w[0]) == nil || !s.routes(s.hostOf(w[0])) {
			since = time.Now()
		}
		last = s.data.Written()
		return time.Since(since) > 5*time.Second
	})
	return since
}

// undisturbed fails the test if the writer or its router stops while f runs.
func (s *sites) undisturbed(f func()) {
	s.t.Helper()
	host := s.hostOf(s.data.Writers()[0])
	ctx, cancel := context.WithCancel(s.t.Context())
	defer cancel()
	go func() {
		for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
			if s.writer() != host.Node || !s.routes(host) {
				host.c.Fault("%s: the writer on %s was interrupted; now on %q", time.Now().Format(time.TimeOnly), host.Node, s.writer())
				return
			}
		}
	}()
	f()
}

func (s *sites) down() {
	s.cut()
	var stopping sync.WaitGroup
	for _, c := range s.all {
		stopping.Go(c.stop)
	}
	stopping.Wait()
	for _, fault := range s.data.Faults() {
		s.t.Error(fault)
	}
	if s.t.Failed() {
		s.t.Log("the log:\n" + s.log.String())
	}
}
