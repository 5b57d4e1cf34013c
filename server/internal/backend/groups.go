package backend

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/spec/conf"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/keptfiles"
	"github.com/forestall/forestall/server/scheduler"
)

// ApplyGroup creates or updates a group, and returns the planner's next decision for it.
func (b *Backend) ApplyGroup(ctx context.Context, w rpc.Write, spec forestall.GroupSpec) (rpc.Applied, error) {
	warnings, err := b.checkNodes(b.raft.State(), spec, w.Strict)
	if err := cmp.Or(err, checkSpecChange(b.raft.State(), spec), b.checkTLSChange(b.raft.State(), spec), checkSecondPorts(b.raft.State(), spec)); err != nil {
		return rpc.Applied{}, b.raft.Refuse(ctx, w, err)
	}
	if err := b.checkExposure(ctx, b.raft.State(), spec); err != nil {
		return rpc.Applied{}, b.raft.Refuse(ctx, w, err)
	}
	warnings = append(warnings, adoptionWarnings(b.raft.State(), spec)...)
	if err := b.replica.Agents.CheckSharing(b.raft.State(), spec); err != nil {
		return rpc.Applied{}, b.raft.Refuse(ctx, w, err)
	}
	if b.cfg.CrossSite.Spans(spec) {
		out, err := b.cfg.CrossSite.ApplyGroup(ctx, w, spec)
		out.Warnings = append(warnings, out.Warnings...)
		return out, err
	}
	put := fsm.PutGroup{Spec: spec, IfIndex: w.Etag}
	s, err := b.raft.Read(ctx, consensus.Default)
	unchanged := err == nil && s.LeavesGroup(put)
	if !unchanged {
		s, err = b.raft.Change(ctx, w, put)
	}
	if err != nil {
		return rpc.Applied{}, err
	}
	g, _ := s.Group(spec.ID)
	out := rpc.Applied{Group: g, Departures: conf.Departures(spec), Warnings: append(warnings, s.LeaseWarnings(g)...), Unchanged: unchanged}
	if warning := keptfiles.Warning(spec, s.ResourcesOf(spec.ID), b.evidence.Observed); warning != "" {
		out.Warnings = append(out.Warnings, warning)
	}
	now := time.Now().UTC()
	out.Plan = scheduler.Decide(scheduler.NewSnapshot(s, b.evidence.ViewOf(s, spec.ID, now), g, now))
	return out, nil
}

// DeleteGroup deletes a group and its route. If the group has resources, the caller
// must choose whether to stop them or leave them running.
func (b *Backend) DeleteGroup(ctx context.Context, w rpc.Write, id forestall.GroupID, how forestall.Disposition) (rpc.Deleted, error) {
	s, err := b.raft.Read(ctx, consensus.Default)
	if err != nil {
		return rpc.Deleted{}, err
	}
	out := rpc.Deleted{Resources: s.ResourcesOf(id)}
	c := fsm.DeleteGroup{ID: id, IfIndex: w.Etag, Disposition: how}
	if how == forestall.HandBack || how == forestall.HandBackAlone {
		if err := b.checkAgentsConnected(s, id); err != nil {
			return rpc.Deleted{}, b.raft.Refuse(ctx, w, err)
		}
	}
	if how != forestall.Refuse && how != forestall.Release {
		c.Operation = operationID(w, rpc.Ask{Group: id, Kind: forestall.Deprovision})
	}
	after, err := b.raft.Change(ctx, w, c)
	if err != nil {
		return rpc.Deleted{}, err
	}
	if g, ok := after.Group(id); ok && g.Deleting {
		out.Operation, _ = after.Operation(g.Operation)
	}
	return out, nil
}

// checkAgentsConnected rejects the release of a group while one of its agents is disconnected.
// The release could not finish, and meanwhile a failed writer would have no failover.
func (b *Backend) checkAgentsConnected(s fsm.State, id forestall.GroupID) error {
	if g, ok := s.Group(id); !ok || g.Deleting {
		return nil
	}
	for _, r := range s.ResourcesOf(id) {
		if !b.replica.Agents.Connected(r.Node) {
			return fmt.Errorf("release group %s: %w: guard agents: the agent on %s, which runs %s (%s), is not connected; bring it back, or remove %s first: forestall group standby remove %s %s; or release the group without reverting Forestall's changes: forestall group release %s --as-is",
				id, forestall.ErrRefused, r.Node, r.ID, r.State(), r.ID, id, r.ID, id)
		}
	}
	return nil
}
