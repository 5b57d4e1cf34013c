package bubble

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/consensus"
)

// moveServers restarts servers on the given hosts. It edits what an operator would: their
// addresses and join lists, and the CLI's list of servers.
func moveServers(c *Cluster, hosts map[forestall.ServerID]string) {
	c.t.Helper()
	for _, s := range c.Servers {
		if host, moves := hosts[s.ID]; moves {
			c.must(s.Stop())
			s.host = c.Net.Host(host)
			s.cfg.Listen, s.cfg.Gossip = fmt.Sprintf("%s:%d", host, apiPort), fmt.Sprintf("%s:%d", s.host.IP(), gossipPort)
		}
	}
	for _, s := range c.Servers {
		if _, moves := hosts[s.ID]; moves {
			s.cfg.Join = nil
			for _, other := range c.Servers {
				s.cfg.Join = append(s.cfg.Join, other.cfg.Gossip)
			}
			s.Start()
		}
	}
	c.must(c.API.Close())
	c.Dial()
}

// moveAgent changes the host and the addresses of a stopped agent.
func moveAgent(a *Agent, host string) {
	a.host = a.c.Net.Host(host)
	a.Config.Address, a.Config.Gossip = a.host.IP().String(), fmt.Sprintf("%s:%d", a.host.IP(), gossipPort)
}

func listServers(c *Cluster) []*forestallpb.Server {
	r, _ := Try(c, c.API.ListServers, &forestallpb.ListServersRequest{}) // empty during an election
	return r.GetServers()
}

// allServersHealthy reports whether every server is a healthy voter at its configured address.
func allServersHealthy(c *Cluster) bool {
	list := listServers(c)
	return len(list) == len(c.Servers) && !slices.ContainsFunc(list, func(s *forestallpb.Server) bool {
		return !s.GetHealthy() || !s.GetVoter() || s.GetAddress() != c.Server(forestall.ServerID(s.GetId())).cfg.Listen
	})
}

func getNode(c *Cluster, id forestall.NodeID) *forestallpb.Node {
	r, _ := Try(c, c.API.GetNode, &forestallpb.GetNodeRequest{Id: string(id)}) // nil during an election
	return r.GetNode()
}

func allNodesAlive(c *Cluster) bool {
	return !slices.ContainsFunc(c.Agents, func(a *Agent) bool { n := getNode(c, a.Node); return !n.GetAlive() || !n.GetConnected() })
}

func TestServersRestartAtNewAddresses(t *testing.T) {
	for name, hosts := range map[string]map[forestall.ServerID]string{
		"one":     {"s1": "new1"},
		"two":     {"s1": "new1", "s2": "new2"},
		"all":     {"s1": "new1", "s2": "new2", "s3": "new3"},
		"swapped": {"s1": "s2", "s2": "s1"},
		"rotated": {"s1": "s2", "s2": "s3", "s3": "s1"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := Up(t, Config{})
				time.Sleep(5 * time.Second)
				moveServers(c, hosts)
				began := time.Now()
				c.Until(10*time.Second, "healthy servers at their new addresses", func() bool { return allServersHealthy(c) })
				t.Logf("servers after %s", time.Since(began))
				c.Until(15*time.Second, "agents with an unchanged configuration", func() bool { return allNodesAlive(c) })
				t.Logf("agents after %s", time.Since(began))
				placed(c, manualSpec("shop"))

				time.Sleep(time.Minute) // the old gossip entries fail
				if !allServersHealthy(c) || !c.Agreed() {
					t.Errorf("servers: %v", listServers(c))
				}
				s := c.Servers[0]
				c.must(s.Stop())
				stored, err := consensus.Members(consensus.Config{ID: s.ID, Storage: consensus.Memory, Stores: volume(s.disk, s.ID), Log: c.log.logger("test", nil)})
				c.must(err)
				for _, m := range stored {
					if want := c.Server(m.ID).cfg.Listen; m.Address != want {
						t.Errorf("the stored address of %s is %s, want %s", m.ID, m.Address, want)
					}
				}
			})
		})
	}
}

// Server s1 restarts at the address of s2. It must not get two Raft votes, its own and that of
// s2.
func TestServerAtAnotherServersAddressDoesNotVoteTwice(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		time.Sleep(5 * time.Second)
		c.must(c.Server("s2").Stop())
		c.must(c.Server("s3").Stop())
		moveServers(c, map[forestall.ServerID]string{"s1": "s2"})
		for range 300 {
			if time.Sleep(100 * time.Millisecond); c.Leader() != nil {
				t.Fatal("one of three servers elected itself")
			}
		}
		c.Server("s3").Start()
		c.Until(30*time.Second, "a leader", func() bool { return c.Leader() != nil })
		for range 20 {
			time.Sleep(time.Second)
			if list := listServers(c); len(list) != 3 || list[1].GetHealthy() || !list[1].GetVoter() {
				t.Fatalf("want s2 as an unhealthy voter: %v", list)
			}
		}
		moveServers(c, map[forestall.ServerID]string{"s2": "new2"})
		c.Until(20*time.Second, "s2 at a new address", func() bool { return allServersHealthy(c) })
	})
}

func TestAllHostsRestartAtNewAddresses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		time.Sleep(5 * time.Second)
		for _, a := range c.Agents {
			a.Crash(false)
		}
		moveServers(c, map[forestall.ServerID]string{"s1": "new1", "s2": "new2", "s3": "new3"})
		for _, a := range c.Agents {
			moveAgent(a, "new-"+string(a.Node))
			a.Config.Servers = c.addresses()
			a.Start()
		}
		c.Until(30*time.Second, "all hosts", func() bool { return allServersHealthy(c) && allNodesAlive(c) })
	})
}

func TestAgentRestartsAtNewAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		id := placed(c, manualSpec("shop"))
		before, _ := c.State().Resource(id)
		a := c.On(before.Node)
		time.Sleep(10 * time.Second)
		c.must(a.Stop())
		moveAgent(a, "renumbered")
		a.Config.Slots++
		a.Driver.Readdress(a.Config.Address)
		a.Start()
		c.Until(6*time.Second, "the node's new address", func() bool {
			n := getNode(c, a.Node)
			return n.GetAddress() == a.Config.Address && strings.HasPrefix(n.GetPeer(), a.Config.Address+":") && int(n.GetSlots()) == a.Config.Slots && n.GetConnected()
		})
		for range 60 {
			if time.Sleep(time.Second); !getNode(c, a.Node).GetAlive() {
				t.Fatal("gossip reports the node as failed")
			}
		}
		if r, _ := c.State().Resource(id); r.Address != before.Address {
			t.Fatalf("%s moved to %s, where it does not listen", id, r.Address)
		}

		_, port, _ := net.SplitHostPort(before.Address)
		var number int
		_, err := fmt.Sscan(port, &number)
		c.must(err)
		l := mustOpen(a.host.Listen(number))
		defer l.Close()
		want := net.JoinHostPort(a.Config.Address, port)
		c.Until(5*time.Second, "the new address in every router", func() bool {
			r, _ := c.State().Resource(id)
			return r.Address == want && !slices.ContainsFunc(c.Agents, func(a *Agent) bool { return a.Sink.Route("shop").Endpoints[0].Address != want })
		})
	})
}

func TestPromotedStandbyKeepsTheAddressOnWhichItListens(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _ := upWithWrites(t)
		spec := database("db")
		spec.Policy.Autonomy, spec.Standbys = forestall.Auto, []forestall.StandbyRule{{Environment: "west", When: forestall.StandbyWhen{Always: true}}}
		placed(c, spec)
		var standby forestall.Resource
		c.Until(time.Minute, "a standby", func() bool {
			for _, r := range c.State().ResourcesOf("db") {
				if r.State() == forestall.Standby {
					standby = r
				}
			}
			return standby.ID != "" && c.Group("db").Operation == ""
		})
		a := c.On(standby.Node)
		c.must(a.Stop())
		moveAgent(a, "renumbered")
		a.Driver.Readdress(a.Config.Address)
		a.Start()
		time.Sleep(20 * time.Second)
		Call(c, c.API.StartOperation, &forestallpb.StartOperationRequest{Group: "db", Kind: "switchover", Destination: string(standby.ID), Reason: "test"})
		ended(c, "db", forestall.Switchover, time.Minute)
		if got := c.Group("db").Route.Endpoints[0]; got.Resource != standby.ID || got.Address != standby.Address {
			t.Errorf("the route leads to %+v, but %s listens on %s", got, standby.ID, standby.Address)
		}
	})
}

// Without a witness, the federation log has no quorum until the other datacenter finds the
// servers at their new addresses.
func TestFederationFindsServersAtNewAddresses(t *testing.T) {
	withSites(t, 1, func(t *testing.T, s *sites) {
		s.federate(false)
		time.Sleep(5 * time.Second)
		x := s.west.Servers[0]
		s.west.must(x.Stop())
		x.host = s.net.Host("west-new")
		x.cfg.Listen, x.cfg.Gossip = fmt.Sprintf("%s:%d", x.host.IP(), apiPort), fmt.Sprintf("%s:%d", x.host.IP(), gossipPort)
		s.cut()
		x.Start()
		s.west.must(s.west.API.Close())
		s.west.Dial()
		s.until(25*time.Second, "the new address in the federation log", func() bool {
			return slices.Equal(s.state().Federation().Datacenter("west").Servers, []string{x.cfg.Listen})
		})
		s.untilWhole()
	})
}
