package bubble

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/testkit/memdisk"
	"github.com/forestall/forestall/server"
	"github.com/forestall/forestall/server/consensus"
)

// absence is the time after which the servers of these tests demote an absent voter.
const absence = 30 * time.Second

// serversOnly starts three servers without agents.
func serversOnly(t *testing.T, cfg Config) *Cluster {
	cfg.Parts = func(p *server.Parts) {
		open := p.Raft
		p.Raft = func(c *consensus.Config) { open(c); c.DeadAfter = absence }
	}
	c := New(t, cfg)
	for _, s := range c.Servers {
		s.Start()
	}
	c.Dial()
	c.Until(20*time.Second, "a leader", func() bool { return c.Leader() != nil })
	time.Sleep(5 * time.Second)
	return c
}

// enroll joins a new server with a token, and starts it.
func (c *Cluster) enroll(id forestall.ServerID) *Server {
	c.t.Helper()
	token, known := c.Token("server", ""), c.addresses()
	s := c.Server(id)
	s.cfg.JoinToken, s.cfg.Servers = token, known
	c.must(server.Join(c.t.Context(), s.cfg, c.dialing(string(id))...))
	s.Start()
	c.must(c.API.Close())
	c.Dial()
	return s
}

// wipe deletes a stopped server's Raft state, and keeps its keys and configuration.
func (s *Server) wipe() {
	s.disk = memdisk.New()
	s.c.must(os.RemoveAll(s.c.path(string(s.ID), "first-members.json")))
	s.c.must(os.RemoveAll(s.c.path(string(s.ID), "serf")))
}

func (c *Cluster) awaitMembers(want ...string) {
	c.t.Helper()
	for began := time.Now(); !slices.Equal(members(c), want); time.Sleep(time.Second) {
		if time.Since(began) > 2*time.Minute {
			c.t.Fatalf("the members are %v, want %v", members(c), want)
		}
	}
}

func absentServers(c *Cluster) (ids []string) {
	for _, a := range c.State().Alerts() {
		if a.Name == "ServerAbsent" && a.Ended.IsZero() {
			ids = append(ids, a.Subject)
		}
	}
	slices.Sort(ids)
	return ids
}

func TestServerThatRebootsWhileTheClusterGrowsVotesAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := serversOnly(t, Config{})
		c.Server("s1").Crash(true)
		time.Sleep(20 * time.Second)
		c.enroll("s4")
		c.enroll("s5")
		c.awaitMembers("s1", "s2*", "s3*", "s4*", "s5*")
		c.Until(2*time.Minute, "the alert", func() bool { return slices.Equal(absentServers(c), []string{"s1"}) })
		c.Server("s1").Start()
		c.awaitMembers("s1*", "s2*", "s3*", "s4*", "s5*")
		c.Until(time.Minute, "the end of the alert", func() bool { return absentServers(c) == nil })

		time.Sleep(5 * time.Second)
		var events, audited []string
		for _, e := range Call(c, c.API.ListEvents, &forestallpb.ListEventsRequest{PageSize: 1000}).GetEvents() {
			if strings.HasPrefix(e.GetType(), "server.") {
				events = append(events, e.GetType()+" "+strings.Fields(e.GetMessage())[1])
			}
		}
		for _, r := range Call(c, c.API.Security.ListAuditRecords, &forestallpb.ListAuditRecordsRequest{}).GetRecords() {
			if strings.HasPrefix(r.GetAction(), "server.") {
				audited = append(audited, r.GetAction()+" "+strings.Fields(r.GetMessage())[1])
			}
		}
		want := []string{"server.added s4", "server.added s5", "server.demoted s1", "server.promoted s1", "server.promoted s4", "server.promoted s5"}
		if slices.Sort(events); !slices.Equal(events, want) {
			t.Errorf("events: %q", events)
		}
		if slices.Sort(audited); !slices.Equal(audited, want) {
			t.Errorf("audit records: %q", audited)
		}

		c.Server("s4").Crash(true)
		c.Server("s5").Crash(true)
		time.Sleep(20 * time.Second)
		c.Token("server", "") // needs a quorum
	})
}

func TestServerWithoutItsStateRejoinsUnderANewID(t *testing.T) {
	t.Parallel()
	for name, cfg := range map[string]Config{"one of the first three": {}, "the server that created the cluster alone": {OneServer: true}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := serversOnly(t, cfg)
				s := c.Server("s1")
				if cfg.OneServer {
					c.enroll("s2")
					c.enroll("s3")
					s.cfg.Join = nil
				}
				c.awaitMembers("s1*", "s2*", "s3*")
				time.Sleep(time.Minute)
				s.Crash(true)
				s.wipe()
				s.Start()
				c.Until(20*time.Second, "the new ID", func() bool {
					return slices.ContainsFunc(members(c), func(m string) bool { return strings.HasPrefix(m, "s1.2") })
				})
				c.awaitMembers("s1.2*", "s2*", "s3*")
				c.Until(10*time.Second, "all servers to have the same state", c.Agreed)
			})
		})
	}
}

// Two empty servers could elect each other, and overwrite the log of the third.
func TestMajorityWithoutItsStateFormsNoCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := serversOnly(t, Config{})
		for _, s := range c.Servers[1:] {
			s.Crash(true)
			s.wipe()
		}
		time.Sleep(5 * time.Second)
		for _, s := range c.Servers[1:] {
			s.Start()
		}
		time.Sleep(time.Minute)
		if l := c.Leader(); l != nil {
			t.Errorf("%s was elected with the vote of a server that has lost its log", l.ID)
		}
		if !strings.Contains(c.log.String(), "s1 has the state of an existing cluster") {
			t.Error("the log does not name the problem")
		}
	})
}

func TestMembersIDCannotBeTakenWithAToken(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := serversOnly(t, Config{})
		cfg := c.Server("s3").cfg
		cfg.DataDir, cfg.TLSDir, cfg.JoinToken, cfg.Servers = t.TempDir(), "", c.Token("server", ""), c.addresses()
		if err := server.Join(t.Context(), cfg, c.dialing("other")...); err == nil || !strings.Contains(err.Error(), "forestall server remove s3") {
			t.Fatalf("a second s3 joined: %v", err)
		}
		cfg.ID = "s4"
		c.must(server.Join(t.Context(), cfg, c.dialing("other")...)) // the token is still valid
	})
}

// The operator replaces servers under their old IDs, and someone starts an old VM again.
func TestReplacedInstallationIsNotAMemberAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := serversOnly(t, Config{})
		s := c.Server("s3")
		s.Crash(true)
		oldConfig, oldDisk := s.cfg, s.disk
		time.Sleep(5 * time.Second)
		Call(c, c.API.RemoveServer, &forestallpb.RemoveServerRequest{Id: "s3", Reason: "the test"})
		s.cfg.DataDir, s.cfg.TLSDir, s.cfg.BootstrapExpect, s.disk = t.TempDir(), "", 0, memdisk.New()
		c.enroll("s3")
		c.awaitMembers("s1*", "s2*", "s3*")
		s.Crash(true)
		s.cfg, s.disk = oldConfig, oldDisk
		s.Start()
		c.Until(2*time.Minute, "the alert about the real s3", func() bool { return slices.Equal(absentServers(c), []string{"s3"}) })
		if s.State().Index() != 0 {
			t.Error("the replaced installation receives the log")
		}
	})
}

var rosterSeeds = flag.Uint64("roster-seeds", 1, "number of seeds for TestVotersReturnToTheIntendedSet")

func TestVotersReturnToTheIntendedSet(t *testing.T) {
	t.Parallel()
	for seed := range *rosterSeeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := roster{Cluster: serversOnly(t, Config{}), random: rand.New(rand.NewPCG(seed, 85)), backups: map[*Server]*memdisk.Disk{}}
				for range 4 {
					for range 1 + r.random.IntN(4) {
						r.step()
						time.Sleep(time.Duration(r.random.Int64N(int64(2 * absence))))
					}
					r.converge()
				}
			})
		})
	}
}

// roster changes the servers of a cluster at random. Servers holds those that the operator intends.
type roster struct {
	*Cluster
	random  *rand.Rand
	added   int
	backups map[*Server]*memdisk.Disk
	removed []*Server
}

func (r *roster) step() {
	s := r.Servers[r.random.IntN(len(r.Servers))]
	action := []string{"add", "stop", "stop", "start", "replace", "restore", "wipe", "start removed"}[r.random.IntN(8)]
	switch {
	case action == "add" && len(r.Servers) < 5:
		r.add()
	case action == "start" && !s.Runs():
		s.Start()
	case action == "start removed" && len(r.removed) > 0 && !r.removed[0].Runs():
		r.removed[0].Start()
	case action == "add", strings.HasPrefix(action, "start"), !r.canLose(s):
		return
	case action == "stop":
		s.Crash(true)
		r.backups[s] = s.disk.Crash(true)
	case action == "replace":
		s.Crash(true)
		time.Sleep(10 * time.Second)
		Call(r.Cluster, r.API.RemoveServer, &forestallpb.RemoveServerRequest{Id: r.currentID(s), Reason: "the test"})
		r.Servers, r.removed = slices.DeleteFunc(r.Servers, func(x *Server) bool { return x == s }), append(r.removed, s)
		r.t.Cleanup(func() { _ = s.Stop() })
		r.add()
	case action == "restore" && r.backups[s] != nil, action == "wipe":
		s.Crash(true)
		time.Sleep(10 * time.Second) // the others have a leader again
		if s.wipe(); action == "restore" {
			s.disk = r.backups[s]
		}
		delete(r.backups, s)
		s.Start()
	default:
		return
	}
	r.t.Logf("%s: %s %s", time.Now().Format(time.TimeOnly), action, s.ID)
	time.Sleep(10 * time.Second)
}

func (r *roster) add() {
	r.added++
	r.enroll(forestall.ServerID(fmt.Sprint("t", r.added)))
}

// currentID returns the ID under which s is a member, or "".
func (r *roster) currentID(s *Server) string {
	for _, m := range Call(r.Cluster, r.API.ListServers, &forestallpb.ListServersRequest{}).GetServers() {
		if base, _, _ := strings.Cut(m.GetId(), "."); base == string(s.ID) {
			return m.GetId()
		}
	}
	return ""
}

// canLose reports whether s is a member without which the others have a quorum.
func (r *roster) canLose(s *Server) bool {
	id, voters, left := r.currentID(s), 0, 0
	for _, m := range Call(r.Cluster, r.API.ListServers, &forestallpb.ListServersRequest{}).GetServers() {
		if m.GetVoter() {
			if voters++; m.GetHealthy() && m.GetId() != id {
				left++
			}
		}
	}
	return id != "" && left > voters/2
}

// converge checks that the alerts name the stopped servers, and that all vote once they run.
func (r *roster) converge() {
	var stopped, want []string
	for _, s := range r.Servers {
		if want = append(want, string(s.ID)+"*"); !s.Runs() {
			stopped = append(stopped, r.currentID(s))
		}
	}
	slices.Sort(stopped)
	r.Until(3*time.Minute, fmt.Sprint("alerts about ", stopped), func() bool { return slices.Equal(absentServers(r.Cluster), stopped) })
	for _, s := range r.Servers {
		if !s.Runs() {
			s.Start()
		}
	}
	slices.Sort(want)
	r.Until(3*time.Minute, fmt.Sprint("the voters ", want), func() bool {
		got := members(r.Cluster)
		for i, m := range got {
			if base, _, rejoined := strings.Cut(m, "."); rejoined && strings.HasSuffix(m, "*") {
				got[i] = base + "*"
			}
		}
		return slices.Equal(got, want) && absentServers(r.Cluster) == nil && r.Agreed()
	})
}

func TestServerRejoinsEachTimeItLosesItsDataDirectory(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := serversOnly(t, Config{})
		s := c.Server("s1")
		for _, id := range []string{"s1.2*", "s1.3*"} {
			s.Crash(true)
			s.wipe()
			c.must(os.RemoveAll(s.cfg.DataDir))
			s.Start()
			c.awaitMembers(id, "s2*", "s3*")
		}
		// After the loss of all servers, they form a new cluster with the keys that they have.
		for _, s := range c.Servers {
			s.Crash(true)
			s.wipe()
			c.must(os.RemoveAll(s.cfg.DataDir))
		}
		c.mu.Lock()
		clear(c.leaders)
		c.mu.Unlock()
		for _, s := range c.Servers {
			s.Start()
		}
		c.awaitMembers("s1.3*", "s2*", "s3*")
	})
}

func TestClientPrefersAServerThatHasALeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := serversOnly(t, Config{})
		for _, other := range []string{"s2", "s3"} {
			c.Net.Cut("s1", other)
			c.Net.Cut(other, "s1")
		}
		time.Sleep(20 * time.Second)
		for range 6 {
			if r := Call(c, c.API.GetStatus, &forestallpb.GetStatusRequest{}); r.GetLeader() == "" {
				t.Errorf("the status is that of %s, which has no leader", r.GetServer())
			}
		}
	})
}

// Gossip is alive, and heartbeats succeed, because neither needs the disk.
func TestVoterThatStoresNoEntriesPutsTheQuorumAtRisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := serversOnly(t, Config{})
		atRisk := func() bool { return Call(c, c.API.GetStatus, &forestallpb.GetStatusRequest{}).GetQuorumAtRisk() }
		time.Sleep(time.Minute)
		if atRisk() {
			t.Error("an idle cluster is at risk")
		}
		follower := c.Servers[slices.IndexFunc(c.Servers, func(s *Server) bool { return s != c.Leader() })]
		resume := follower.disk.Hang()
		c.Token("server", "")
		c.Until(10*time.Second, "the risk", atRisk)
		resume()
		c.Until(20*time.Second, "the end of the risk", func() bool { return !atRisk() })
	})
}

func TestCloneDoesNotTakeOverWhileItsOriginalRestarts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := serversOnly(t, Config{})
		original := c.Servers[slices.IndexFunc(c.Servers, func(s *Server) bool { return s != c.Leader() })]
		time.Sleep(time.Minute) // for its gossip cache
		c.must(original.Stop())
		clone := c.Server("clone")
		c.Servers = c.Servers[:3]
		t.Cleanup(func() { _ = clone.Stop() })
		clone.cfg.ID, clone.cfg.TLSDir = original.ID, original.cfg.TLSDir
		clone.disk, original.disk = original.disk.Crash(true), original.disk.Crash(true)
		c.must(os.CopyFS(clone.cfg.DataDir, os.DirFS(original.cfg.DataDir)))
		original.Start()
		time.Sleep(20 * time.Second)
		c.Net.Cut("clone", string(original.ID)) // it would exit if it found its original
		clone.Start()
		time.Sleep(5 * time.Second)
		c.Net.Heal("clone", string(original.ID))
		c.Until(2*time.Minute, "the alert", func() bool {
			return slices.ContainsFunc(c.State().Alerts(), func(a forestall.Alert) bool { return a.Name == "DuplicateServer" })
		})
		c.must(original.Stop())
		time.Sleep(30 * time.Second)
		original.Start()
		time.Sleep(20 * time.Second)
		if clone.State().Index() != 0 || !c.Agreed() {
			t.Error("the clone has replaced its original")
		}
	})
}

func TestForwardedWriteDoesNotWaitForAReplacedLeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := serversOnly(t, Config{})
		leader := c.Leader()
		followers := slices.DeleteFunc(c.addresses(), func(a string) bool { return a == leader.cfg.Listen })
		c.must(c.API.Close())
		c.dialOnly(followers)
		for range 2 * len(c.Servers) { // each follower opens its connection
			c.Token("server", "")
		}
		c.Net.Isolate(string(leader.ID))
		var calls sync.WaitGroup
		for i := range followers {
			calls.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
				defer cancel()
				e := &forestallpb.Environment{Id: fmt.Sprint("e", i), FailureDomain: []string{"x"}}
				if _, err := c.API.ApplyEnvironment(ctx, &forestallpb.ApplyEnvironmentRequest{Environment: e, RequestId: e.GetId()}); err != nil {
					t.Errorf("write %d: %v", i, err)
				}
			})
		}
		calls.Wait()
	})
}
