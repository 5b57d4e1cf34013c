package monitoring

import (
	"context"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/install/diagnose"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/internal/membership"
	"github.com/forestall/forestall/server/internal/peers"
	"github.com/forestall/forestall/server/internal/replica"
)

const (
	parallelChecks = 128
	callTimeout    = 2 * time.Second
	// checkBudget is the time after which no further node is checked.
	checkBudget = 2 * time.Second

	noLeaderRemedy = "start a majority of the servers; see docs/troubleshooting.md"
)

// ListChecks runs the checks once for all concurrent callers with the same access. A limited role gets
// only those of its groups, and only an admin those of the API tokens.
func (s *Service) ListChecks(ctx context.Context, _ *forestallpb.ListChecksRequest) (*forestallpb.ListChecksResponse, error) {
	var results []diagnose.Result
	if caller := rpc.CallerOf(ctx); caller.Limited(rpc.Viewer) {
		results = s.checkOwnGroups(caller)
	} else {
		admin := caller.May(rpc.Admin) && !caller.Limited(rpc.Admin)
		shared, _, _ := s.checking.Do(fmt.Sprint("checks ", admin), func() (any, error) { return s.checkCluster(context.WithoutCancel(ctx), admin), nil })
		results = shared.([]diagnose.Result)
	}
	checks, err := convert.Messages(results, func() *forestallpb.CheckResult { return new(forestallpb.CheckResult) })
	return &forestallpb.ListChecksResponse{Checks: checks}, err
}

// clusterCheck is one run of the checks.
type clusterCheck struct {
	*Service
	report  diagnose.Report
	self    string
	members map[string]gossip.Member
	tasks   errgroup.Group
}

func (s *Service) checkOwnGroups(caller rpc.Caller) []diagnose.Result {
	c, state := &clusterCheck{Service: s}, s.Raft.State()
	if leader, _ := s.Raft.Leader(); leader != s.ID {
		return []diagnose.Result{{Check: "quorum", Status: diagnose.Failed, Subject: "cluster", Detail: "there is no leader, so the groups were not checked", Remedy: noLeaderRemedy}}
	}
	sees := func(id forestall.GroupID) bool { return id != "" && caller.Sees(state, id) }
	c.checkGroups(state, sees)
	c.checkAlerts(state, sees)
	return c.report.Results("your groups")
}

// checkProduction runs the checks of the production checklist that need no network. They only warn.
func (c *clusterCheck) checkProduction(admin bool) {
	state, all := c.Raft.State(), func(forestall.GroupID) bool { return true }
	c.checkGroups(state, all)
	c.checkAlerts(state, all)
	c.checkHolds(state)
	c.checkSnapshot(state)
	c.checkReceivers(state)
	c.checkScrapes()
	if admin {
		for t := range state.Tokens() {
			c.checkToken(t)
		}
	}
}

func (s *Service) checkCluster(ctx context.Context, admin bool) []diagnose.Result {
	c := &clusterCheck{Service: s, report: diagnose.Report{Dial: s.Peers.Dial}, self: "server " + string(s.ID), members: map[string]gossip.Member{}}
	c.tasks.SetLimit(parallelChecks)
	for _, m := range s.Gossip.Members() {
		c.members[m.Name] = m
	}
	servers := s.Raft.Servers()
	reached := make([]bool, len(servers))
	for i, server := range servers {
		c.tasks.Go(func() error { reached[i] = c.checkServer(ctx, server); return nil })
		c.checkGossip(ctx, "server "+string(server.ID), peers.ServerName(server.ID))
	}
	if leader, _ := s.Raft.Leader(); leader == s.ID {
		c.tasks.Go(func() error { c.checkProduction(admin); return nil })
		c.checkNodes(ctx)
		c.checkDates(time.Now())
	} else {
		c.report.Problem(diagnose.Failed, "quorum", c.self, "there is no leader, so the nodes were not checked", noLeaderRemedy)
	}
	_ = c.tasks.Wait() // the tasks add their errors to the report
	var voters []diagnose.Voter
	for i, server := range servers {
		if server.WriteError != "" {
			c.report.Problem(diagnose.Failed, "disk", "server "+string(server.ID), "it cannot write its Raft log: "+server.WriteError, replica.WriteErrorRemedy)
		}
		if server.Voter {
			voters = append(voters, c.voter(server, reached[i]))
		} else if !reached[i] {
			c.report.Problem(diagnose.Warning, "quorum", "server "+string(server.ID), "the server is absent, and has no vote",
				"start it, or if it is permanently lost, run forestall server remove "+string(server.ID))
		} else {
			c.report.Problem(diagnose.Warning, "quorum", "server "+string(server.ID), "the server does not vote yet", "wait until it has been caught up for 10 s")
		}
	}
	if len(voters) > 0 {
		c.report.Quorum(voters)
	}
	return c.report.Results("cluster")
}

// voter locates a server by its configuration, or else by an agent on the same host.
func (c *clusterCheck) voter(server consensus.Server, alive bool) diagnose.Voter {
	v := diagnose.Voter{ID: string(server.ID), Host: peers.Host(server.Address), Alive: alive}
	if domain := c.members[peers.ServerName(server.ID)].Tags[peers.TagDomain]; domain != "" {
		v.Domain = strings.Split(domain, "/")
		return v
	}
	state := c.Raft.State()
	for n := range state.Nodes() {
		if e, ok := state.Environment(n.Environment); ok && n.Address == v.Host {
			v.Domain = e.FailureDomain
		}
	}
	return v
}

func (c *clusterCheck) checkServer(ctx context.Context, server consensus.Server) bool {
	subject := "server " + string(server.ID)
	if !c.report.Port(ctx, subject, "API", server.Address, c.self) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var remote peer.Peer
	var status *forestallpb.GetStatusResponse
	asked := time.Now()
	fresh := c.Peers.Fresh(c.Identity.Credentials()) // shows the current certificate
	defer fresh.Close()
	conn, err := fresh.Conn(server.Address)
	if err == nil {
		status, err = forestallpb.NewControlPlaneClient(conn).GetStatus(ctx, &forestallpb.GetStatusRequest{Consistency: consensus.Stale}, grpc.Peer(&remote))
	}
	if err != nil {
		c.report.Problem(diagnose.Failed, "service", subject, "the port is open, but a call failed: "+err.Error(), "run forestall doctor on that host")
		return false
	}
	if status.GetServer() != string(server.ID) {
		c.report.Problem(diagnose.Failed, "service", subject, fmt.Sprintf("server %s responds at its address %s", status.GetServer(), server.Address), "start it, and check join in its configuration")
		return false
	}
	c.report.Clock(subject, c.self, membership.CertainOffset(asked, status.GetAt().AsTime(), time.Now()))
	if info, ok := remote.AuthInfo.(credentials.TLSInfo); ok && len(info.State.PeerCertificates) > 0 {
		leaf := info.State.PeerCertificates[0]
		c.report.Certificate(subject, leaf.NotBefore, leaf.NotAfter, diagnose.RenewServer)
	}
	return true
}

func (c *clusterCheck) checkGossip(ctx context.Context, subject, name string) {
	const remedy = "set gossip in its configuration, and allow that port over TCP and UDP in both directions"
	c.tasks.Go(func() error {
		switch m, known := c.members[name]; {
		case !known:
			c.report.Problem(diagnose.Warning, "ports", subject, "it has not joined gossip", remedy)
		case !c.report.Port(ctx, subject, "gossip", m.Address, c.self):
		case m.Status != gossip.Alive:
			c.report.Problem(diagnose.Failed, "ports", subject, "gossip reports it as failed", remedy)
		case c.Gossip.Ping(m) != nil:
			c.report.Problem(diagnose.Warning, "ports", subject, c.self+" reaches the gossip port "+m.Address+" over TCP, but not over UDP", "allow the gossip ports over UDP in both directions")
		}
		return nil
	})
}

func (c *clusterCheck) checkNodes(ctx context.Context) {
	state := c.Raft.State()
	var nodes []forestall.Node // the connected ones, by ID
	for n := range state.Nodes() {
		subject := "node " + string(n.ID)
		c.checkFencing(subject, n.ID)
		c.checkWatchdogPresent(state, n.ID)
		offset, connected := c.Agents.ClockOffset(n.ID)
		if !connected {
			c.report.Problem(diagnose.Failed, "service", subject, "the agent is not connected", "run forestall doctor on that host, or remove the node")
			continue
		}
		c.report.Clock(subject, c.self, offset)
		if _, asRoot := c.Agents.SecurityOf(n.ID); asRoot {
			c.report.Advise("allow-lists", "node", string(n.ID), "workloads run as root by default", "set workload_user in /etc/forestall/agent.yaml, then run: systemctl restart forestall-agent")
		}
		nodes = append(nodes, n)
	}
	began, skipped := time.Now(), 0
	for i, n := range nodes {
		subject := "node " + string(n.ID)
		if time.Since(began) > checkBudget {
			skipped++
			continue
		}
		c.checkGossip(ctx, subject, peers.AgentName(n.ID))
		c.tasks.Go(func() error {
			if c.checkPeerPort(ctx, subject, n) {
				c.checkAgent(ctx, n, peersOf(state, nodes, i))
			}
			return nil
		})
	}
	if skipped > 0 {
		c.report.Problem(diagnose.Warning, "ports", "cluster", fmt.Sprintf("there was no time to check the ports of %d nodes", skipped), "fix the unreachable ports and repeat the check")
	}
}

// checkPeerPort only warns, because a firewall may admit agents but not servers.
func (c *clusterCheck) checkPeerPort(ctx context.Context, subject string, n forestall.Node) bool {
	const effect = "; primaries stop during a server outage unless agents reach each other"
	if n.Peer == "" {
		c.report.Problem(diagnose.Warning, "ports", subject, "the agent has no peer port"+effect, "set peer in its configuration to a free port")
		return false
	}
	leaf, err := c.report.Handshake(ctx, n.Peer, c.Identity.AgentConfig(string(n.ID), n.Key, "h2"))
	if err != nil {
		c.report.Problem(diagnose.Warning, "ports", subject, fmt.Sprintf("%s cannot use the peer port: %v%s", c.self, err, effect), "allow "+n.Peer+" in the firewall, and check the node's address")
		return false
	}
	c.report.Pass("ports")
	c.report.Certificate(subject, leaf.NotBefore, leaf.NotAfter, diagnose.RenewAgent)
	return true
}
