package fsm

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// FlushedPosition is the replication position that a resource has flushed to disk.
type FlushedPosition struct {
	Resource forestall.ResourceID
	Position forestall.Position
}

// orderSync records a new synchronous standby set before it is sent to the writer. It reduces
// Sync.Held, the standbys known to have every commit, to what both the old and the new set
// guarantee.
func (t *tx) orderSync(c OrderSync) error {
	g, ok := t.Group(c.Group)
	if !ok {
		return unknown("group", c.Group)
	}
	what := fmt.Sprintf("set synchronous standbys of %s", c.Group)
	if err := checkEpoch(g, c.Epoch); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	if d, ok := t.Delegated(c.Group); ok && !d.Recalled { // the leader repeats the order after the recall
		return t.recallGroup(RecallGroup{Group: c.Group})
	}
	if err := t.checkNotDelegated(c.Group); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	i := slices.IndexFunc(t.ResourcesOf(c.Group), func(r forestall.Resource) bool { return r.Role == forestall.RoleWriter })
	if i < 0 {
		return refusef("%s: guard writer: the group has no writer", what)
	}
	writer := t.ResourcesOf(c.Group)[i].ID
	for _, m := range c.Next.Members {
		if r, ok := t.Resource(m); !ok || r.Group != c.Group || m == writer {
			return refusef("%s: guard members: %s must be a resource of the group other than the writer", what, m)
		}
	}
	if n := c.Next; invalidSyncSet(n) {
		return badField("next", n.String(), "list distinct members in sorted order and require between 1 and all of them, or leave the set empty")
	}
	s := g.Sync
	switch {
	case s.Writer != writer:
		s = forestall.SyncState{Writer: writer}
	case c.Broken:
		s.Held = forestall.SyncSet{}
	}
	s.Held, s.Ordered, s.Settled, s.Since, s.Index = s.Held.Either(c.Next), c.Next, false, t.now, t.index
	t.putSync(g, s, "synchronous standby set of %s is changing to %s; until then, commits are guaranteed on: %s", writer, s.Ordered, s.Held)
	return nil
}

// invalidSyncSet reports whether K is out of range, or the members are unsorted or repeated.
func invalidSyncSet(n forestall.SyncSet) bool {
	badCount := n.K < 0 || n.K > len(n.Members) || n.K == 0 && len(n.Members) > 0
	return badCount || !slices.IsSorted(n.Members) || len(slices.Compact(slices.Clone(n.Members))) != len(n.Members)
}

// settleSync records that the writer has applied the requested synchronous standby set, and
// that enough of its members have all earlier commits.
func (t *tx) settleSync(c SettleSync) error {
	g, ok := t.Group(c.Group)
	if !ok {
		return unknown("group", c.Group)
	}
	s := g.Sync
	if s.Index == 0 || c.Order != s.Index {
		return fmt.Errorf("confirm synchronous standbys of %s: change %d was superseded by %d: %w", c.Group, c.Order, s.Index, forestall.ErrConflict)
	}
	if s.Settled && !s.Recovered.Known() {
		return nil
	}
	have := map[forestall.ResourceID]bool{}
	for _, h := range c.Have {
		if slices.Contains(s.Ordered.Members, h.Resource) && h.Position.Contains(c.From) && !h.Position.Less(s.Recovered) {
			have[h.Resource] = true
		}
	}
	if len(have) < s.Ordered.K {
		return refusef("confirm synchronous standbys of %s: guard caught-up: only %d members of the set (%s) have reached %s", c.Group, len(have), s.Ordered, c.From)
	}
	s.Held, s.Settled, s.Recovered = s.Ordered, true, forestall.Position{}
	t.putSync(g, s, "synchronous standby set of %s is now %s", s.Writer, s.Held)
	return nil
}

// NoteRecovery records that the writer of a group has started again, and has reached Position.
// Commits that were waiting for a standby are now visible, so no standby counts until it has them.
type NoteRecovery struct {
	Group    forestall.GroupID  `json:"group"`
	Position forestall.Position `json:"position"`
}

func (NoteRecovery) command() {}

func (t *tx) noteRecovery(c NoteRecovery) error {
	g, ok := t.Group(c.Group)
	if !ok {
		return unknown("group", c.Group)
	}
	s := g.Sync
	s.Held, s.Recovered = forestall.SyncSet{}, c.Position
	t.putSync(g, s, "%s has started again; automatic failover waits until its synchronous standbys have reached %s", s.Writer, c.Position)
	return nil
}

func (t *tx) putSync(g forestall.Group, s forestall.SyncState, format string, args ...any) {
	g.Sync = s
	t.putGroupRecord(g)
	t.emit(EventGroupSync, info, forestall.Event{Group: g.Spec.ID}, g, format, args...)
}

// resetSyncForNewWriter discards the former writer's synchronous standby set. No standby is
// known to have the commits of r yet.
func (t *tx) resetSyncForNewWriter(r forestall.Resource) {
	if g, _ := t.Group(r.Group); g.Sync.Writer != "" && g.Sync.Writer != r.ID {
		g.Sync = forestall.SyncState{Writer: r.ID}
		t.putGroupRecord(g)
	}
}

// markOthersStale marks all other members as not yet replicating from the new writer.
func (t *tx) markOthersStale(writer forestall.Resource) {
	for _, r := range t.ResourcesOf(writer.Group) {
		if r.ID != writer.ID {
			r.StaleSince, r.Positions, r.Index = t.now, forestall.StandbyPositions{}, t.index
			t.putResource(r)
		}
	}
}

func (t *tx) noteFollower(c NoteFollower) error {
	r, ok := t.Resource(c.Resource)
	if !ok {
		return unknown("resource", c.Resource)
	}
	if !r.StaleSince.IsZero() {
		r.StaleSince, r.Index = time.Time{}, t.index
		t.putResource(r)
	}
	return nil
}

// CheckReplicatedFrom returns an error if r may not replace the failed writer in o because r never
// replicated from it. The check is skipped if no data can be lost that way, or if an
// operator requested the failover.
func CheckReplicatedFrom(g forestall.Group, o forestall.Operation, r forestall.Resource) error {
	if r.StaleSince.IsZero() || r.Tier == forestall.Cold || allowsStaleStandby(g, o) {
		return nil
	}
	return refusef("guard follower: %s has not replicated from %s since it became the writer", r.ID, o.Source)
}

// allowsStaleStandby reports whether o need not check that its destination has replicated from
// the writer, because a stricter check applies or an operator has accepted data loss.
func allowsStaleStandby(g forestall.Group, o forestall.Operation) bool {
	return o.Kind != forestall.Failover || o.Final.Known() || MustKeepCommits(g, o) || mayLoseWrites(o)
}

// MustKeepCommits reports whether o must preserve every acknowledged commit although the
// writer's final position is unknown. This applies to automatic failovers and
// escalated switchovers under synchronous replication. An operator who requests a
// failover may accept data loss.
func MustKeepCommits(g forestall.Group, o forestall.Operation) bool {
	return g.Sync.Writer != "" && g.Spec.Capabilities().Sync.Standbys > 0 &&
		o.Kind == forestall.Failover && !o.Final.Known() && !mayLoseWrites(o)
}

// checkCommitsKept enforces safety rule 3 in a failover. If MustKeepCommits applies, the
// candidate must be the most advanced of a quorum of the synchronous standby set, because one
// member of any quorum has every acknowledged commit. Otherwise it must at least have
// replicated from the writer.
func checkCommitsKept(_ *tx, m *pendingTransition) error {
	held := m.group.Sync.Held
	if !MustKeepCommits(m.group, m.operation) {
		return CheckReplicatedFrom(m.group, m.operation, m.before)
	}
	if held.K == 0 {
		return refusef("guard synchrony: no standby of %s is confirmed to have all acknowledged commits", m.before.Group)
	}
	var most forestall.Position
	compared := map[forestall.ResourceID]forestall.Position{}
	for _, c := range m.Compared {
		if slices.Contains(held.Members, c.Resource) {
			compared[c.Resource] = c.Position
			if most.Less(c.Position) {
				most = c.Position
			}
		}
	}
	switch own, ok := compared[m.Resource]; {
	case !ok:
		return refusef("guard synchrony: %s is not confirmed to have all acknowledged commits (synchronous standby set: %s)", m.Resource, held)
	case len(compared) < held.Quorum():
		return refusef("guard synchrony: the synchronous standby set is %s; positions of %d members were compared, but %d are required", held, len(compared), held.Quorum())
	case own.Less(most):
		return refusef("guard synchrony: %s is at %s, behind another standby at %s", m.Resource, own, most)
	}
	return nil
}
