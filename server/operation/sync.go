package operation

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// ClockSlack is the largest offset between an agent's clock and the leader's that is
// left uncorrected. A smaller offset cannot be told apart from network delay.
const ClockSlack = 500 * time.Millisecond

// syncWithin is how long a writer may take to wait for others than before: each of
// its senders must know.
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
	all := s.ResourcesOf(id)
	i := slices.IndexFunc(all, func(m forestall.Resource) bool {
		return m.Role == forestall.RoleWriter && m.Phase == forestall.Steady && m.Health != forestall.HealthFailed
	})
	if !can.Synchronous || i < 0 {
		return Step{Tasks: startHeirs(s, g, v, now)}
	}
	writer, seen := all[i], v.Seen[all[i].ID]
	if now.Sub(seen.At) > freshFor || seen.Running != "yes" || seen.Role == forestall.RoleStandby { // which waits for nobody, and says nothing of what it was told as a writer
		return Step{}
	}
	agreed := g.Sync
	if agreed.Writer != writer.ID {
		agreed = forestall.SyncState{}
	}
	if op, _ := s.Operation(g.Operation); fsm.HandBackMode(op) != "" { // it is to be alone, and then nobody's to order about
		if op.Destination != "" {
			return Step{}
		}
		can.Sync = forestall.SyncPolicy{}
	}
	// The standbys of an isolated primary must stay eligible for the failover. Isolation is
	// established only after the grace period.
	if seen.Isolated || !seen.UnreachedSince.IsZero() && now.Sub(seen.UnreachedSince) < g.Spec.WithDefaults().Policy.OnFailure.Grace.D()+freshFor {
		can.Sync.Degrades = false
	}
	order := fsm.OrderSync{Group: id, Epoch: g.Epoch}
	var change bool
	if order.Next, change = members(can.Sync, writer, all, agreed, v.Seen, now); !change {
		order.Next = agreed.Ordered
	}
	waits := seen.Waits != nil && seen.Waits.K > 0
	since := now.Sub(agreed.Since)
	switch {
	case agreed.Index == 0 && (!change || order.Next.K == 0 && !waits):
		return Step{} // nobody is waited for, nor is to be; or it waits as it was told as a standby
	case agreed.Index == 0 || !agreed.Ordered.Equal(order.Next):
		return ordered(s, now, order)
	case agreed.Settled && !asOrdered(seen, agreed.Ordered) && seen.At.Sub(agreed.Since) > freshFor:
		order.Broken = true // somebody else told it
		return ordered(s, now, order)
	case agreed.Settled:
		return Step{}
	}
	t := forestall.Task{
		ID: SyncTask(g), Node: writer.Node, Verb: forestall.VerbSynchronize, Group: id, Resource: writer.ID, Epoch: g.Epoch,
		Role: forestall.RoleWriter, Sync: &agreed.Ordered, Timeout: forestall.Duration(syncWithin),
	}
	res := v.Tasks[t.ID]
	switch {
	case res.Done && res.OK:
		settle := fsm.SettleSync{Group: id, Order: agreed.Index, From: res.Position}
		for _, m := range agreed.Ordered.Members {
			settle.Have = append(settle.Have, fsm.FlushedPosition{Resource: m, Position: v.Seen[m].Received})
		}
		switch err := try(s, now, []fsm.Command{settle}); {
		case err == nil:
			return do(settle)
		case since > retryAfter: // its answer may have been of no use, or of a life before
			return ordered(s, now, order)
		default:
			return wait("%v", err)
		}
	case res.Done && since > retryAfter, since > syncWithin+taskSlack:
		return ordered(s, now, order) // once more, as another order
	case res.Done:
		return wait("%s has not applied the synchronous standby set (%s) yet: %s", writer.ID, agreed.Ordered, res.Message)
	}
	return Step{Tasks: []forestall.Task{t}, Waiting: fmt.Sprintf("%s is applying the synchronous standby set (%s)", writer.ID, agreed.Ordered)}
}

// ordered proposes an order that the state machine accepts: one that names a standby
// which was removed since it does not, until there is another to wait for.
func ordered(s fsm.State, now time.Time, order fsm.OrderSync) Step {
	if err := try(s, now, []fsm.Command{order}); err != nil {
		return wait("%v", err)
	}
	return do(order)
}

// asOrdered reports that nothing seen of the writer says otherwise. One that answers
// and does not say for whom it waits has a list that is not of our making.
func asOrdered(seen Observation, ordered forestall.SyncSet) bool {
	if seen.Waits == nil {
		return !seen.Replayed.Known() || ordered.K == 0
	}
	return seen.Waits.Equal(ordered)
}

// follows reports that m takes what its writer writes.
func follows(m forestall.Resource) bool {
	return m.Role == forestall.RoleStandby && m.Phase == forestall.Steady && m.Tier == forestall.Hot && (m.Health == forestall.Healthy || m.Health == forestall.HealthDegraded)
}

// MissingSyncStandbys returns the number of synchronous standbys that the primary of g is missing.
// It acknowledges no commits until they are back. Lacking uses only the standbys' health;
// Blocking is more accurate.
func MissingSyncStandbys(s fsm.State, g forestall.Group) int {
	return Blocking(s, g, func(forestall.ResourceID) Flush { return Flush{} })
}

// Blocking returns the number of synchronous standbys that the primary of g is waiting for
// in vain. flush returns a standby's current progress. If that is unknown, its health decides.
func Blocking(s fsm.State, g forestall.Group, flush func(forestall.ResourceID) Flush) int {
	p := g.Spec.Capabilities().Sync
	if p.Standbys == 0 || g.Sync.Writer == "" {
		return 0
	}
	k := p.Standbys // what a new writer was told as a standby
	if g.Sync.Index > 0 {
		k = g.Sync.Ordered.K
	}
	for _, m := range s.ResourcesOf(g.Spec.ID) {
		f := flush(m.ID)
		if confirms := f.Flushing && m.Role == forestall.RoleStandby || follows(m) && !f.Stalled; confirms && (g.Sync.Index == 0 || slices.Contains(g.Sync.Ordered.Members, m.ID)) {
			k--
		}
	}
	return max(k, 0)
}

// alone says why the group's writer may still wait for a standby; empty: it waits
// for nobody, and none that leaves is missed.
func (r run) alone() string {
	for _, m := range r.s.ResourcesOf(r.op.Group) {
		told, waits := r.g.Sync, r.v.Seen[m.ID].Waits
		if m.Role == forestall.RoleWriter && (waits != nil && waits.K > 0 || told.Writer == m.ID && told.Index > 0 && !told.Settled) {
			return fmt.Sprintf("waiting for %s to turn off synchronous replication", m.ID)
		}
	}
	return ""
}

// preset is for whom the destination is to wait once it is the writer, until it is
// told anew; nil: its driver knows nothing of that.
func (r run) preset() *forestall.SyncSet {
	can := r.spec.Capabilities()
	if !can.Synchronous {
		return nil
	}
	var s forestall.SyncSet
	for _, m := range r.s.ResourcesOf(r.op.Group) {
		if m.ID != r.dst.ID && can.Sync.Standbys > 0 {
			s.Members = append(s.Members, m.ID)
		}
	}
	slices.Sort(s.Members)
	s.K = min(can.Sync.Standbys, len(s.Members))
	return &s
}

// compared is what those have on disk of whom one has each acknowledged commit;
// nil: nobody asks that. short says why they are too few.
func (r run) compared() (list []fsm.FlushedPosition, short string) {
	held := r.g.Sync.Held
	switch {
	case !fsm.MustKeepCommits(r.g, r.op):
		return nil, ""
	case held.K == 0:
		return nil, "no standby is confirmed to have all acknowledged writes"
	}
	for _, m := range held.Members {
		s := r.v.Seen[m]
		// With one to compare, what it had before the writer stopped is enough: it is
		// among those that have each.
		if r.now.Sub(s.At) <= freshFor && s.Received.Known() && (held.Quorum() == 1 || !s.Unreplayed && s.At.Sub(r.src.PhaseSince) >= ClockSlack) {
			list = append(list, fsm.FlushedPosition{Resource: m, Position: s.Received})
		}
	}
	if len(list) < held.Quorum() {
		return nil, fmt.Sprintf("every acknowledged write is on %s; %d of them reported a position, and %d must", held, len(list), held.Quorum())
	}
	return list, ""
}

// upTo are those of compared that have no more on disk than id, itself among them. The
// furthest of a quorum has each acknowledged commit, and what others have beyond that
// was acknowledged to nobody. short says why they are too few.
func (r run) upTo(id forestall.ResourceID, compared []fsm.FlushedPosition) (list []fsm.FlushedPosition, short string) {
	if i := slices.IndexFunc(compared, func(c fsm.FlushedPosition) bool { return c.Resource == id }); i >= 0 {
		own := compared[i].Position
		list = slices.DeleteFunc(slices.Clone(compared), func(c fsm.FlushedPosition) bool { return own.Less(c.Position) })
	}
	if held := r.g.Sync.Held; len(list) < held.Quorum() {
		return nil, fmt.Sprintf("%s may lack acknowledged writes, which are on %s", id, held)
	}
	return list, ""
}
