package fsm

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// Changes names the records that may differ between two states. Both lists are sorted,
// and include deleted records.
type Changes struct {
	Groups []forestall.GroupID // the group, or one of its resources or operations
	Nodes  []forestall.NodeID
}

// journal is an immutable list of the changes of recent requests, newest first.
type journal struct {
	*Changes // identifies the entry, also in a copy of the list
	previous *journal
	length   int
}

// maxJournal is the length at which the journal of recent changes loses its older half.
const maxJournal = 1 << 14

// Mark identifies a state for ChangedSince, without keeping its records in memory.
type Mark struct {
	latest  *Changes
	version FeatureVersion
	offset  uint64
}

// Mark returns the mark of s.
func (s State) Mark() Mark {
	if s.journal == nil {
		return Mark{}
	}
	return Mark{s.journal.Changes, s.cluster.Rules, s.cluster.Lift}
}

// GroupMark identifies the records of one group and its resources.
type GroupMark struct{ records []any }

// GroupMark returns the mark of a group.
func (s State) GroupMark(id forestall.GroupID) GroupMark {
	record, _ := s.groups.root().Get([]byte(id))
	records := append(make([]any, 0, 4), record)
	for _, member := range s.resourcesOf.all(keyPrefix(id)) {
		record, _ = s.resources.root().Get([]byte(member))
		records = append(records, record)
	}
	return GroupMark{records}
}

// Equal reports whether no record was written between two marks.
func (m GroupMark) Equal(other GroupMark) bool { return slices.Equal(m.records, other.records) }

// newest returns a copy of the first n entries.
func (j *journal) newest(n int) *journal {
	kept := make([]journal, n)
	for i := range kept {
		if kept[i], j = (journal{Changes: j.Changes, length: n - i}), j.previous; i > 0 {
			kept[i-1].previous = &kept[i]
		}
	}
	return &kept[0]
}

// ChangedSince returns what has changed since the marked state. If known is false, the
// caller must assume that everything has. That is always so for the zero Mark.
func (s State) ChangedSince(m Mark) (c Changes, known bool) {
	if m.latest == nil || m.version != s.cluster.Rules || m.offset != s.cluster.Lift {
		return Changes{}, false
	}
	for j := s.journal; j == nil || j.Changes != m.latest; j = j.previous {
		if j == nil {
			return Changes{}, false
		}
		c.Groups, c.Nodes = append(c.Groups, j.Groups...), append(c.Nodes, j.Nodes...)
	}
	slices.Sort(c.Groups)
	slices.Sort(c.Nodes)
	return Changes{slices.Compact(c.Groups), slices.Compact(c.Nodes)}, true
}

// accept finishes a successful request and records which groups and nodes it changed. It reads
// them from the tables' undo logs, so that no command can forget to report a change.
func (t *tx) accept() {
	var c Changes
	for _, u := range t.groups.written() {
		c.Groups = append(c.Groups, forestall.GroupID(u.key))
	}
	for _, u := range t.resources.written() {
		r, _ := t.resources.get(string(u.key))
		c.Groups = append(c.Groups, stored[forestall.Resource](u.old).Group, r.Group)
	}
	for _, u := range t.operations.written() {
		o, _ := t.operations.get(string(u.key))
		c.Groups = append(c.Groups, stored[forestall.Operation](u.old).Group, o.Group)
	}
	for _, u := range t.nodes.written() {
		c.Nodes = append(c.Nodes, forestall.NodeID(u.key))
	}
	c.Groups = slices.Clone(slices.Compact(slices.DeleteFunc(c.Groups, func(g forestall.GroupID) bool { return g == "" })))
	if t.delegations.len() > 0 {
		t.noteAssumedChanges(c.Groups)
	}
	switch j := t.journal; {
	case j == nil:
		t.journal = &journal{Changes: &c}
	case len(c.Groups)+len(c.Nodes) > 0:
		if j.length >= maxJournal {
			j = j.newest(maxJournal / 2)
		}
		t.journal = &journal{Changes: &c, previous: j, length: j.length + 1}
	}
	t.eachTable(anyTable.accept)
}
