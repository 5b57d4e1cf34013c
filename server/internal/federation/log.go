package federation

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/backend"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/internal/federation/wan"
	"github.com/forestall/forestall/server/internal/replica"
)

// crossSiteTerms is added to the terms in the operation IDs of the federation log. Agents
// remember tasks by ID, so a transferred group must not repeat one.
const crossSiteTerms = 1_000_000

// logReplica is this server's replica of the federation log.
type logReplica struct {
	*replica.Replica
	federation *Participant
	pool       *gossip.Gossip // the WAN pool
	backend    *backend.Backend
}

// openLog opens the federation log.
func (f *Participant) openLog(record fsm.Federation, self wan.Member, pool *gossip.Gossip) (_ *logReplica, err error) {
	s := &logReplica{federation: f, pool: pool}
	s.Replica, err = replica.New(replica.Config{
		ID: forestall.ServerID(self.ID()), CrossSite: f.State, Peers: f.local.Peers,
		Registry: prometheus.NewRegistry(), Log: f.local.Log.With("log", sites.LogName),
		Servers: func() []string { return nil },
		Alive: func(id forestall.ServerID) bool {
			return slices.ContainsFunc(f.alive(), func(m wan.Member) bool { return m.ID() == string(id) })
		},
		Applied: func(events []forestall.Event) {
			f.cfg.Audit(events)
			notify(f.logChanged)
		},
	})
	if err != nil {
		return nil, err
	}
	s.backend = backend.New(s.Replica, backend.Config{
		Members: noGossip{}, CrossSite: backend.NoCrossSite{},
		Revoked: func(rpc.Caller) bool { return false }, // the caller's datacenter checks credentials
	})
	rc := f.raftConfig(self.ID(), s.OnApply)
	rc.Stream, rc.Locate = f.network.Raft(generationOf(record), self), locateInPool(pool)
	if err = s.Open(rc); err != nil {
		return nil, errors.Join(err, rc.Stream.Close())
	}
	started, err := s.Raft.HasState()
	if err == nil && !started && record.Seed == self.ID() && record.Synced == 0 {
		err = s.Raft.Bootstrap([]consensus.Server{{ID: rc.ID, Address: self.String()}})
	}
	if err != nil {
		return nil, errors.Join(err, s.Raft.Close())
	}
	return s, nil
}

// leadFederation is one leadership of the federation log.
func (s *logReplica) leadFederation(ctx context.Context, term uint64) error {
	local := s.federation.local

	for s.Raft.State().ClusterID() == "" {
		// Only the first generation and a rebuilt one begin with an empty log.
		r, founder := s.federation.record(), local.Raft.State().Cluster()
		err := s.Raft.Commit(ctx, fsm.ActorLeader,
			fsm.InitCluster{ID: sites.LogName, LeaseTTL: founder.LeaseTTL, Rules: founder.Rules},
			fsm.PutFederation{Federation: fsm.Federation{ID: r.ID, Datacenters: r.Datacenters, Log: true, Rebuilding: r.Generation > 1}})
		if err != nil && !backoff.Sleep(ctx, time.Second) {
			return nil
		}
	}
	if s.federation.cfg.Witness {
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
	return s.Lead(ctx, crossSiteTerms+term, replica.Duties{
		Cluster: sites.LogName, CA: s.federation.cfg.CA, StillDelegated: s.federation.StillDelegated,
	})
}

// locateInPool returns consensus.Config.Locate for the federation log. Only authenticated
// servers take part in the WAN pool, and a Raft connection names the member that it is for.
func locateInPool(pool *gossip.Gossip) func(forestall.ServerID) string {
	return func(id forestall.ServerID) string {
		members := pool.Members()
		i := slices.IndexFunc(members, func(m gossip.Member) bool {
			return m.Status == gossip.Alive && !m.Ambiguous && wan.ParseMember(m.Tags[tagMember]).ID() == string(id)
		})
		if i < 0 {
			return ""
		}
		return members[i].Tags[tagMember]
	}
}
