package bubble

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server"
)

// members returns the server IDs from the API, with a star for each voter. It ignores
// responses from the servers in not, because a removed server takes a moment to notice its
// removal.
func members(c *Cluster, not ...string) []string {
	var a *forestallpb.GetStatusResponse
	for a == nil || slices.Contains(not, a.GetServer()) {
		var err error
		if a, err = Try(c, c.API.GetStatus, &forestallpb.GetStatusRequest{}); err != nil {
			return []string{err.Error()}
		}
	}
	var out []string
	for _, s := range a.GetServers() {
		vote := ""
		if s.GetVoter() {
			vote = "*"
		}
		out = append(out, s.GetId()+vote)
	}
	return out
}

func TestServersBootstrapJoinAndLeave(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		if got, want := members(c), []string{"s1*", "s2*", "s3*"}; !slices.Equal(got, want) {
			t.Fatalf("members %v, want %v", got, want)
		}
		for _, s := range c.Servers {
			if id := s.State().ClusterID(); id != "bubble" {
				t.Errorf("%s is of cluster %q", s.ID, id)
			}
		}

		token := c.Token("server", "")
		s := c.Server("s4")
		s.cfg.JoinToken, s.cfg.Servers = token, c.addresses()[:3]
		c.must(server.Join(t.Context(), s.cfg, c.dialing("s4")...))
		c.must(server.Join(t.Context(), s.cfg, c.dialing("s4")...)) // again, as after a restart
		s.Start()
		c.Until(time.Minute, "a vote for s4", func() bool { return slices.Equal(members(c), []string{"s1*", "s2*", "s3*", "s4*"}) })
		c.Until(10*time.Second, "s4 to know all", c.Agreed)

		other := c.Server("s5")
		other.cfg.JoinToken, other.cfg.Servers = token, c.addresses()[:3]
		if err := server.Join(t.Context(), other.cfg, c.dialing("s5")...); err == nil {
			t.Error("a token admitted two servers")
		}
		c.Servers = slices.DeleteFunc(c.Servers, func(x *Server) bool { return x == other })

		for _, to := range []string{"s4", "s2", "s1"} {
			if c.Leader().ID == forestall.ServerID(to) {
				continue
			}
			a := Call(c, c.API.TransferLeadership, &forestallpb.TransferLeadershipRequest{To: to, Reason: "the test"})
			if a.GetLeader() != to {
				t.Errorf("handed over to %s, %s leads", to, a.GetLeader())
			}
			c.Until(10*time.Second, to+" to lead", func() bool { return c.Leader() == c.Server(forestall.ServerID(to)) })
		}
		c.Until(20*time.Second, "all agents with the new leader", func() bool { return c.Connected() == 4 })

		want := members(c)
		for _, id := range []forestall.ServerID{"s4", "s2"} { // one that joined later and one of the first three; both keep running and gossiping
			Call(c, c.API.RemoveServer, &forestallpb.RemoveServerRequest{Id: string(id), Reason: "the test"})
			want = slices.DeleteFunc(want, func(m string) bool { return m == string(id)+"*" })
			for range 30 {
				time.Sleep(time.Second)
				if got := members(c, string(id)); !slices.Equal(got, want) {
					t.Fatalf("members %v, want %v: a removed server must not rejoin", got, want)
				}
			}
			removed := c.Server(id)
			c.must(removed.Stop())
			c.Servers = slices.DeleteFunc(c.Servers, func(x *Server) bool { return x == removed })
		}
		if got := placed(c, manualSpec("shop")); got == "" {
			t.Error("the remaining servers cannot place a group")
		}
	})
}

func TestAgentsDiscoverReplacementServers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		for _, id := range []forestall.ServerID{"s4", "s5", "s6"} { // each replaces one of the first three
			s := c.Server(id)
			s.cfg.JoinToken, s.cfg.Servers = c.Token("server", ""), c.addresses()[:3]
			c.must(server.Join(t.Context(), s.cfg, c.dialing(string(id))...))
			s.Start()
			c.Until(time.Minute, "a vote for "+string(id), func() bool { return slices.Contains(members(c), string(id)+"*") })
			old := c.Servers[0]
			Call(c, c.API.RemoveServer, &forestallpb.RemoveServerRequest{Id: string(old.ID), Reason: "the test"})
			c.must(old.Stop())
			c.Servers = c.Servers[1:]
			c.must(c.API.Close())
			c.Dial()
			c.Until(time.Minute, "all agents", func() bool { return c.Leader() != nil && c.Connected() == 4 })
		}
		for _, a := range c.Agents {
			c.must(a.Stop())
			a.Start()
		}
		c.Until(time.Minute, "all agents after a restart", func() bool { return c.Connected() == 4 })
	})
}

func TestStateSurvivesRollingServerRestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		placed(c, manualSpec("shop"))
		for _, s := range c.Servers { // one at a time, as in an upgrade
			c.must(s.Stop())
			time.Sleep(5 * time.Second)
			s.Start()
			c.Until(30*time.Second, "all to be there again", func() bool { return c.Leader() != nil && c.Connected() == 4 && c.Agreed() })
		}
		if g := c.Group("shop"); len(g.Route.Endpoints) != 1 || g.Epoch == 0 {
			t.Errorf("the group was lost: %+v", g)
		}
		var role forestall.Role
		for _, r := range c.State().ResourcesOf("shop") {
			role = r.Role
		}
		if role != forestall.RoleServing {
			t.Errorf("role %q after a rolling restart", role)
		}
	})
}

func TestPromotingAReplacementDemotesTheDeadServer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		s := c.Server("s4")
		s.cfg.JoinToken, s.cfg.Servers = c.Token("server", ""), c.addresses()[:3]
		c.must(server.Join(t.Context(), s.cfg, c.dialing("s4")...))
		c.Server("s1").Crash(true)
		time.Sleep(20 * time.Second)
		s.Start()
		c.Until(time.Minute, "a vote for s4", func() bool { return slices.Contains(members(c), "s4*") })
		c.Token("server", "") // the leader lists a voter before the change is committed
		c.Server("s2").Crash(true)
		time.Sleep(20 * time.Second)
		c.Token("server", "") // needs a quorum
	})
}
