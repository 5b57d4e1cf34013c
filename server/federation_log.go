package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/internal/federation/wan"
	"github.com/forestall/forestall/server/internal/replica"
)

// crossSiteTerms is added to the terms in the operation IDs of the federation log. Agents
// remember tasks by ID, so a transferred group must not repeat one.
const crossSiteTerms = 1_000_000

// openLog opens the Server that runs the federation log. It has no port, CA or webhooks.
func (f *federation) openLog(record fsm.Federation, self wan.Member, pool *gossip.Gossip) (_ *Server, err error) {
	s := &Server{
		cfg: DefaultConfig(), log: f.local.log.With("log", sites.LogName), registry: prometheus.NewRegistry(),
		identity: f.local.identity, peers: f.local.peers, gossip: pool, federation: f, crossSite: true,
	}
	s.cfg.ID = forestall.ServerID(self.ID())
	s.replica, err = replica.New(replica.Config{
		ID: s.cfg.ID, CrossSite: f.state, Peers: f.local.peers, Registry: s.registry, Log: s.log,
		Servers: func() []string { return nil },
		Alive: func(id forestall.ServerID) bool {
			return slices.ContainsFunc(f.alive(), func(m wan.Member) bool { return m.ID() == string(id) })
		},
		Applied: func(events []forestall.Event) {
			f.local.auditEvents(events)
			notify(f.logChanged)
		},
	})
	if err != nil {
		return nil, err
	}
	s.node = s.replica.Raft
	rc := f.raftConfig(self.ID(), s.replica.OnApply)
	rc.Stream, rc.Locate = f.network.Raft(generationOf(record), self), locateInPool(pool)
	if err = s.replica.Open(rc); err != nil {
		return nil, errors.Join(err, rc.Stream.Close())
	}
	started, err := s.node.HasState()
	if err == nil && !started && record.Seed == self.ID() && record.Synced == 0 {
		err = s.node.Bootstrap([]consensus.Server{{ID: rc.ID, Address: self.String()}})
	}
	if err != nil {
		return nil, errors.Join(err, s.node.Close())
	}
	return s, nil
}

// crossSiteAPI returns the API of the federation log. The servers of all datacenters may
// forward calls to it, but a witness may not.
func (s *Server) crossSiteAPI() *grpc.Server {
	api, _ := rpc.New(rpc.Config{Backend: s.api(), Log: s.log, Metrics: s.registry, Identify: func(ctx context.Context) (rpc.Caller, bool) {
		d := s.federation.record().Datacenter(wan.Caller(ctx))
		return rpc.Caller{Name: wan.Caller(ctx), Role: rpc.RoleServer}, d != nil && !d.Witness
	}})
	return api
}

// leadFederation is one leadership of the federation log.
func (s *Server) leadFederation(ctx context.Context, term uint64) error {
	local := s.federation.local
	for s.node.State().ClusterID() == "" {
		// Only the first generation and a rebuilt one begin with an empty log.
		r, founder := s.federation.record(), local.node.State().Cluster()
		err := s.node.Commit(ctx, fsm.ActorLeader,
			fsm.InitCluster{ID: sites.LogName, LeaseTTL: founder.LeaseTTL, Rules: founder.Rules},
			fsm.PutFederation{Federation: fsm.Federation{ID: r.ID, Datacenters: r.Datacenters, Log: true, Rebuilding: r.Generation > 1}})
		if err != nil && !backoff.Sleep(ctx, time.Second) {
			return nil
		}
	}
	if local.cfg.Witness {
		s.passLeadership(ctx)
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { s.keepVoters(ctx) })
	running.Go(func() { s.followDemand(ctx) })
	running.Go(func() { s.evacuate(ctx) })
	running.Go(func() { s.raiseLogVersion(ctx) })
	return s.replica.Lead(ctx, crossSiteTerms+term, replica.Duties{
		Cluster: sites.LogName, CA: func() []byte { return local.keys().Bundle() }, StillDelegated: s.federation.stillDelegated,
	})
}

// keepVoters maintains the member list of the federation log until ctx ends.
func (s *Server) keepVoters(ctx context.Context) {
	for backoff.Sleep(ctx, 500*time.Millisecond) {
		if err := s.adjustMembers(ctx); err != nil && ctx.Err() == nil {
			s.log.Warn("the members of the federation log were not updated", "err", err)
		}
	}
}

// adjustMembers adds new servers, and makes at most one other change.
func (s *Server) adjustMembers(ctx context.Context) error {
	record, own := s.node.State().Federation(), s.federation.record()
	staying := func(m wan.Member) bool {
		d := record.Datacenter(m.Datacenter)
		return d != nil && !d.Leaving && slices.Contains(d.Servers, m.Address)
	}
	current := map[string]string{} // Raft ID by address
	for _, found := range s.federation.pool() {
		if m := wan.ParseMember(found.Tags[tagMember]); staying(m) && !found.Ambiguous && found.Tags[tagGeneration] == fmt.Sprint(own.Generation) && found.Tags[tagSeed] == own.Seed {
			current[m.Address] = m.ID()
			if err := s.node.AddServer(ctx, forestall.ServerID(m.ID()), m.String()); err != nil {
				return err
			}
		}
	}
	members := s.node.Servers()
	var servers []sites.Server
	for _, member := range members {
		m := wan.ParseMember(member.Address)
		healthy := member.Contact >= 0 && member.Contact < 3*time.Second && s.node.CaughtUp(member.ID) && member.WriteError == ""
		// A server that has moved is listed at its previous address until its datacenter publishes the new one.
		listed := staying(m) || member.Previous != "" && staying(wan.ParseMember(member.Previous))
		if replaced := !healthy && current[m.Address] != "" && current[m.Address] != m.ID(); replaced || !listed {
			// Other removals and promotions can provide the quorum that this one lacks.
			if err := s.node.RemoveServer(ctx, member.ID); !errors.Is(err, forestall.ErrRefused) {
				return err
			}
		}
		d := record.Datacenter(m.Datacenter)
		servers = append(servers, sites.Server{Site: m.Datacenter, Witness: d != nil && d.Witness, Voter: member.Voter, Healthy: healthy, Leader: member.Leader})
	}
	if i := sites.NextVote(servers); i >= 0 {
		return s.node.SetVoter(ctx, members[i], !members[i].Voter)
	}
	for i, d := range record.Datacenters {
		if d.Leaving && !slices.ContainsFunc(servers, func(s sites.Server) bool { return s.Site == d.Name }) {
			record = record.Clone()
			record.Datacenters = slices.Delete(record.Datacenters, i, i+1)
			delete(record.Received, d.Name)
			return s.node.Commit(ctx, fsm.ActorLeader, fsm.PutFederation{Federation: record, Message: d.Name + " left the federation"})
		}
	}
	if automatic := sites.SurvivesSiteLoss(servers); automatic != record.Automatic {
		record.Automatic = automatic
		return s.node.Commit(ctx, fsm.ActorLeader, fsm.PutFederation{Federation: record, Message: "cross-site failover is now " + failoverMode(automatic)})
	}
	return nil
}

func failoverMode(automatic bool) string {
	if automatic {
		return "automatic"
	}
	return "manual"
}
