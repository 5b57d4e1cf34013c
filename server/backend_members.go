package server

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/peers"
	"github.com/forestall/forestall/server/scheduler"
)

// RemoveNode removes a node. Its agent counts as gone if it is neither in gossip nor
// connected. If other nodes still see signs that the host is running, an operator must
// declare it lost.
func (b backend) RemoveNode(ctx context.Context, w rpc.Write, r rpc.Removal) error {
	s, err := b.node.Read(ctx, consensus.Default)
	if err != nil {
		return err
	}
	now := time.Now().UTC()
	gone := !b.replica.Agents.Connected(r.Node) && !b.gossip.Alive(peers.AgentName(r.Node))
	if signs := lives(s, b.replica.Evidence.View(s, now), r.Node, now); gone && len(signs) > 0 {
		if !r.Lost {
			return b.node.Refuse(ctx, w, fmt.Errorf("remove node %s: %w: guard host: its agent is not reporting, but %s; stop the host first, or declare it lost: forestall node remove %s --lost",
				r.Node, forestall.ErrRefused, strings.Join(signs, "; "), r.Node))
		}
		b.log.Warn("removing a node that an operator declared lost", "node", r.Node, "reason", strings.Join(signs, "; "), "peer", w.Caller.Name)
	}
	_, err = b.node.Change(ctx, w, fsm.DeleteNode{ID: r.Node, Gone: gone})
	return err
}

// lives is what speaks for a node's host being there although its agent is
// silent: probes of its resources pass from elsewhere, or routes send them work.
func lives(s fsm.State, v scheduler.View, node forestall.NodeID, now time.Time) []string {
	var out []string
	for r := range s.Resources() {
		if r.Node != node {
			continue
		}
		if seen := v.Seen[r.ID]; now.Sub(seen.At) <= evidence.TTL {
			for _, from := range seen.PassingFrom {
				if from != node {
					out = append(out, fmt.Sprintf("probes of %s pass from %s", r.ID, from))
				}
			}
		}
		g, _ := s.Group(r.Group)
		for _, e := range g.Route.Endpoints {
			if e.Resource == r.ID && e.Weight > 0 {
				out = append(out, fmt.Sprintf("%s receives %d%% of the traffic of %s", r.ID, e.Weight, r.Group))
			}
		}
	}
	return out
}

// RemoveServer removes a server and its join record, so that it is not added again
// while it is still running. It needs a new token to rejoin.
func (b backend) RemoveServer(ctx context.Context, w rpc.Write, id forestall.ServerID) error {
	if w.ValidateOnly {
		return nil
	}
	var forget []fsm.Command
	for t := range b.node.State().Tokens() {
		if joined(t, id) {
			forget = append(forget, fsm.DeleteToken{ID: t.ID})
		}
	}
	if len(forget) > 0 {
		if _, err := b.node.Change(ctx, w, forget...); err != nil {
			return err
		}
	}
	return b.removeAndRevoke(ctx, w, id)
}

func (b backend) TransferLeadership(ctx context.Context, w rpc.Write, to forestall.ServerID) (forestall.ServerID, error) {
	if to == b.cfg.ID {
		return to, nil // it leads already
	}
	if err := b.node.TransferLeadership(ctx, to); err != nil {
		return "", err
	}
	for {
		if id, _ := b.node.Leader(); id != "" && id != b.cfg.ID {
			return id, nil
		}
		select {
		case <-ctx.Done():
			return "", fmt.Errorf("leadership was transferred: %w: %w", forestall.ErrOutcomeUnknown, ctx.Err())
		case <-time.After(50 * time.Millisecond):
		}
	}
}
