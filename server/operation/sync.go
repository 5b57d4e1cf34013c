package operation

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// ClockSlack is the largest offset between an agent's clock and the leader's that is
// left uncorrected. A smaller offset cannot be told apart from network delay.
const ClockSlack = 500 * time.Millisecond

// syncWithin is how long a writer may take to apply a synchronous standby set to all of its
// WAL senders.
const syncWithin = 30 * time.Second

// SyncTask returns the ID of the task that applies the latest synchronous standby set
// of g.
func SyncTask(g forestall.Group) forestall.TaskID {
	return forestall.TaskID(fmt.Sprintf("%s.sync.%d", g.Spec.ID, g.Sync.Index))
}

// Synchronize returns the next step that makes the primary of group id wait for the
// standbys that its spec requires (safety rule 3). A new synchronous standby set is
// committed through Raft before the primary applies it. Until the primary has applied
// it and the standbys have caught up, a failover relies only on what both the old and
// the new set guarantee.
//
// While the primary is down, Synchronize starts stopped standbys so that one can be
// promoted.
func Synchronize(s fsm.State, id forestall.GroupID, v View, now time.Time) Step {
	g, _ := s.Group(id)
	can := g.Spec.Capabilities()
	void := fsm.OrderSync{Group: id, Epoch: g.Epoch, Next: g.Sync.Ordered, Broken: true}
	if seen := v.Seen[g.Sync.Writer]; (reportsBypass(g.Sync, seen) || startedUnconfirmed(s, g, seen)) && try(s, now, []fsm.Command{void}) == nil {
		return do(void)
	}
	if g.Sync.Settled && g.Sync.Recovered.Known() { // this needs no task, so it also works if the writer has crashed again
		if settle := settleSync(g, g.Sync.Recovered, v); try(s, now, []fsm.Command{settle}) == nil {
			return do(settle)
		}
	}
	all := s.ResourcesOf(id)
	i := slices.IndexFunc(all, func(m forestall.Resource) bool {
		return m.Role == forestall.RoleWriter && m.Phase == forestall.Steady && m.Health != forestall.HealthFailed
	})
	if !can.Synchronous || i < 0 {
		return Step{Tasks: startSuccessors(s, g, v, now)}
	}
	writer, seen := all[i], v.Seen[all[i].ID]
	if admit := admitClients(s, g, writer, v, now); admit != nil {
		return do(admit...)
	}
	if now.Sub(seen.At) > freshFor || seen.Running != "yes" || seen.Role == forestall.RoleStandby { // a standby has no synchronous standby set to report
		return Step{}
	}
	committed := g.Sync
	if committed.Writer != writer.ID {
		committed = forestall.SyncState{}
	}
	switch op, _ := s.Operation(g.Operation); {
	case fsm.HandBackMode(op) != "" && op.Destination != "": // a released standby no longer reports, but still confirms commits
		return Step{}
	case fsm.HandBackMode(op) == forestall.HandBackAlone: // the standbys are about to be removed
		can.Sync = forestall.SyncPolicy{}
	}
	// Do not shrink the synchronous standby set of a primary that is or may be isolated, because
	// its standbys must stay eligible for the failover. Isolation is confirmed only after the
	// grace period. If no standby is left, there is no reason to wait for that.
	_, alone := allLostAt(all, writer, v)
	if seen.Isolated || !alone && mayBeIsolated(g, seen, now) {
		can.Sync.Degrades = false
	}
	order := fsm.OrderSync{Group: id, Epoch: g.Epoch}
	var change bool
	if order.Next, change = desiredSyncSet(can.Sync, writer, all, committed, v, now); !change {
		order.Next = committed.Ordered
	}
	waits := seen.Waits != nil && seen.Waits.K > 0
	since := now.Sub(committed.Since)
	switch {
	case committed.Index == 0 && (!change || order.Next.K == 0 && !waits):
		return Step{} // replication is and stays asynchronous, or the writer keeps the set that it was given as a standby
	case committed.Index == 0 || !committed.Ordered.Equal(order.Next):
		return proposeSyncSet(s, now, order)
	case committed.Settled && !usesSyncSet(seen, committed.Ordered) && seen.At.Sub(committed.Since) > freshFor:
		order.Broken = true // the set was changed outside Forestall
		return proposeSyncSet(s, now, order)
	case committed.Settled:
		return Step{}
	}
	t := forestall.Task{
		ID: SyncTask(g), Node: writer.Node, Verb: forestall.VerbSynchronize, Group: id, Resource: writer.ID, Epoch: g.Epoch,
		Role: forestall.RoleWriter, Sync: &committed.Ordered, Timeout: forestall.Duration(syncWithin),
	}
	res := v.Tasks[t.ID]
	switch {
	case res.Done && res.OK:
		settle := settleSync(g, res.Position, v)
		switch err := try(s, now, []fsm.Command{settle}); {
		case err == nil:
			return do(settle)
		case since > retryAfter: // the result may be unusable, or from before a restart
			return proposeSyncSet(s, now, order)
		default:
			return wait("%v", err)
		}
	case res.Done && since > retryAfter, since > syncWithin+taskSlack:
		return proposeSyncSet(s, now, order) // retry as a new task
	case res.Done:
		return wait("%s has not applied the synchronous standby set (%s) yet: %s", writer.ID, committed.Ordered, res.Message)
	}
	return Step{Tasks: []forestall.Task{t}, Waiting: fmt.Sprintf("%s is applying the synchronous standby set (%s)", writer.ID, committed.Ordered)}
}

// settleSync returns the command that confirms the ordered set of g, if enough members have reached from.
func settleSync(g forestall.Group, from forestall.Position, v View) fsm.SettleSync {
	settle := fsm.SettleSync{Group: g.Spec.ID, Order: g.Sync.Index, From: from}
	for _, m := range g.Sync.Ordered.Members {
		settle.Have = append(settle.Have, fsm.FlushedPosition{Resource: m, Position: v.Seen[m].Received})
	}
	return settle
}

// afterStart returns the step with the commands c, which follow a task that has started m. If m was the writer
// before, the same step suspends its guarantee, so that no router can send it clients first.
func (r run) afterStart(m forestall.Resource, res forestall.TaskResult, c ...fsm.Command) Step {
	note := fsm.NoteRecovery{Group: r.op.Group, Position: res.Position}
	if sync := r.g.Sync; m.ID == sync.Writer && sync.Ordered.K > 0 && res.Position.Known() && r.s.MayWrite(note) == nil {
		c = append(c, note)
	}
	return do(c...)
}

// startedUnconfirmed reports whether the writer runs although its last restart has failed, as when the result was lost.
func startedUnconfirmed(s fsm.State, g forestall.Group, seen Observation) bool {
	if g.Sync.Held.K == 0 || g.Operation != "" || seen.Role != forestall.RoleWriter {
		return false
	}
	var last forestall.Operation
	for op := range s.History(g.Spec.ID) {
		if op.Kind == forestall.Restart {
			last = op
		}
	}
	return last.State == forestall.FailedOperation && last.EndedAt.After(g.Sync.Since) && seen.At.After(last.EndedAt)
}

// reportsBypass reports whether the writer, which may have stopped, has let commits bypass the standbys on which a
// failover relies. A running writer that is changing to a set with K above 1 has an intermediate setting.
func reportsBypass(sync forestall.SyncState, seen Observation) bool {
	relied := sync.Held.K > 0 || sync.Settled && sync.Recovered.Known()
	if !relied || !seen.At.After(sync.Since) || seen.Report == nil || seen.Report.Data == nil {
		return false
	}
	intermediate := !sync.Settled && sync.Ordered.K > 1 && seen.Replayed.Known()
	return seen.Waits == nil && len(seen.Report.Data.Unsynchronous) > 0 && !intermediate
}

// mayBeIsolated reports whether probes of the primary fail on other nodes, but too recently for
// its isolation to be established. The same holds for an unreliable link, which takes longer to establish.
func mayBeIsolated(g forestall.Group, seen Observation, now time.Time) bool {
	const tolerances = 8
	if e := seen.Evidence; e != nil && e.Service.Cause == facts.ByLink && e.Service.Down && now.Sub(e.Service.Since) < tolerances*g.Spec.Tolerance() {
		return true
	}
	return !seen.UnreachedSince.IsZero() && now.Sub(seen.UnreachedSince) < g.Spec.WithDefaults().Policy.OnFailure.Grace.D()+freshFor
}

// proposeSyncSet proposes a new synchronous standby set if the state machine would accept it.
// A set that names a removed standby is rejected, so the step waits until there is a
// replacement.
func proposeSyncSet(s fsm.State, now time.Time, order fsm.OrderSync) Step {
	if err := try(s, now, []fsm.Command{order}); err != nil {
		return wait("%v", err)
	}
	return do(order)
}

// usesSyncSet reports whether the writer's observed synchronous standby set matches the
// requested one. If the writer responds but reports no set, its set was not configured by
// Forestall.
func usesSyncSet(seen Observation, ordered forestall.SyncSet) bool {
	if seen.Waits == nil {
		return !seen.Replayed.Known() || ordered.K == 0
	}
	return seen.Waits.Equal(ordered)
}

// isReplicating reports whether m is a ready hot standby that is healthy or degraded.
func isReplicating(m forestall.Resource) bool {
	readyHotStandby := m.Role == forestall.RoleStandby && m.Phase == forestall.Steady && m.Tier == forestall.Hot
	return readyHotStandby && (m.Health == forestall.Healthy || m.Health == forestall.HealthDegraded)
}

// isReplaying reports whether m is a working standby that is unready only because of its replay.
func isReplaying(m forestall.Resource, seen Observation) bool {
	return isHotStandby(m) && (m.Health == forestall.Healthy || m.Health == forestall.HealthDegraded) && seen.Evidence != nil && seen.Evidence.Replaying
}

// MissingSyncStandbys returns the number of synchronous standbys that the primary of g is
// missing. It acknowledges no commits until they are back. It uses only the stored state.
func MissingSyncStandbys(s fsm.State, g forestall.Group) int {
	p := g.Spec.Capabilities().Sync
	if p.Standbys == 0 || g.Sync.Writer == "" {
		return 0
	}
	k := p.Standbys // a new writer uses the set that it was given as a standby
	if g.Sync.Index > 0 {
		k = g.Sync.Ordered.K
	}
	for _, m := range s.ResourcesOf(g.Spec.ID) {
		if isReplicating(m) && (g.Sync.Index == 0 && !m.Standby.NoSync || slices.Contains(g.Sync.Ordered.Members, m.ID)) {
			k--
		}
	}
	return max(k, 0)
}

// syncUnsettled returns a waiting reason until the group's writer has applied the synchronous standby
// set with which it is released. That set is empty if the release removes the standbys.
func (r run) syncUnsettled() string {
	alone := fsm.HandBackMode(r.op) == forestall.HandBackAlone
	for _, m := range r.s.ResourcesOf(r.op.Group) {
		sync, waits := r.g.Sync, r.v.Seen[m.ID].Waits
		if m.Role == forestall.RoleWriter && (alone && waits != nil && waits.K > 0 || sync.Writer == m.ID && sync.Index > 0 && !sync.Settled) {
			return fmt.Sprintf("waiting for %s to change its synchronous standby set", m.ID)
		}
	}
	return ""
}

// initialSyncSet returns the synchronous standby set that the destination uses from its
// promotion until it gets a new one. It is nil if the driver has no synchronous replication.
func (r run) initialSyncSet() *forestall.SyncSet {
	can := r.spec.Capabilities()
	if !can.Synchronous {
		return nil
	}
	var s forestall.SyncSet
	for _, m := range r.s.ResourcesOf(r.op.Group) {
		if m.ID != r.dst.ID && can.Sync.Standbys > 0 && (!m.Standby.NoSync || m.IsActive()) {
			s.Members = append(s.Members, m.ID)
		}
	}
	slices.Sort(s.Members)
	s.K = min(can.Sync.Standbys, len(s.Members))
	return &s
}

// flushedPositions returns the positions of the synchronous standby set's members, or nil if
// the operation need not compare them. short is set if they are fewer than a quorum.
func (r run) flushedPositions() (list []fsm.FlushedPosition, short string) {
	held := r.g.Sync.Held
	switch {
	case !fsm.MustKeepCommits(r.g, r.op):
		return nil, ""
	case held.K == 0:
		return nil, "no standby is confirmed to have all acknowledged writes"
	}
	for _, m := range held.Members {
		s := r.v.Seen[m]
		// With a quorum of one, every member has all acknowledged commits, so a position from
		// before the writer stopped suffices.
		if r.now.Sub(s.At) <= freshFor && s.Received.Known() && !s.rolledBack() && (held.Quorum() == 1 || r.positionIsFinal(s)) {
			list = append(list, fsm.FlushedPosition{Resource: m, Position: s.Received})
		}
	}
	if len(list) < held.Quorum() {
		return nil, fmt.Sprintf("every acknowledged write is on %s; %d of them reported a position, and %d must", held, len(list), held.Quorum())
	}
	return list, ""
}

// positionIsFinal reports whether a standby's position is complete, and was reported after the
// source's last change of phase.
func (r run) positionIsFinal(s Observation) bool {
	return !s.Unreplayed && s.At.Sub(r.src.PhaseSince) >= ClockSlack
}

// notAheadOf returns the standbys in compared whose replication position is not ahead of id's,
// including id. The most advanced member of a quorum has every acknowledged commit, so
// anything beyond its position was never acknowledged. short is the reason for not promoting
// id if the standbys are fewer than a quorum.
func (r run) notAheadOf(id forestall.ResourceID, compared []fsm.FlushedPosition) (list []fsm.FlushedPosition, short string) {
	if i := slices.IndexFunc(compared, func(c fsm.FlushedPosition) bool { return c.Resource == id }); i >= 0 {
		own := compared[i].Position
		list = slices.DeleteFunc(slices.Clone(compared), func(c fsm.FlushedPosition) bool { return own.Less(c.Position) })
	}
	if held := r.g.Sync.Held; len(list) < held.Quorum() {
		return nil, fmt.Sprintf("%s may lack acknowledged writes, which are on %s", id, held)
	}
	return list, ""
}
