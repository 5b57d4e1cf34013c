package bubble

import (
	"bytes"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	pb "github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server"
)

func securityStatus(c *Cluster) *pb.GetSecurityStatusResponse {
	return Call(c, c.API.Security.GetSecurityStatus, &pb.GetSecurityStatusRequest{})
}

func fileOf(c *Cluster, path ...string) []byte {
	data, err := os.ReadFile(c.path(path...))
	c.must(err)
	return data
}

func TestOfflineAgentAndUserReconnectAfterTwoCARotations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := upWithWrites(t)
		placed(c, database("db"))
		newUser(c, "ann", forestall.RoleBinding{Role: "operator", Groups: []string{"db", "a*"}})
		unusedToken, offline, epoch := c.Token("agent", "west"), c.On("west-2"), c.Group("db").Epoch
		c.must(server.IssueAdmin(c.Servers[0].cfg, c.path("unregistered"))) // as a removed server could
		unregistered := withCertificate(c, "unregistered")
		Call(c, unregistered.ListGroups, &pb.ListGroupsRequest{})
		c.must(offline.Stop())
		for range 2 {
			before := securityStatus(c)
			Call(c, c.API.Security.RotateKeys, &pb.RotateKeysRequest{Ca: true, Gossip: true})
			c.Until(time.Minute, "the rotation", func() bool { return securityStatus(c).GetRotation() == "" })
			after := securityStatus(c)
			if strings.Contains(after.GetCaBundle(), before.GetCaBundle()) || after.GetGossipKeyId() == before.GetGossipKeyId() || !slices.Equal(after.GetOutdatedNodes(), []string{"west-2"}) {
				t.Fatalf("before: %v\nafter: %v", before, after)
			}
		}
		wantDenied(c, unregistered.ListGroups, &pb.ListGroupsRequest{})
		if _, err := Try(c, withCertificate(c, "unregistered").ListGroups, &pb.ListGroupsRequest{}); err == nil {
			t.Error("the retired CA can still create access")
		}
		Call(c, withCertificate(c, "ann", c.cfg.Name).GetGroup, &pb.GetGroupRequest{Id: "db"})
		if n := len(tlsx.Fingerprints(fileOf(c, "east-1", "workload", "ca.crt"))); n != 3 {
			t.Errorf("%d CAs verify workloads while a node with the first one is offline", n)
		}

		c.must(c.On("west-1").Stop())
		c.On("west-1").Start() // its configuration still has a token of the first CA
		offline.Start()
		c.Agent("west-3", unusedToken).Start()
		c.Until(2*time.Minute, "all agents in gossip", func() bool {
			nodes := Call(c, c.API.ListNodes, &pb.ListNodesRequest{}).GetNodes()
			return len(nodes) == 5 && len(securityStatus(c).GetOutdatedNodes()) == 0 && !slices.ContainsFunc(nodes, func(n *pb.Node) bool { return !n.GetAlive() || !n.GetConnected() })
		})
		for _, name := range []string{"ca.crt", "gossip.key"} {
			if !bytes.Equal(fileOf(c, "west-2", "tls", name), fileOf(c, "trust", "s1", name)) {
				t.Errorf("the returned agent has an old %s", name)
			}
		}
		if got := c.Group("db").Epoch; got != epoch {
			t.Errorf("the writer's epoch changed from %d to %d", epoch, got)
		}
	})
}

func TestKeyRotationResumesAfterCrashInEachStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		removeFollower(c)
		exposed := func() bool {
			return strings.Contains(strings.Join(securityStatus(c).GetWarnings(), " "), "removed servers")
		}
		Call(c, c.API.Security.RotateKeys, &pb.RotateKeysRequest{Ca: true, Gossip: true, Grace: durationpb.New(time.Hour)})
		time.Sleep(15 * time.Second)
		if s := securityStatus(c); !exposed() || len(tlsx.Fingerprints([]byte(s.GetCaBundle()))) != 2 {
			t.Fatalf("during the grace period: %v", s)
		}
		Call(c, c.API.Security.RotateKeys, &pb.RotateKeysRequest{Ca: true, Gossip: true})
		for _, step := range []string{"distribute", "switch", "retire", ""} {
			for _, s := range c.Servers {
				s.Crash(false)
				s.Start()
			}
			c.Until(time.Minute, "the end of step "+step, func() bool {
				s, err := Try(c, c.API.Security.GetSecurityStatus, &pb.GetSecurityStatusRequest{})
				return err == nil && c.Leader() != nil && c.Connected() == 4 && (s.GetRotation() != step || step == "")
			})
		}
		c.Until(time.Minute, "the rotation", func() bool { return securityStatus(c).GetRotation() == "" && !exposed() })

		token, servers := c.Token("server", ""), c.addresses()
		s := c.Server("s4")
		s.cfg.JoinToken, s.cfg.Servers, s.cfg.BootstrapExpect = token, servers, 0
		c.must(server.Join(t.Context(), s.cfg, c.dialing("s4")...))
		s.Start()
		c.Until(time.Minute, "the new server", func() bool { return s.State().ClusterID() != "" })
	})
}

// Its router would reject the databases' new certificates.
func TestCARotationWaitsForANodeThatOnlyTheServersCannotReach(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		between := func(change func(from, to string)) {
			for _, s := range c.Servers {
				change("west-2", string(s.ID))
				change(string(s.ID), "west-2")
			}
		}
		between(c.Net.Cut)
		time.Sleep(30 * time.Second)
		Call(c, c.API.Security.RotateKeys, &pb.RotateKeysRequest{Ca: true})
		time.Sleep(30 * time.Second)
		if status := securityStatus(c); !strings.Contains(status.String(), "the agent on west-2") {
			t.Fatalf("the rotation does not wait: %v", status)
		}
		between(c.Net.Heal)
		c.Until(time.Minute, "the rotation", func() bool { return securityStatus(c).GetRotation() == "" })
	})
}

func TestTLSChangeIsRefusedWhileAMembersAgentIsDisconnected(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		spec := database("db")
		spec.Driver, spec.Process, spec.Probes, spec.Postgres = "postgres", nil, nil, &forestall.PostgresSpec{PasswordFile: missingFile, TLS: "disable"}
		id := placed(c, spec)
		primary, _ := c.State().Resource(id)
		c.must(c.On(primary.Node).Stop())
		time.Sleep(time.Second)
		spec.Postgres.TLS = forestall.TLSIssued
		_, err := Try(c, c.API.ApplyGroup, &pb.ApplyGroupRequest{Spec: mustOpen(convert.Message(spec, &pb.GroupSpec{}))})
		if !errors.Is(err, forestall.ErrRefused) || !strings.Contains(err.Error(), string(primary.Node)) {
			t.Errorf("got %v", err)
		}
	})
}

func TestAgentReplacesDamagedWorkloadFiles(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		time.Sleep(10 * time.Second)
		w := tlsx.WorkloadIn(c.path("east-1"))
		for _, file := range []string{w.PairFile(), w.CAFile()} {
			c.must(os.Truncate(file, 0))
			c.Until(15*time.Second, "a new "+file, func() bool { return len(mustOpen(os.ReadFile(file))) > 0 })
		}
	})
}
