package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/gossip"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/alerting"
	"github.com/forestall/forestall/server/internal/backend"
	"github.com/forestall/forestall/server/internal/hardening"
	"github.com/forestall/forestall/server/internal/notify"
	"github.com/forestall/forestall/server/internal/replica"
	"github.com/forestall/forestall/server/internal/trust"
)

// lead runs the leader's work for one period of leadership of the local Raft log. ctx ends
// when the leadership does.
func (s *Server) lead(ctx context.Context, term uint64) error {
	if err := s.members.MayLead(); err != nil {
		return err
	}
	return s.replica.Lead(ctx, term, replica.Duties{
		Cluster: s.keys.Cluster(), LeaseTTL: s.cfg.LeaseTTL.D(), FenceDevices: s.cfg.fenceDevices(),
		Receivers: s.cfg.receivers(), Client: s.parts.Webhooks, Provider: s.parts.Provider,
		CA: s.keys.Bundle, Versions: s.members.Versions, StillDelegated: s.federation.StillDelegated,
		Begin: func() {
			for _, m := range s.gossip.Members() {
				s.onGossip(gossip.Event{Member: m})
			}
		},
		Health: func(h *alerting.ServerHealth) {
			state, now := s.node.State(), time.Now()
			h.Clocks, h.Alerts = s.members.CertainClockOffsets(), slices.Concat(s.members.Alerts(), s.replica.Agents.Alerts(), s.federation.Alerts(),
				s.approvals.Alerts(), notify.Alerts(state, now), trust.Alerts(state, now), hardening.Alerts(state), h.Alerts)
		},
		Run: s.manageDatacenter,
	})
}

// manageDatacenter is the leader's work on the datacenter's own servers, keys and gossip.
func (s *Server) manageDatacenter(ctx context.Context, term uint64) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.federation.Lead(ctx) })
	g.Go(func() error { return s.members.AdmitServers(ctx) })
	g.Go(func() error { s.members.InviteServers(ctx); return nil })
	g.Go(func() error { s.gate.InviteAgents(ctx, s.gossip); return nil })
	g.Go(func() error { s.gate.StoreLabels(ctx); return nil })
	g.Go(func() error { s.gate.StoreGenerations(ctx); return nil })
	g.Go(func() error { s.rotation.Drive(ctx); return nil })
	g.Go(func() error { s.secrets.Maintain(ctx); return nil })
	g.Go(func() error {
		ask := backend.New(s.replica, backend.Config{}).Inventories
		(&hardening.Leader{Raft: s.node, CrossSite: s.federation.State, Ask: ask, Log: s.log}).Run(ctx)
		return nil
	})
	g.Go(func() error { return s.members.WatchServers(ctx) })
	g.Go(func() error { s.monitoring.WatchCertificates(ctx, &s.replica.ServerCertificates); return nil })
	g.Go(func() error { s.notifier.Run(ctx); return nil })
	g.Go(func() error { s.recordLeader(ctx, term); return nil })
	return g.Wait()
}

// recordLeader writes the leader change to the log.
func (s *Server) recordLeader(ctx context.Context, term uint64) {
	lead := fsm.Request{ID: fmt.Sprintf("lead-%d", term), Actor: fsm.ActorLeader, Commands: []fsm.Command{fsm.TakeLead{Server: s.cfg.ID, Term: term}}}
	if res, err := s.node.Propose(ctx, lead); errors.Join(err, res.Err) != nil && ctx.Err() == nil {
		s.log.Warn("failed to record the leader change", "term", term, "err", errors.Join(err, res.Err))
	}
}

// onGossip records whether gossip lists an agent as alive. That is only a hint, not proof of a
// failure.
func (s *Server) onGossip(e gossip.Event) {
	if e.Member.Tags[gossip.TagRole] == tlsx.RoleAgent {
		s.replica.Evidence.Alive(forestall.NodeID(e.Member.Tags[gossip.TagID]), e.Member.Status == gossip.Alive && !e.Gone, time.Now().UTC())
	}
}
