package consensus

import (
	"context"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	autopilot "github.com/hashicorp/raft-autopilot"

	"github.com/forestall/forestall/api/forestall"
)

// Liveness reports whether servers are alive according to gossip. It is only a hint.
type Liveness interface {
	Alive(id forestall.ServerID) bool
}

// Defaults of the memberManager.
const (
	defaultMinVoters   = 3
	defaultStableAfter = 10 * time.Second
	defaultDeadAfter   = 10 * time.Minute
	maxTrailing        = 250 // entries by which a healthy server may lag
)

// memberManager decides on the leader which members vote, with raft-autopilot. A member becomes
// a voter once it has been healthy for StableAfter. A voter that neither gossip nor Raft reaches
// loses its vote when another member gains one, or after DeadAfter while more than MinVoters
// remain. No member is ever removed, so one that returns votes again.
type memberManager struct {
	autopilot.StablePromoter

	n     *Node
	pilot *autopilot.Autopilot

	mu      sync.Mutex // guards missing
	missing map[raft.ServerID]time.Time
}

var _ autopilot.ApplicationIntegration = (*memberManager)(nil)

func newMemberManager(n *Node) *memberManager {
	u := &memberManager{n: n, missing: map[raft.ServerID]time.Time{}}
	u.pilot = autopilot.New(n.raft, u, autopilot.WithLogger(newLogger(n.cfg.Log)), autopilot.WithPromoter(u))
	return u
}

func (u *memberManager) start(ctx context.Context) {
	u.mu.Lock()
	u.missing = map[raft.ServerID]time.Time{}
	u.mu.Unlock()
	if !u.n.cfg.ManualVoters {
		u.pilot.Start(ctx)
	}
}

// stop stops autopilot. It waits at most closeTimeout, because a hung disk can block a
// membership change.
func (u *memberManager) stop() {
	t := time.NewTimer(closeTimeout)
	defer t.Stop()
	select {
	case <-u.pilot.Stop():
	case <-t.C:
	}
}

// AutopilotConfig returns the configuration. Autopilot calls it on every pass.
func (u *memberManager) AutopilotConfig() *autopilot.Config {
	return &autopilot.Config{
		LastContactThreshold:    2 * u.n.timing.heartbeat,
		MaxTrailingLogs:         maxTrailing,
		MinQuorum:               uint(or(u.n.cfg.MinVoters, defaultMinVoters)),
		ServerStabilizationTime: or(u.n.cfg.StableAfter, defaultStableAfter),
	}
}

// KnownServers returns the Raft member list rather than the gossip members. Gossip is
// empty just after a start, and autopilot would treat unknown servers as failed.
func (u *memberManager) KnownServers() map[raft.ServerID]*autopilot.Server {
	out := map[raft.ServerID]*autopilot.Server{}
	now := time.Now()
	for _, s := range u.n.configuration().Servers {
		v := &autopilot.Server{
			ID: s.ID, Name: string(s.ID), Address: s.Address, RaftVersion: int(raft.ProtocolVersionMax),
			NodeType: autopilot.NodeVoter, NodeStatus: autopilot.NodeAlive, IsLeader: s.ID == raft.ServerID(u.n.cfg.ID),
		}
		if !v.IsLeader && u.dead(s.ID, now) {
			v.NodeStatus = autopilot.NodeFailed
		}
		out[s.ID] = v
	}
	return out
}

// dead reports whether neither gossip nor Raft has reached a server for DeadAfter.
func (u *memberManager) dead(id raft.ServerID, now time.Time) bool {
	c, heard := u.n.trans.contact(id)
	responding := heard && now.Sub(c.at) < 2*u.n.timing.heartbeat ||
		u.n.cfg.Liveness == nil || u.n.cfg.Liveness.Alive(forestall.ServerID(id))
	u.mu.Lock()
	defer u.mu.Unlock()
	if responding {
		delete(u.missing, id)
		return false
	}
	since, ok := u.missing[id]
	if !ok {
		u.missing[id], since = now, now
	}
	return now.Sub(since) >= or(u.n.cfg.DeadAfter, defaultDeadAfter)
}

// FetchServerStats returns statistics gathered from AppendEntries responses.
func (u *memberManager) FetchServerStats(_ context.Context, servers map[raft.ServerID]*autopilot.Server) map[raft.ServerID]*autopilot.ServerStats {
	lastTerm, _ := strconv.ParseUint(u.n.raft.Stats()["last_log_term"], 10, 64)
	current := u.n.raft.CurrentTerm()
	out := map[raft.ServerID]*autopilot.ServerStats{}
	for id := range servers {
		if id == raft.ServerID(u.n.cfg.ID) {
			out[id] = &autopilot.ServerStats{LastTerm: lastTerm, LastIndex: u.n.raft.LastIndex()}
			continue
		}
		c, ok := u.n.trans.contact(id)
		if !ok {
			continue
		}
		s := &autopilot.ServerStats{LastContact: time.Since(c.at), LastIndex: c.lastIndex}
		if c.term == current {
			s.LastTerm = lastTerm
		}
		out[id] = s
	}
	return out
}

// NotifyState does nothing. Servers and the metrics already expose this state.
func (*memberManager) NotifyState(*autopilot.State) {}

// CalculatePromotionsAndDemotions first demotes a missing voter for each server that is about to be
// promoted. Autopilot could promote first, which raises the quorum, so that the next failure loses it.
func (u *memberManager) CalculatePromotionsAndDemotions(c *autopilot.Config, s *autopilot.State) autopilot.RaftChanges {
	changes := u.StablePromoter.CalculatePromotionsAndDemotions(c, s)
	for range changes.Promotions {
		if id, _, found := u.longestMissing(); found && len(s.Voters) >= int(c.MinQuorum) {
			u.demote(id)
		}
	}
	id, since, found := u.longestMissing()
	if others := len(u.n.voters()); found && time.Since(since) >= or(u.n.cfg.DeadAfter, defaultDeadAfter) && others >= int(c.MinQuorum) {
		u.demote(id)
	}
	return changes
}

// longestMissing returns the voter that has been unreachable the longest.
func (u *memberManager) longestMissing() (id raft.ServerID, since time.Time, found bool) {
	voters := u.n.voters()
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, v := range voters {
		if at, missing := u.missing[v.ID]; missing && (!found || at.Before(since)) {
			id, since, found = v.ID, at, true
		}
	}
	return id, since, found
}

// RemoveFailedServer is never called, because CleanupDeadServers is off.
func (*memberManager) RemoveFailedServer(*autopilot.Server) {}

func (u *memberManager) demote(id raft.ServerID) {
	t := u.n.tenure.Load()
	if t == nil {
		return
	}
	ctx, cancel := context.WithTimeout(t.ctx, readTimeout)
	defer cancel()
	if err := u.n.SetVoter(ctx, Server{ID: forestall.ServerID(id)}, false); err != nil {
		u.n.cfg.Log.Warn("failed to demote an unreachable server", "peer", id, "err", err)
	}
}
